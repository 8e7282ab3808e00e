//! Stale holders, the state of locks, and values.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use super::{Suite, locker};
use crate::{
    backend::{AsyncLock, value_store::When},
    error::lock_error::LockError,
    locker::admin::Availability,
    locks::LockValue,
    model::ending::LossReason,
    policy::options::{Renew, Ttl},
    runtime::clock::Clock,
    testing::{Stopwatch, until_quiet},
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// `break_if_stale` ends a lease only if its grant and its last renewal are older than the given time. This applies
    /// to all modes.
    pub async fn only_leases_without_renewals_are_stale(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let declared = here.capabilities();
        if !declared.signs_of_life {
            let refused = here.break_if_stale(self.name("stale"), Duration::ZERO).await;
            assert!(matches!(refused, Err(LockError::Unsupported { .. })), "not declared: {refused:?}");
            return;
        }
        let shared = declared.shared.then_some("shared");
        let never = declared.max_ttl.is_none().then_some("never");
        for mode in ["alone"].into_iter().chain(never).chain(shared) {
            let name = self.name(&format!("stale {mode}"));
            let wanted = here.key(&name).renew(Renew::Off);
            let holder = match mode {
                "alone" => wanted,
                "never" => wanted.ttl(Ttl::Never),
                _ => wanted.for_reader(),
            };
            let holder = holder.acquire().await.expect("a free key");
            let broken = there.break_if_stale(&name, Duration::from_secs(3600)).await;
            assert!(!broken.expect("an answer"), "{mode}: broken before its time");
            let clock = Clock::current();
            let silent = async || {
                let state = there.inspect(&name).await.expect("an answer");
                state.holder.and_then(|holder| holder.silent).expect("a store that tells signs of life")
            };
            while silent().await < Duration::from_millis(40) {
                clock.sleep_until(clock.now().after(Duration::from_millis(5))).await;
            }
            // Every renewal resets the holder's `silent` time, even a renewal that changes the ttl.
            for ttl in [Ttl::For(Duration::from_secs(30)), Ttl::For(Duration::from_secs(40)), Ttl::Never] {
                let watch = Stopwatch::start();
                holder.extend(ttl).await.expect("a renewal");
                let silent = silent().await;
                let since = watch.elapsed() + Duration::from_millis(2);
                assert!(silent <= since, "{mode}: silent for {silent:?}, renewed for {ttl:?}, {watch}");
            }
            assert!(there.break_if_stale(&name, Duration::ZERO).await.expect("an answer"), "{mode}: not broken");
            assert!(there.inspect(&name).await.expect("an answer").is_free(), "{mode}: broken, and held");
            drop(holder);
            until_quiet(&here).await;
        }
        self.clean_after(&[here, there]).await;
    }

    /// `inspect_all` returns the state of several locks. `availability` distinguishes leases that expire from permanent
    /// ones.
    pub async fn inspect_all_returns_the_holders(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let names = ["ends", "endless", "free"].map(|name| self.name(&format!("who {name}")));
        let ends = here.acquire(&names[0]).await.expect("a free key");
        let endless = here.key(&names[1]).ttl(Ttl::Never).acquire().await;
        // A backend with a `max_ttl` rejects a permanent lease.
        let endless = match here.capabilities().max_ttl {
            Some(_) => {
                assert!(endless.is_err_and(|refused| !refused.is_retryable()), "a lease that never ends");
                None
            }
            None => {
                let endless = endless.expect("a free key");
                // On some stores, only the first renewal makes the lease permanent.
                endless.extend(Ttl::Never).await.expect("a renewal");
                Some(endless)
            }
        };
        let told = there.inspect_all(&names).await.expect("an answer");
        let told: Vec<_> = told.iter().map(|(key, state)| (key.name(), state.is_free())).collect();
        assert_eq!(told, [(&*names[0], false), (&*names[1], endless.is_none()), (&*names[2], true)]);
        let availability = |name| there.availability(name, Duration::from_secs(3600));
        let never_expires = matches!(availability(&names[1]).await, Ok(Availability::NoKnownExpiry(_)));
        assert_eq!(never_expires, endless.is_some(), "a lock that never ends");
        assert!(matches!(availability(&names[2]).await, Ok(Availability::Free)), "a free key");
        ends.release().await.expect("a release");
        if let Some(endless) = endless {
            endless.release().await.expect("a release");
        }
        self.clean_after(&[here, there]).await;
    }

    /// `list` returns exactly the held locks whose keys start with the given prefix.
    pub async fn held_locks_are_listed(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let begin = self.name("list }{ * %");
        let mut guards = Vec::new();
        for number in 0..70 {
            guards.push(here.acquire(format!("{begin}{number}")).await.expect("a free key"));
        }
        guards.push(here.acquire(self.name("other")).await.expect("a free key"));
        guards.swap_remove(7).release().await.expect("a release");
        let mut scan = there.list(&begin);
        let mut found = HashSet::new();
        loop {
            match scan.next().await {
                Ok(Some(page)) => found.extend(page.into_iter().map(|(key, _)| key.name().to_owned())),
                Ok(None) => break,
                Err(LockError::Unsupported { .. }) => {
                    drop(guards);
                    return self.clean_after(&[here, there]).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
        let held = guards.iter().map(|guard| guard.key().name().to_owned()).filter(|key| key.starts_with(&begin));
        assert_eq!(found, held.collect());
        drop(guards);
        self.clean_after(&[here, there]).await;
    }

    /// A value changes only if its present content meets the condition. All clients can read it.
    pub async fn a_value_changes_only_if_its_condition_is_met(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let name = self.name("value }{ %");
        let value = here.value(&name);
        if !keeps_values(&value).await {
            return;
        }
        let other = there.value(&name);
        let keep = Duration::from_secs(60);
        assert_eq!(value.get().await.expect("an answer"), None);
        assert!(!value.delete_if(When::Always).await.expect("an answer"), "took away what was not there");
        let equal = |text: &str| When::Equal(text.to_owned());
        let unequal = |text: &str| When::NotEqual(text.to_owned());
        for (when, to, changes) in [
            (When::Greater(-5), "no", false),
            (When::AtLeast(-5), "no", false),
            (equal(""), "no", false),
            (When::AtMost(-5), "4", true),
            (When::Absent, "no", false),
            (When::Less(4), "no", false),
            (When::Less(5), "5", true),
            (When::AtMost(4), "no", false),
            (When::AtMost(5), "06", true),
            (When::Greater(6), "no", false),
            (When::AtLeast(7), "no", false),
            (equal("6"), "no", false),
            (equal("06"), "9007199254740991", true),
            (When::Greater(9_007_199_254_740_990), "9007199254740993", true),
            (When::Greater(0), "no", false),
            (unequal("9007199254740993"), "no", false),
            (unequal("x"), "two words\n%ü", true),
            (When::Less(0), "no", false),
            (When::Greater(0), "no", false),
            (equal("two words\n%ü"), "", true),
            (When::AtMost(0), "no", false),
            (unequal(""), "no", false),
            (When::Always, "-3", true),
            (When::AtLeast(-3), "last", true),
        ] {
            let before = other.get().await.expect("an answer");
            let changed = value.set_if(when.clone(), to, keep).await.expect("an answer");
            assert_eq!(changed, changes, "{when:?} of {before:?}");
            let after = other.get().await.expect("an answer");
            assert_eq!(after, if changes { Some(to.to_owned()) } else { before }, "{when:?}");
        }
        assert!(!other.delete_if(equal("first")).await.expect("an answer"));
        assert!(other.delete_if(equal("last")).await.expect("an answer"));
        assert_eq!(value.get().await.expect("an answer"), None, "it was taken away");
        assert!(there.inspect(&name).await.expect("an answer").is_free(), "a value is no lock");
    }

    /// A value expires after the ttl that it was written with, and not before.
    pub async fn values_expire(&self) {
        // A busy machine only makes the value seem to last longer, so this ttl can be short.
        const TTL: Duration = Duration::from_millis(400);
        let here = locker(self.client().await);
        let value = here.value(self.name("value ends"));
        if !keeps_values(&value).await {
            return;
        }
        // Some stores measure real time while the time of the test is paused.
        let real = Instant::now();
        let watch = Stopwatch::start();
        value.set("short", TTL).await.expect("a change");
        while let Some(found) = value.get().await.expect("an answer") {
            assert_eq!(found, "short");
            sleep_on_both_clocks(Duration::from_millis(20)).await;
        }
        assert!(watch.elapsed().max(real.elapsed() + watch.wall_gain()) >= TTL, "ended before its time, {watch}");
        value.set("long", Ttl::Never).await.expect("a change");
        assert!(value.delete_if(When::Always).await.expect("an answer"));
    }

    /// A holder can set its lock's value, which does not change the ttl of the lease. A former holder cannot set the
    /// value.
    pub async fn only_the_holder_sets_the_value(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let value = there.value(self.name("update"));
        if !keeps_values(&value).await {
            return;
        }
        let modes = [Some(0), here.capabilities().shared.then_some(1), here.capabilities().permits.then_some(2)];
        for mode in modes.into_iter().flatten() {
            let wanted = here.key(self.name("update")).renew(Renew::Off);
            let wanted = match mode {
                0 => wanted,
                1 => wanted.for_reader(),
                _ => wanted.with_permits(2),
            };
            let guard = wanted.ttl(Duration::from_secs(20)).acquire().await.expect("a free key");
            guard.set_value("half", Duration::from_secs(600)).await.expect("an update");
            assert!(guard.remaining() <= Duration::from_secs(20), "the ttl has changed");
            assert_eq!(value.get().await.expect("an answer").as_deref(), Some("half"));
            let holder = there.inspect(self.name("update")).await.expect("an answer").holder.expect("a holder");
            let left = holder.remaining.expect("a lease that ends");
            assert!(left <= Duration::from_secs(20), "the ttl has changed at the store: {left:?}");
            let late = here.key(self.name("update")).renew(Renew::Off);
            match there.break_lock(self.name("update")).await {
                // Without breaks, a holder cannot lose its lock while it relies on it.
                Err(LockError::Unsupported { .. }) => {
                    guard.release().await.expect("a release");
                    assert!(value.delete_if(When::Always).await.expect("an answer"), "it outlives the hold");
                    continue;
                }
                broken => assert!(broken.expect("an answer")),
            }
            let next = late.acquire().await.expect("a broken lock");
            let robbed = guard.set_value("late", Duration::from_secs(600)).await;
            assert!(matches!(robbed, Err(LockError::Lost { reason: LossReason::Revoked, .. })), "{robbed:?}");
            assert_eq!(value.get().await.expect("an answer").as_deref(), Some("half"), "set by who has lost it");
            next.release().await.expect("a release");
            drop(guard);
            until_quiet(&here).await;
            assert!(value.delete_if(When::Always).await.expect("an answer"), "it outlives the hold");
        }
        self.clean_after(&[here, there]).await;
    }
}

/// Whether the backend keeps values.
async fn keeps_values(value: &LockValue) -> bool {
    !matches!(value.get().await, Err(LockError::Unsupported { .. }))
}

/// Sleeps in both real time and tokio's time. With paused time alone, the case would time out before the store's clock
/// advances.
async fn sleep_on_both_clocks(time: Duration) {
    let real = tokio::task::spawn_blocking(move || std::thread::sleep(time));
    tokio::join!(real, tokio::time::sleep(time)).0.expect("a thread");
}
