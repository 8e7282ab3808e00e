//! Reserved fencing tokens, and the hand-off within a process that needs them.

use std::{
    num::NonZeroU32,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::task::JoinSet;

use super::{Suite, busy, granted, locker, request};
use crate::{
    backend::{AsyncLock, Claim, Intent, RenewReply},
    model::token::FencingToken,
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// A renewal reserves tokens that are higher than all earlier ones and lower than all later ones. It also returns
    /// the number of waiters.
    pub async fn renewals_reserve_tokens(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if !here.capabilities().reserves_tokens {
            return;
        }
        let key = self.key("spans");
        let held = request(&key, Intent::Try);
        let waits = request(&key, Intent::Wait);
        let later = request(&key, Intent::Try);
        let token = granted(self.attempt(&here, &held).await, "a free key");
        let mut claim = Claim { token, ..Claim::of(&held) };
        let mut last = token.expect("tokens, where more of them are declared");
        for count in [1, 64, 1000] {
            claim.reserve = NonZeroU32::new(count);
            let renewed = self.renew(&here, std::slice::from_ref(&claim)).await;
            let [Ok(RenewReply::Held { token: told, waiters, reserved: Some(tokens), .. })] = renewed[..] else {
                panic!("nothing was reserved: {renewed:?}")
            };
            assert!(told.is_none() || told == token, "renewed under another token");
            assert_eq!(waiters, Some(0), "nobody waits");
            assert!(tokens.first > last && tokens.count.get() <= count, "{tokens:?} after {last}");
            last = FencingToken::new(tokens.first.get() + u64::from(tokens.count.get()) - 1);
        }
        busy(self.attempt(&there, &waits).await, "a held key");
        let renewed = self.renew(&here, std::slice::from_ref(&claim)).await;
        let [Ok(RenewReply::Held { waiters, reserved: Some(tokens), .. })] = renewed[..] else {
            panic!("nothing was reserved: {renewed:?}")
        };
        assert!(here.capabilities().keeps_no_queue() || waiters != Some(0), "a waiter was not told of");
        last = FencingToken::new(tokens.first.get() + u64::from(tokens.count.get()) - 1);
        self.release(&there, &Claim::of(&waits)).await;
        self.clean(&here, &held).await;
        let renewed = self.renew(&here, std::slice::from_ref(&claim)).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::NotHeld)]), "reserved for one that does not hold: {renewed:?}");
        let token = granted(self.attempt(&there, &later).await, "a free key");
        assert!(token > Some(last), "{token:?} after {last} was reserved");
        self.clean(&there, &later).await;
    }

    /// A process with many waiters does not keep other processes from the lock.
    pub async fn a_busy_process_starves_no_other(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let name = self.name("busy");
        if !here.capabilities().fair {
            return;
        }
        let stop = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..8 {
            let lock = here.key(&name);
            let stop = stop.clone();
            tasks.spawn(async move {
                while stop.load(Ordering::Relaxed) == 0 {
                    let _guard = lock.acquire().await.expect("the lock");
                    tokio::task::yield_now().await;
                }
            });
        }
        for _ in 0..3 {
            drop(there.acquire(&name).await.expect("the lock"));
        }
        stop.store(1, Ordering::Relaxed);
        while let Some(task) = tasks.join_next().await {
            task.expect("no task fails");
        }
        self.clean_after(&[here, there]).await;
    }
}
