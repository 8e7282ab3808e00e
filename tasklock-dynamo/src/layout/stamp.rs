//! [`Stamp`]: a holder timestamps its own writes, so that any process can tell from one reply that the lease has
//! expired.
//!
//! The invariant: no holder relies on its lease for longer than one ttl from the stored stamp. Two rules keep it.
//!
//! 1. A stamp is only an estimate, because the holder's clocks may have stood still. So the holder relies on a write
//!    only as far as the `Date` of its reply [confirms](Stamp::check) the stamp.
//! 2. No write [lowers](Draft::require_no_later_stamp) either time of a stamp. So a late or unconfirmed write cannot
//!    move it backwards.
//!
//! Every grant, by any client version, replaces the map that contains the stamp, so a stamp never describes another
//! grant.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::backend::{Mono, Validity, wall_micros};

pub(crate) use super::item::Stamp;
use super::{
    draft::Draft,
    item::{Item, YEAR_9999, number, read_number},
    reply_time::{RESOLUTION, ReplyTime, ceil_seconds},
};

/// What the reply to a write shows about its stamp.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum StampCheck {
    /// The holder has all or most of its ttl.
    Good(Validity),
    /// The holder may rely on this validity, but another write would get a longer one.
    Stale(Validity),
    /// The reply has no date, so the holder must write again before it relies on the lease.
    Unconfirmed,
}

impl Stamp {
    /// Returns the stamp for a write that is sent now. Without DynamoDB's time, it is the year 9999, so it never
    /// expires.
    pub(crate) fn new(store_time: Option<Duration>) -> Self {
        Stamp { by_store: store_time.map_or(YEAR_9999, ceil_seconds), by_holder: wall_micros() / 1_000_000 }
    }

    /// Reads the stamp in `holder`, or in the entry of a member. A stored lease may have none.
    pub(super) fn read(fields: &Item) -> Option<Self> {
        let field = |name| read_number(fields, name).ok().flatten();
        Some(Stamp { by_store: field("st")?, by_holder: field("wt")? })
    }

    /// Reads the stamp of a ticket that 0.1.2 has parked: the attribute `nt`. It counts only for the write number `b`.
    pub(super) fn read_note(holder: &Item, heartbeat: u64) -> Option<Self> {
        let note = holder.get("nt")?.as_m().ok()?;
        let field = |name| read_number(note, name).ok().flatten();
        (field("b")? == heartbeat).then_some(Stamp { by_store: field("s")?, by_holder: field("c")? })
    }

    /// Returns `holder`, or the entry of a member, with this stamp.
    pub(super) fn added_to(self, mut fields: Item) -> AttributeValue {
        fields.insert("st".to_owned(), number(self.by_store));
        fields.insert("wt".to_owned(), number(self.by_holder));
        AttributeValue::M(fields)
    }

    pub(crate) fn at_least(self, stored: Option<Stamp>) -> Self {
        let stored = stored.unwrap_or(self);
        Stamp { by_store: self.by_store.max(stored.by_store), by_holder: self.by_holder.max(stored.by_holder) }
    }

    /// Returns the time from a reply until a lease with this stamp and ttl has ended.
    pub(crate) fn time_left(self, ttl: Duration, now: ReplyTime) -> Duration {
        let by_holder = Duration::from_secs(self.by_holder) + RESOLUTION;
        now.left_by_both_clocks(ttl, Duration::from_secs(self.by_store), by_holder)
    }

    /// Compares this stamp with the reply time of its successful write, to decide how long the holder may rely on the
    /// lease.
    pub(crate) fn check(self, ttl: Option<Duration>, sent: Mono, reply: Option<ReplyTime>) -> StampCheck {
        let Some(ttl) = ttl else { return StampCheck::Good(Validity::Until(Mono::NEVER)) };
        if self.by_store == YEAR_9999 {
            return StampCheck::Good(Validity::Until(sent.after(ttl)));
        }
        let Some(reply) = reply else { return StampCheck::Unconfirmed };
        // Shorten the lease by how far the stamp lags behind DynamoDB's clock. Lag from a slow request counts too,
        // because it cannot be told apart from stopped clocks combined with a slow reply.
        let lag = reply.sent_by().saturating_sub(Duration::from_secs(self.by_store));
        let validity = Validity::Until(sent.after(ttl.saturating_sub(lag)));
        // Core may renew as late as after two thirds of the ttl, whatever the validity is.
        let leaves_little = lag > ttl * 3 / 10;
        // A lag beyond the round trip means that the stamp is wrong. It would cut a minimum hold short, because nothing
        // corrects the last renewal of such a hold.
        let is_misdated = lag > reply.round_trip + RESOLUTION;
        if leaves_little || is_misdated { StampCheck::Stale(validity) } else { StampCheck::Good(validity) }
    }
}

impl Draft {
    /// Replaces the stamp in the map at `path`.
    pub(super) fn raise_stamp(&mut self, path: &str, stamp: Stamp) -> &mut Self {
        self.set(format!("{path}.st = :stamp, {path}.wt = :written"));
        self.require_no_later_stamp(path, stamp)
    }

    /// Requires that neither stored time is later than in `stamp`. Both are checked, because each must protect the
    /// lease on its own if the other clock is wrong.
    pub(super) fn require_no_later_stamp(&mut self, path: &str, stamp: Stamp) -> &mut Self {
        let by_store = format!("{path}.st <= :stamp");
        let by_holder = format!("{path}.wt <= :written");
        self.require(format!("(attribute_not_exists({path}.st) OR ({by_store} AND {by_holder}))"));
        self.value(":stamp", number(stamp.by_store)).value(":written", number(stamp.by_holder))
    }
}
