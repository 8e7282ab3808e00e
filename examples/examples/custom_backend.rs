//! How to write a backend for your own store. Run it with `cargo run --example custom_backend`.
//!
//! The store of this example is a table in memory, so that it runs without a server. Above each method are the SQL statements
//! that do the same in PostgreSQL. The documentation of `AsyncLock` has the rules that every backend must follow.
//!
//! `run` registers the address `table:` for this backend, acquires locks, and starts the test suite for backends.
//!
//! # Layout
//!
//! | table | columns | rows |
//! |---|---|---|
//! | `locks` | `key`, `lease_id`, `owner`, `since`, `expires`, `token` | one for each key |
//! | `withdrawn` | `lease_id`, `until` | one for each withdrawn attempt |
//!
//! A release clears `lease_id` and keeps the row, because the next token must be higher than `token`. A job may delete rows that
//! were released more than a day ago (see `expires`): the first token of a new row is the time in µs, which is higher than the
//! deleted one. The job must also delete the rows of `withdrawn` after `until`.
//!
//! # Protocol
//!
//! 1. **Acquire.** A transaction locks the row of the key, and refuses a withdrawn lease ID. If the lock is free or its lease has
//!    expired, the transaction stores the new lease with a higher token. If the lease ID already has the lock, its token stays.
//! 2. **Wait.** This backend does not implement `wait`, so core repeats step 1 with pauses. PostgreSQL's `NOTIFY`
//!    could wake the waiters earlier.
//! 3. **Renew and release** change the row only if it has this lease ID. A late copy of an attempt can get a second grant for its ID,
//!    after other holders. So a renewal also needs the token of its grant, and a release compares that token for its reply.
//! 4. **Withdraw.** If an attempt may still be on its way, the release stores its lease ID in `withdrawn`. The release locks the
//!    same row as step 1. So the attempt either comes later and is refused, or came earlier and is released.
//!
//! The transactions need the isolation level `READ COMMITTED`, the default. At a higher level, concurrent transactions on one key
//! fail with serialization errors.
//!
//! The statements read `clock_timestamp()`, because `now()` is the time of `BEGIN`: a transaction that had to wait for a row would
//! end a lease too early. For `Ttl::Never`, `expires` is `'infinity'`.
//!
//! # Cost
//!
//! An acquisition costs one transaction, a release one, and a batch of renewals one. Put the statements of a transaction into a
//! function of the database to send them in one call.
//!
//! # Failures
//!
//! | event | effect |
//! |---|---|
//! | The database loses its rows. | A lock may have two holders, until the next renewal of the first one fails. |
//! | The database loses its rows, and its clock was set back. | Tokens may fall, too. |
//! | The clock of the database jumps forward. | Leases expire too early. |

