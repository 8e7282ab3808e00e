//! The rules for [late requests](crate::backend::AsyncLock#late-requests).

use std::num::NonZeroU32;

use super::{ROUNDING_TOLERANCE, Suite, TTL, busy, granted, request};
use crate::{
    backend::{AcquireAllReply, AcquireReply, AsyncLock, Claim, Intent, PoolChange, ReleaseReply, RenewReply, Request},
    model::mode::Mode,
    policy::options::Ttl,
    runtime::clock::Clock,
};

/// Two grants of one lease ID. The first one has ended.
struct Grants {
    first: Claim,
    second: Claim,
}

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// If a lease ID is granted twice, a renewal or a value update with the first grant's token has no effect.
    pub async fn a_write_needs_the_token_of_its_grant(&self) {
        let store = self.client().await;
        for request in self.request_in_each_mode(&store, "second grant").await {
            let before = Clock::current().now();
            let Some(Grants { first, second }) = self.grant_twice(&store, &request).await else { continue };
            let mode = request.mode;
            let shortening = [Claim { ttl: Ttl::For(TTL / 4), ..first }];
            let renewed = self.renew(&store, &shortening).await;
            assert!(matches!(renewed[..], [Ok(RenewReply::NotHeld)]), "{mode:?}: an old token renews: {renewed:?}");
            if let Some(values) = store.extensions().values.filter(|_| mode != Mode::Member) {
                let updated = values.update(&shortening[0], "late", Ttl::For(TTL)).await.expect("an answer");
                assert_eq!(updated, RenewReply::NotHeld, "{mode:?}: an old token writes a value");
                assert_eq!(
                    values.value(&request.key).await.expect("an answer"),
                    None,
                    "{mode:?}: an old token has written"
                );
            }
            if mode != Mode::Member {
                let holder = store.inspect(&request.key).await.expect("an answer").holder.expect("the second grant");
                let expected = TTL.saturating_sub(Clock::current().now().since(before) + ROUNDING_TOLERANCE);
                let left = holder.remaining.unwrap_or(TTL);
                assert!(left >= expected, "{mode:?}: an old token has shortened the lease to {left:?}");
            }
            let renewed = self.renew(&store, std::slice::from_ref(&second)).await;
            assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "{mode:?}: the new token fails: {renewed:?}");
            self.assert_release(&store, &second, ReleaseReply::Released).await;
        }
        self.remove_pool(&store, "second grant").await;
    }

    /// If a lease ID is granted twice, a release with the first grant's token ends the second grant, but returns
    /// `NotHeld`.
    pub async fn a_release_reports_only_its_own_grant(&self) {
        let store = self.client().await;
        for in_doubt in [false, true] {
            let case = format!("second release {in_doubt}");
            for request in self.request_in_each_mode(&store, &case).await {
                let Some(Grants { first, second }) = self.grant_twice(&store, &request).await else { continue };
                self.assert_release(&store, &Claim { in_doubt, ..first }, ReleaseReply::NotHeld).await;
                let renewed = self.renew(&store, &[second]).await;
                let mode = request.mode;
                assert!(
                    matches!(renewed[..], [Ok(RenewReply::NotHeld)]),
                    "{mode:?}: the second grant remains: {renewed:?}"
                );
            }
            self.remove_pool(&store, &case).await;
        }
    }

    /// A rejected `try_acquire_all` acquires nothing, and keeps the leases that an earlier call with the same lease IDs
    /// acquired.
    pub async fn a_refused_set_keeps_its_earlier_grants(&self) {
        let store = self.client().await;
        let Some(sets) = store.extensions().acquire_all else { return };
        let keys = ["kept", "released"].map(|name| self.key(&format!("late set {name}")));
        let new_set = || keys.each_ref().map(|key| request(key, Intent::Try));
        let is_refused =
            async |set: &[Request]| !matches!(self.attempt_all(sets, set).await, Ok(AcquireAllReply::Granted(_)));
        let tokens_of = async |set: &[Request]| match self.attempt_all(sets, set).await {
            Ok(AcquireAllReply::Granted(grants)) => grants.iter().map(|grant| grant.token).collect::<Vec<_>>(),
            other => panic!("free keys were not granted: {other:?}"),
        };
        let set = new_set();
        let tokens = tokens_of(&set).await;
        assert_eq!(tokens_of(&set).await, tokens, "a repeated call gets other tokens");
        let [kept, released] = [0, 1].map(|index| Claim { token: tokens[index], ..Claim::of(&set[index]) });
        self.assert_release(&store, &released, ReleaseReply::Released).await;
        let other = request(&released.key, Intent::Try);
        granted(self.attempt(&store, &other).await, "a key that was released alone");

        // The duplicate call is rejected because of the other holder, and then also because one of its lease IDs is
        // withdrawn.
        for in_doubt in [false, true] {
            self.assert_release(&store, &Claim { in_doubt, ..released.clone() }, ReleaseReply::NotHeld).await;
            assert!(is_refused(&set).await, "a late copy gets a key that another holder has");
            let renewed = self.renew(&store, std::slice::from_ref(&kept)).await;
            assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "a late copy has ended a lease: {renewed:?}");
            busy(self.attempt(&store, &request(&kept.key, Intent::Try)).await, "a key that the first call has got");
        }

        self.assert_release(&store, &kept, ReleaseReply::Released).await;
        assert!(is_refused(&new_set()).await, "a set gets a key that another holder has");
        assert!(store.inspect(&kept.key).await.expect("an answer").is_free(), "a refused call has taken a key");
        self.clean(&store, &other).await;
    }

    /// Returns a request in each mode that the store has, each for a key of its own.
    async fn request_in_each_mode(&self, store: &B, case: &str) -> Vec<Request> {
        let declared = store.capabilities();
        let permit = Mode::Permit { of: NonZeroU32::MIN };
        let modes =
            [Some(Mode::Exclusive), declared.shared.then_some(Mode::Shared), declared.permits.then_some(permit)];
        let in_mode = |mode| Request { mode, ..request(&self.key(&format!("{case} {mode:?}")), Intent::Try) };
        let mut requests: Vec<_> = modes.into_iter().flatten().map(in_mode).collect();
        if let Some(pools) = store.extensions().pools {
            let pool = self.pool_key(case);
            pools.change(&pool, &PoolChange::Assign(vec!["only".into()])).await.expect("a change");
            requests.push(Request { mode: Mode::Member, ..request(&pool, Intent::Try) });
        }
        requests
    }

    async fn remove_pool(&self, store: &B, case: &str) {
        if store.extensions().pools.is_some() {
            self.empty(store, &self.pool_key(case)).await;
        }
    }

    /// Sends a request again after its lease has ended. Returns `None` if the store has no tokens, or rejects the
    /// duplicate.
    async fn grant_twice(&self, store: &B, request: &Request) -> Option<Grants> {
        let first = Claim { token: granted(self.attempt(store, request).await, "a free key"), ..Claim::of(request) };
        self.assert_release(store, &first, ReleaseReply::Released).await;
        first.token?;
        let Ok(AcquireReply::Granted(grant)) = self.attempt(store, request).await else { return None };
        assert!(grant.token > first.token, "a second grant has the token {:?} after {:?}", grant.token, first.token);
        let second = Claim { token: grant.token, ..first.clone() };
        Some(Grants { first, second })
    }
}
