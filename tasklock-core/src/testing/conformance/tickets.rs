//! The extension [`Transfer`](crate::backend::Transfer), and the tickets that are built on it.

use std::{pin::pin, time::Duration};

use futures_util::future::join_all;

use super::{ROUNDING_TOLERANCE, Suite, TTL, busy, granted, locker, request};
use crate::{
    backend::{AsyncLock, Claim, Intent, ReleaseReply, RenewReply, Request, TransferReply},
    error::lock_error::LockError,
    model::{ending::ReleaseOutcome, holder::Owner, mode::Mode, token::FencingToken},
    policy::options::Ttl,
    runtime::clock::Clock,
    testing::Stopwatch,
    tickets::ticket::Ticket,
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// Another client replaces the lease ID, the owner, the ttl and the token. The old holder's calls then change
    /// nothing.
    pub async fn a_transfer_replaces_the_whole_grant(&self) {
        let first = self.client().await;
        let second = self.client().await;
        let Some(old) = self.transferable(&first, "transfer").await else { return };
        let owner = Owner::recorded("next holder", "host", 7, "a:".repeat(40));
        let next = Request { owner, ttl: Ttl::For(TTL * 10), ..request(&old.key, Intent::Try) };
        let reply = self.transfer(&second, &old, &next).await;
        let TransferReply::Transferred(token) = reply else { panic!("the holder's grant is not transferred") };
        assert!(token > old.token || token.is_none(), "the token {token:?} follows {:?}", old.token);
        assert_eq!(self.transfer(&second, &old, &next).await, reply, "a repeated transfer has another reply");

        let renewed = self.renew(&first, std::slice::from_ref(&old)).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::NotHeld)]), "the old holder renews: {renewed:?}");
        self.assert_release(&first, &old, ReleaseReply::NotHeld).await;
        let third = request(&old.key, Intent::Try);
        assert_eq!(self.transfer(&first, &old, &third).await, TransferReply::NotHeld, "one grant is transferred twice");
        busy(self.attempt(&first, &third).await, "a transferred lock");

        let holder = first.inspect(&old.key).await.expect("an answer").holder.expect("the next holder");
        assert_eq!((&holder.owner, holder.lease_id, holder.token), (&next.owner, Some(next.lease_id), token));
        let expected = (TTL * 10).saturating_sub(Clock::current().now().since(next.first_sent) + ROUNDING_TOLERANCE);
        assert!(holder.remaining.is_none_or(|left| left >= expected), "the lease has not the new ttl: {holder}");
        let new = Claim { token, ..Claim::of(&next) };
        let renewed = self.renew(&second, std::slice::from_ref(&new)).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "the next holder cannot renew: {renewed:?}");
        self.assert_release(&second, &new, ReleaseReply::Released).await;
    }

    /// A transfer is rejected if it has the token of a different grant, if the lease was released, or if the holder is
    /// a reader.
    pub async fn a_transfer_needs_the_exclusive_grant(&self) {
        let store = self.client().await;
        let Some(old) = self.transferable(&store, "no transfer").await else { return };
        let is_refused = async |from: &Claim| {
            self.transfer(&store, from, &request(&old.key, Intent::Try)).await == TransferReply::NotHeld
        };
        if let Some(token) = old.token {
            let earlier = Claim { token: Some(FencingToken::new(token.get() - 1)), ..old.clone() };
            assert!(is_refused(&earlier).await, "a grant with another token is transferred");
        }
        self.assert_release(&store, &old, ReleaseReply::Released).await;
        assert!(is_refused(&old).await, "a released lease is transferred");
        assert!(store.inspect(&old.key).await.expect("an answer").is_free(), "a refused transfer has taken the lock");
        if store.capabilities().shared {
            let reader = Request { mode: Mode::Shared, ..request(&old.key, Intent::Try) };
            let token = granted(self.attempt(&store, &reader).await, "a free key");
            assert!(
                is_refused(&Claim { token, mode: Mode::Exclusive, ..Claim::of(&reader) }).await,
                "a reader is transferred"
            );
            self.clean(&store, &reader).await;
        }
    }

    /// If several clients transfer the same grant concurrently, exactly one transfer succeeds.
    pub async fn one_of_many_transfers_wins(&self) {
        let clients = [self.client().await, self.client().await, self.client().await];
        let Some(old) = self.transferable(&clients[0], "racing transfers").await else { return };
        let transfer = async |store| {
            let next = request(&old.key, Intent::Try);
            (self.transfer(store, &old, &next).await != TransferReply::NotHeld).then_some((store, next))
        };
        let winners: Vec<_> =
            join_all(clients.iter().chain(&clients).map(transfer)).await.into_iter().flatten().collect();
        let [(store, winner)] = &winners[..] else { panic!("{} transfers of one grant succeed", winners.len()) };
        self.clean(store, winner).await;
    }

    /// A waiter gets the lock only when the ticket ends. After that, the ticket cannot touch the lock.
    pub async fn a_ticket_keeps_its_lock_from_a_waiter(&self) {
        let first = self.client().await;
        if first.extensions().transfer.is_none() {
            return;
        }
        let lockers = [locker(first), locker(self.client().await)];
        let key = self.name("ticket");
        let ticket = Ticket::new(Ttl::Never).expect("a ticket");
        let [here, there] = lockers.each_ref().map(|locker| locker.ticket(&key, &ticket));
        let guard = lockers[0].acquire(&key).await.expect("a free lock");
        let mut waiter = pin!(lockers[0].acquire(&key));
        let steps = async {
            let first_token = guard.fencing_token();
            guard.park(&ticket, "a message").await.expect("a parked lock");
            there.renew().await.expect("a heartbeat");
            let resumed = there.resume().await.expect("a guard");
            assert!(resumed.fencing_token() > first_token || first_token == FencingToken::NONE, "{resumed:?}");
            assert!(matches!(here.release().await, Err(LockError::Held { .. })), "a ticket in use is released");
            resumed.park().await.expect("a parked lock");
            let holder = lockers[1].inspect(&key).await.expect("an answer").holder.expect("a holder");
            assert!(holder.owner.is_parked() && holder.owner.name() == "a message", "{holder:?}");
        };
        tokio::select! {
            biased;
            guard = &mut waiter => panic!("a waiter gets the lock of a ticket: {guard:?}"),
            () = steps => {}
        }
        let (released, next) = tokio::join!(here.release(), waiter);
        assert_eq!(released.expect("an answer"), ReleaseOutcome::Released);
        let next = next.expect("the lock");
        assert_eq!(there.release().await.expect("an answer"), ReleaseOutcome::AlreadyLost);
        assert!(matches!(there.resume().await, Err(LockError::TicketEnded { .. })), "an ended ticket resumes");
        assert_eq!(next.release().await.expect("an answer"), ReleaseOutcome::Released, "an ended ticket ends a lease");
        self.clean_after(&lockers).await;
    }

    /// A parked lock lasts for the ticket's ttl instead of the lease's ttl, even if the client that parked it shuts
    /// down.
    pub async fn a_parked_lock_lasts_as_long_as_its_ticket(&self) {
        const PARKED_FOR: Duration = Duration::from_nanos(1_500_333_333);
        let first = self.client().await;
        if first.extensions().transfer.is_none() {
            return;
        }
        let here = locker(first);
        let there = locker(self.client().await);
        let key = self.name("expiring ticket");
        let ticket = Ticket::new(PARKED_FOR).expect("a ticket");
        let guard = here.key(&key).ttl(Duration::from_secs(3600)).acquire().await.expect("a free lock");
        let watch = Stopwatch::start();
        guard.park(&ticket, "").await.expect("a parked lock");
        here.shutdown().await;
        let next = there.acquire(&key).await.expect("the lock");
        assert!(watch.elapsed() >= PARKED_FOR, "a lock that is parked for {PARKED_FOR:?} is granted {watch}");
        let renewed = there.ticket(&key, &ticket).renew().await;
        assert!(matches!(renewed, Err(LockError::TicketEnded { .. })), "an expired ticket is renewed: {renewed:?}");
        assert_eq!(next.release().await.expect("an answer"), ReleaseOutcome::Released);
        self.clean_after(&[there]).await;
    }

    /// Acquires a lock, and returns its grant. Returns `None` if the backend cannot transfer it.
    async fn transferable(&self, store: &B, case: &str) -> Option<Claim> {
        store.extensions().transfer?;
        let first = request(&self.key(case), Intent::Try);
        Some(Claim { token: granted(self.attempt(store, &first).await, "a free key"), ..Claim::of(&first) })
    }
}