use std::{
    collections::HashMap,
    process::ExitCode,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use tasklock::{
    Fencing, FencingToken, LockError, Locker, Reach,
    backend::{
        AcquireReply, AsyncLock, BackendError, BoxFuture, Busy, Capabilities, Claim, Clock, Expiry, Extensions, Grant,
        LeaseId, Mode, Mono, ReleaseReply, RenewReply, Request, Revoke, StepResult, Validity, register_scheme,
        wall_micros,
    },
    connect,
    inspect::{Holder, LockState, Owner},
    keys::Key,
    testing::conformance,
};

/// Declares only what the store guarantees. The defaults say that it neither notifies waiters nor serves them in order. With a
/// real database, the locks reach further: `Reach::Cluster`.
const CAPABILITIES: Capabilities =
    Capabilities::new("table").fencing(Fencing::Strong).expiry(Expiry::Server).reach(Reach::Process);

/// How long a withdrawn lease ID is refused. Requests need a shorter timeout, at the client and at the database.
const WITHDRAWN: Duration = Duration::from_mins(1);

/// A client of the table. Clones use the same table.
#[derive(Clone, Default)]
struct TableLock {
    tables: Arc<Mutex<Tables>>,
    clock: Arc<OnceLock<Clock>>,
}

#[derive(Default)]
struct Tables {
    locks: HashMap<Key, Row>,
    withdrawn: HashMap<LeaseId, Mono>,
}

struct Row {
    /// `None`: the lock is free.
    held: Option<Held>,
    token: u64,
}

struct Held {
    lease_id: LeaseId,
    owner: Owner,
    since: Mono,
    expires: Mono,
}

impl TableLock {
    /// Begins a transaction, and returns its time.
    ///
    /// With a real database, read `Clock::now` before you send `BEGIN`, and count the lease from that moment. The database sets
    /// `expires` later. So the holder stops relying on the lock before the database ends the lease.
    fn begin(&self) -> (MutexGuard<'_, Tables>, Mono) {
        let tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        (tables, self.clock.get_or_init(Clock::current).now())
    }
}

impl Row {
    /// Returns the lease if it has not expired: `WHERE expires > clock_timestamp()`.
    fn held(&mut self, now: Mono) -> Option<&mut Held> {
        self.held.as_mut().filter(|held| held.expires > now)
    }

    /// Returns the lease if it has this lease ID: `WHERE lease_id = $lease_id AND expires > clock_timestamp()`.
    fn held_by(&mut self, lease_id: LeaseId, now: Mono) -> Option<&mut Held> {
        self.held(now).filter(|held| held.lease_id == lease_id)
    }

    fn holder(&mut self, now: Mono) -> Option<Arc<Holder>> {
        let token = FencingToken::new(self.token);
        let held = self.held(now)?;
        let remaining = (held.expires != Mono::NEVER).then(|| held.expires.since(now));
        let holder = Holder::new(held.owner.clone()).held(now.since(held.since)).remaining(remaining).token(token);
        Some(Arc::new(holder))
    }
}

impl AsyncLock for TableLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    /// ```sql
    /// BEGIN;
    /// -- Lock the row of the key. Create it if it is missing.
    /// INSERT INTO locks (key, token, expires) VALUES ($key, 0, clock_timestamp())
    ///   ON CONFLICT (key) DO UPDATE SET key = locks.key;
    /// -- If this finds a row, the attempt was withdrawn: roll back, and return a fatal error.
    /// SELECT 1 FROM withdrawn WHERE lease_id = $lease_id AND until > clock_timestamp();
    /// -- A repeated request keeps its token, and never shortens its lease.
    /// UPDATE locks SET expires = greatest(expires, clock_timestamp() + $ttl)
    ///   WHERE key = $key AND lease_id = $lease_id AND expires > clock_timestamp() RETURNING token;
    /// -- If that changed no row: acquire the lock, unless it is held.
    /// UPDATE locks SET lease_id = $lease_id, owner = $owner, since = clock_timestamp(), expires = clock_timestamp() + $ttl,
    ///     token = greatest(token + 1, extract(epoch FROM clock_timestamp()) * 1000000)
    ///   WHERE key = $key AND (lease_id IS NULL OR expires <= clock_timestamp()) RETURNING token;
    /// -- If that changed no row either: read the holder for `Busy`.
    /// SELECT owner, since, expires, token FROM locks WHERE key = $key;
    /// COMMIT;
    /// ```
    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        if request.mode != Mode::Exclusive {
            return Err(BackendError::fatal(format!("the table backend does not support {:?}", request.mode)));
        }
        let (mut tables, now) = self.begin();
        if tables.withdrawn.contains_key(&request.lease_id) {
            return Err(BackendError::fatal("this acquisition was already withdrawn"));
        }
        let row = tables.locks.entry(request.key.clone()).or_insert(Row { held: None, token: 0 });
        let expires = request.until(now);
        // Core repeats the request if the reply was lost. The lease ID then gets its first token again.
        if let Some(held) = row.held_by(request.lease_id, now) {
            // A late copy of the request may arrive after a renewal. It must not shorten the lease.
            held.expires = held.expires.max(expires);
            let validity = Validity::Until(held.expires);
            return Ok(AcquireReply::Granted(Grant::new(Some(FencingToken::new(row.token)), validity)));
        }
        if let Some(holder) = row.holder(now) {
            // Core tries again when the holder's lease expires, at the latest.
            return Ok(AcquireReply::Busy(Busy::new(Some(holder.clone()), holder.remaining)));
        }
        // Higher than the last token of this row, and than the tokens of an earlier row that was deleted.
        row.token = wall_micros().max(row.token + 1);
        row.held = Some(Held { lease_id: request.lease_id, owner: request.owner.clone(), since: now, expires });
        Ok(AcquireReply::Granted(Grant::new(Some(FencingToken::new(row.token)), Validity::Until(expires))))
    }

    /// ```sql
    /// UPDATE locks SET expires = clock_timestamp() + $ttl
    ///   WHERE key = $key AND lease_id = $lease_id AND token = coalesce($token, token) AND expires > clock_timestamp()
    ///   RETURNING token
    /// ```
    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let (mut tables, now) = self.begin();
        let mut renew = |claim: &Claim| {
            let row = tables.locks.get_mut(&claim.key)?;
            let token = FencingToken::new(row.token);
            let held = row.held_by(claim.lease_id, now).filter(|_| claim.matches_token(token))?;
            held.expires = claim.ttl.duration().map_or(Mono::NEVER, |ttl| now.after(ttl));
            Some(RenewReply::held(Validity::Until(held.expires), Some(token)))
        };
        claims.iter().map(|claim| Ok(renew(claim).unwrap_or(RenewReply::NotHeld))).collect()
    }

    /// ```sql
    /// BEGIN;
    /// -- Only if `claim.in_doubt` is set: lock the row as `try_acquire` does, then remember the lease ID.
    /// INSERT INTO locks (key, token, expires) VALUES ($key, 0, clock_timestamp())
    ///   ON CONFLICT (key) DO UPDATE SET key = locks.key;
    /// INSERT INTO withdrawn VALUES ($lease_id, clock_timestamp() + interval '1 minute') ON CONFLICT DO NOTHING;
    /// -- Always:
    /// UPDATE locks SET lease_id = NULL, expires = clock_timestamp()
    ///   WHERE key = $key AND lease_id = $lease_id AND expires > clock_timestamp() RETURNING token;
    /// COMMIT;
    /// ```
    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        let (mut tables, now) = self.begin();
        tables.withdrawn.retain(|_, until| *until > now);
        if claim.in_doubt {
            tables.withdrawn.insert(claim.lease_id, now.after(WITHDRAWN));
        }
        let Some(row) = tables.locks.get_mut(&claim.key) else { return Ok(ReleaseReply::NotHeld) };
        if row.held_by(claim.lease_id, now).is_none() {
            return Ok(ReleaseReply::NotHeld);
        }
        row.held = None;
        Ok(ReleaseReply::of(claim, Some(FencingToken::new(row.token))))
    }

    /// ```sql
    /// SELECT … FROM locks WHERE key = $key AND lease_id IS NOT NULL AND expires > clock_timestamp()
    /// ```
    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        let (mut tables, now) = self.begin();
        Ok(LockState::new(tables.locks.get_mut(key).and_then(|row| row.holder(now)), None))
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(())
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_revoke(self)
    }
}

