//! Cases for one exclusive lock: grants, renewals, releases and expiry.

use std::{num::NonZeroU32, time::Duration};

use super::{ROUNDING_TOLERANCE, SHORT_TTL, Suite, TTL, UNRENEWED_TTL, busy, fenced_after, granted, locker, request};
use crate::{
    backend::{
        AcquireReply, AsyncLock, Claim, Expiry, Grant, Intent, ReleaseReply, RenewReply, Validity,
        capabilities::Fencing,
    },
    model::{key::name::Key, lease_id::LeaseId, mode::Mode, token::FencingToken},
    policy::options::{Renew, Ttl},
    runtime::clock::Clock,
    testing::{Stopwatch, until_quiet},
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// A repeated request with one lease ID returns the first grant again.
    pub async fn a_repeated_request_gets_the_first_grant(&self) {
        let store = self.client().await;
        let key = self.key("again");
        let request = request(&key, Intent::Try);
        let first = granted(self.attempt(&store, &request).await, "a free key");
        let second = granted(self.attempt(&store, &request).await, "the same lease ID again");
        assert_eq!(first, second, "the same lease ID got another token");
        self.clean(&store, &request).await;
    }

    /// A delayed duplicate of the first request does not shorten a lease that a renewal has extended.
    pub async fn a_late_repeat_does_not_shorten_an_extended_lease(&self) {
        let store = self.client().await;
        let key = self.key("late repeat");
        let clock = Clock::current();
        let mut request = request(&key, Intent::Try);
        request.ttl = Ttl::For(TTL / 2);
        granted(self.attempt(&store, &request).await, "a free key");
        let extended = clock.now();
        let renewed = self.renew(&store, &[Claim { ttl: Ttl::For(TTL), ..Claim::of(&request) }]).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "the holder could not renew: {renewed:?}");
        granted(self.attempt(&store, &request).await, "the same lease ID again");
        let holder = store.inspect(&key).await.expect("an answer").holder.expect("a holder");
        // Not every store reports the remaining time.
        if let Some(left) = holder.remaining {
            let expected = TTL.saturating_sub(clock.now().since(extended) + ROUNDING_TOLERANCE);
            assert!(left >= expected, "a late repeat has shortened the lease: {left:?} are left, not {expected:?}");
        }
        self.clean(&store, &request).await;
    }

    /// After a request that does not wait, no waiter remains at the store.
    pub async fn a_try_leaves_no_waiter(&self) {
        let store = self.client().await;
        let key = self.key("try");
        let holder = request(&key, Intent::Try);
        let other = request(&key, Intent::Try);
        let third = request(&key, Intent::Try);
        granted(self.attempt(&store, &holder).await, "a free key");
        busy(self.attempt(&store, &other).await, "a held key");
        self.assert_release(&store, &Claim::of(&holder), ReleaseReply::Released).await;
        granted(self.attempt(&store, &third).await, "a key whose other candidate only tried");
        self.clean(&store, &third).await;
    }

    /// Each grant has a higher fencing token than the grant before, also if another client gets it.
    pub async fn tokens_rise(&self) {
        let key = self.key("tokens");
        let mut last = FencingToken::NONE;
        for _ in 0..20 {
            let store = self.client().await;
            let request = request(&key, Intent::Try);
            let token = granted(self.attempt(&store, &request).await, "a free key");
            match store.capabilities().fencing {
                Fencing::None => assert_eq!(token, None, "a token where none is declared"),
                Fencing::Weak | Fencing::Strong => {
                    let token = token.expect("a token is declared, and none came");
                    assert!(token > last, "{token} after {last}");
                    last = token;
                }
            }
            self.clean(&store, &request).await;
        }
    }

    /// Only the lease ID of the holder can release or renew the lock.
    pub async fn only_the_holder_releases_or_renews(&self) {
        let store = self.client().await;
        let key = self.key("stranger");
        let holder = request(&key, Intent::Try);
        let stranger = request(&key, Intent::Try);
        let token = granted(self.attempt(&store, &holder).await, "a free key");
        self.assert_release(&store, &Claim::of(&stranger), ReleaseReply::NotHeld).await;
        let claims = [Claim::of(&stranger), Claim::of(&holder)];
        let renewed = self.renew(&store, &claims).await;
        assert_eq!(renewed.len(), 2, "one outcome a claim");
        assert!(matches!(renewed[0], Ok(RenewReply::NotHeld)), "a stranger renewed: {:?}", renewed[0]);
        let Ok(RenewReply::Held { token: told, .. }) = renewed[1] else {
            panic!("the holder did not: {:?}", renewed[1])
        };
        assert!(told.is_none() || told == token, "renewed under another token");
        busy(self.attempt(&store, &request(&key, Intent::Try)).await, "a key still held");
        self.clean(&store, &holder).await;
    }

    /// A repeated release does not end the lease of the next holder.
    pub async fn release_is_repeatable(&self) {
        let store = self.client().await;
        let key = self.key("repeat");
        let first = request(&key, Intent::Try);
        let second = request(&key, Intent::Try);
        granted(self.attempt(&store, &first).await, "a free key");
        self.assert_release(&store, &Claim::of(&first), ReleaseReply::Released).await;
        granted(self.attempt(&store, &second).await, "a released key");
        self.assert_release(&store, &Claim::of(&first), ReleaseReply::NotHeld).await;
        let renewed = self.renew(&store, &[Claim::of(&first)]).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::NotHeld)]), "renewed after release: {renewed:?}");
        busy(self.attempt(&store, &request(&key, Intent::Try)).await, "a key a repeated release must not free");
        self.clean(&store, &second).await;
    }

    /// If a holder does not renew its lease, the next waiter gets the lock. The former holder notices the loss before
    /// that.
    pub async fn a_lease_without_renewals_expires(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if here.capabilities().expiry != Expiry::Server {
            return;
        }
        let name = self.name("silent");
        let here = locker(here);
        let there = locker(there);
        let silent = here.key(&name).ttl(UNRENEWED_TTL).renew(Renew::Off);
        let watch = Stopwatch::start();
        let silent = silent.acquire().await.expect("a free key");
        let next = there.acquire(&name).await.expect("an expired key");
        assert!(silent.remaining() <= watch.wall_gain(), "two holders {watch}");
        assert!(next.is_held() && fenced_after(&next, &silent), "tokens went back over an expiry");
        next.release().await.expect("a release");
        drop(silent);
        until_quiet(&here).await;
    }

    /// The store keeps a lock for as long as its replies say, after an acquisition, a repeated request and a renewal.
    pub async fn a_lease_lasts_until_its_deadline(&self) {
        let store = self.client().await;
        let key = self.key("promise");
        if store.capabilities().expiry != Expiry::Server {
            return;
        }
        let watch = Stopwatch::start();
        let clock = Clock::current();
        let mut request = request(&key, Intent::Wait);
        request.ttl = Ttl::For(SHORT_TTL);
        granted(self.attempt(&store, &request).await, "a free key");

        clock.sleep_until(clock.now().after(SHORT_TTL / 6)).await;
        request.intent = Intent::Poll { attempt: 1 };
        let repeated = self.attempt(&store, &request).await;
        let Ok(AcquireReply::Granted(Grant { validity: Validity::Until(promised), .. })) = repeated else {
            panic!("a repeated request gets no grant with an end: {repeated:?}")
        };

        clock.sleep_until(clock.now().after(SHORT_TTL / 6)).await;
        let renewed = self.renew(&store, &[Claim::of(&request)]).await;
        let [Ok(RenewReply::Held { validity: Validity::Until(renewed), .. })] = renewed[..] else {
            panic!("the holder gets no renewal with an end: {renewed:?}")
        };

        let promised = promised.max(renewed);
        let next = self::request(&key, Intent::Wait);
        self.until_granted(&store, &next).await;
        let early = promised.since(clock.now());
        assert!(early <= watch.wall_gain(), "given away {early:?} before the end, {watch}");
        self.clean(&store, &next).await;
    }

    /// A request in a mode that the backend does not declare returns an error, rather than falling back to an exclusive
    /// lock.
    pub async fn unknown_modes_are_refused(&self) {
        let store = self.client().await;
        let key = self.key("modes");
        let mut request = request(&key, Intent::Try);
        let declared = store.capabilities().clone();
        let permit = Mode::Permit { of: NonZeroU32::MIN };
        for (mode, known) in [(Mode::Shared, declared.shared), (permit, declared.permits)] {
            request.mode = mode;
            let outcome = store.try_acquire(&request).await;
            assert_eq!(outcome.is_ok(), known, "{mode:?} is declared {known}: {outcome:?}");
            let _ = store.release(&Claim::of(&request)).await;
        }
        // The key is not a pool. An error is correct, and so is `Busy`, but never a grant.
        request.mode = Mode::Member;
        let outcome = store.try_acquire(&request).await;
        assert!(!matches!(outcome, Ok(AcquireReply::Granted(_))), "a member of nothing: {outcome:?}");
        let _ = store.release(&Claim::of(&request)).await;
    }

    /// `inspect` returns the present holder, its token and its times.
    pub async fn inspect_returns_the_holder(&self) {
        let store = self.client().await;
        let key = self.key("inspect");
        assert!(store.inspect(&key).await.expect("an answer").is_free(), "an unknown key is free");
        let request = request(&key, Intent::Try);
        let token = granted(self.attempt(&store, &request).await, "a free key");
        let state = store.inspect(&key).await.expect("an answer");
        let holder = state.holder.expect("a holder");
        assert!(holder.token.is_none() || holder.token == token, "inspect tells another token");
        assert_eq!(holder.owner, request.owner, "inspect tells another owner");
        let since = Clock::current().now().since(request.first_sent) + ROUNDING_TOLERANCE;
        assert!(holder.held.is_none_or(|held| held <= since), "held for {:?}, asked for {since:?} ago", holder.held);
        assert!(holder.silent.is_none_or(|silent| silent <= since), "silent for {:?}", holder.silent);
        assert!(
            holder.remaining.is_none_or(|left| left <= TTL + ROUNDING_TOLERANCE),
            "{:?} are left",
            holder.remaining
        );
        self.clean(&store, &request).await;
        assert!(store.inspect(&key).await.expect("an answer").is_free(), "a released key is free");
    }

    /// After an operator breaks a lock, the next waiter gets it, and the former holder notices the loss.
    pub async fn the_next_waiter_gets_a_broken_lock(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if here.extensions().revoke.is_none() {
            return;
        }
        let request = request(&self.key("broken by mistake"), Intent::Try);
        granted(self.attempt(&here, &request).await, "a free key");
        let stranger = Some(LeaseId::fresh());
        let revoker = there.extensions().revoke.expect("a power that its twin has");
        assert!(
            !revoker.revoke(&request.key, stranger).await.expect("an answer"),
            "broke the lock of another than the one seen"
        );
        self.clean(&here, &request).await;
        let name = self.name("broken");
        let here = locker(here);
        let there = locker(there);
        // Frequent renewals find the loss soon. The long ttl excludes an expiry as the reason.
        let first = here.key(&name).ttl(TTL).renew(Renew::Every(Duration::from_millis(200)));
        let first = first.acquire().await.expect("a free key");
        assert!(there.break_lock(&name).await.expect("an answer"), "there was a holder");
        let next = there.acquire(&name).await.expect("a broken key");
        let lost = first.lost().await;
        assert_eq!(lost, crate::model::ending::LossReason::Revoked, "the holder was told another reason");
        assert!(fenced_after(&next, &first), "tokens went back over a break");
        assert_eq!(first.release().await.expect("an answer"), crate::model::ending::ReleaseOutcome::AlreadyLost);
        assert!(next.is_held(), "the broken holder's release took the next one's lock");
        next.release().await.expect("a release");
        assert!(!there.break_lock(&name).await.expect("an answer"), "nobody held it");
    }

    /// Keys with special characters, such as `../a` or `{a}`, name separate locks like any other key.
    pub async fn keys_with_special_characters_are_distinct(&self) {
        let store = self.client().await;
        let long = "x".repeat(512 - self.run.len() - 1);
        let hostile = [
            "a", "A", "a:b", "a/b", "../a", "a\\b", "{a}", "{a}b", "}{", "*", "a*", "a?", "[a]", "%2F", "%", "a%00",
            " ", "a b", ".", "..", "\u{e9}", "e\u{301}", "ключ", "日本", "'", "\"", "$a", "a;b", "a=b", "a,b", "a|b",
            "\u{feff}", &long,
        ];
        let ends =
            ["", ".", "..", " ", "/", "x", "X", "xx", &long, &long[1..]].map(|end| format!("{}@{end}", self.run));
        let mut held = Vec::new();
        for name in hostile.map(|name| format!("{name}@{}", self.run)).into_iter().chain(ends) {
            let key = Key::new(&name).expect("a valid name");
            let request = request(&key, Intent::Try);
            granted(self.attempt(&store, &request).await, &name);
            held.push(request);
        }
        for request in &held {
            self.assert_release(&store, &Claim::of(request), ReleaseReply::Released).await;
        }
    }
}