/// An optional feature: operators can break locks. `extensions` announces it.
impl Revoke for TableLock {
    /// ```sql
    /// UPDATE locks SET lease_id = NULL, expires = clock_timestamp()
    ///   WHERE key = $key AND lease_id IS NOT NULL AND expires > clock_timestamp() -- AND lease_id = $seen, if given
    /// ```
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move {
            let (mut tables, now) = self.begin();
            let Some(row) = tables.locks.get_mut(key) else { return Ok(false) };
            let found = row.held(now).is_some_and(|held| seen.is_none_or(|seen| seen == held.lease_id));
            if found {
                row.held = None;
            }
            Ok(found)
        })
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("custom_backend: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), LockError> {
    // From now on, `connect` and `TASKLOCK_URL` accept the address `table:`. A backend with parameters reads them from
    // `_address`.
    let table = TableLock::default();
    let registered = table.clone();
    register_scheme("table", move |_address| {
        let table = registered.clone();
        async move { Ok(Locker::builder(table)) }
    })?;

    let (here, there) = (connect("table:?ttl=10s").await?, connect("table:?wait=200ms").await?);
    let guard = here.acquire("job=7").await?;
    println!("one has {:?} under token {}", guard.key(), guard.fencing_token());
    if let Err(error) = there.acquire("job=7").await {
        println!("the other {error}");
    }
    guard.release().await?;
    println!("one has released; the other has it under token {}", there.acquire("job=7").await?.fencing_token());

    println!("the conformance suite, on the same table:");
    conformance::run_all(async || table.clone()).await;
    println!("passed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use tasklock::testing::{Fault, Faulty, Op};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn conforms() {
        let table = TableLock::default();
        conformance::run_all(async || table.clone()).await;
        assert!(table.begin().0.locks.values().all(|row| row.held.is_none()), "the suite left a holder");
    }

    #[tokio::test(start_paused = true)]
    async fn conforms_when_calls_are_late_or_repeated() {
        for fault in [Fault::DelayReply(Duration::from_millis(7)), Fault::Duplicate] {
            let table = TableLock::default();
            let make = async || {
                let (backend, faults) = Faulty::new(table.clone());
                faults.always(Op::TryAcquire, fault);
                faults.always(Op::Renew, fault);
                backend
            };
            conformance::run_all(make).await;
        }
    }

    /// Each token is higher than the last one of its row, even if the clock was set back.
    #[tokio::test(start_paused = true)]
    async fn tokens_survive_a_clock_set_back() {
        let table = TableLock::default();
        let lock = Locker::new(table.clone()).expect("a locker");
        drop(lock.acquire("job=7").await.expect("a free key"));
        tasklock::testing::until_quiet(&lock).await;
        let ahead = u64::MAX / 2;
        table.begin().0.locks.values_mut().for_each(|row| row.token = ahead);
        let guard = lock.acquire("job=7").await.expect("a free key");
        assert_eq!(guard.fencing_token().get(), ahead + 1);
    }
}
