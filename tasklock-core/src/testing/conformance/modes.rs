//! Read-write locks and semaphores, if the backend declares them.

use std::{
    num::NonZeroU32,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::task::JoinSet;

use super::{Suite, UNRENEWED_TTL, busy, granted, locker};
use crate::{
    backend::{AcquireReply, AsyncLock, Claim, Expiry, Intent, ReleaseReply, RenewReply, Request},
    model::{key::name::Key, mode::Mode, token::FencingToken},
    policy::options::Renew,
    testing::{Stopwatch, poll_times, until_quiet},
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// Several readers hold a lock together, each with its own lease. A writer holds it alone.
    pub async fn readers_share_and_writers_do_not(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if !here.capabilities().shared {
            return;
        }
        let key = self.key("readers");
        let [one, two, late] = [(); 3].map(|()| request(&key, Mode::Shared, Intent::Try));
        let writer = request(&key, Mode::Exclusive, Intent::Try);
        let first = granted(self.attempt(&here, &one).await, "a free key");
        let second = granted(self.attempt(&there, &two).await, "a shared key");
        assert_rising(first, second);
        assert_eq!(granted(self.attempt(&here, &one).await, "the same reader again"), first, "another token");
        busy(self.attempt(&there, &writer).await, "a key with two readers");
        for (store, request) in [(&here, &one), (&there, &two)] {
            let renewed = self.renew(store, &[Claim::of(request)]).await;
            assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "a reader cannot renew: {renewed:?}");
        }
        self.clean(&there, &two).await;
        self.assert_release(&there, &Claim::of(&two), ReleaseReply::NotHeld).await;
        busy(self.attempt(&there, &writer).await, "a key with one reader");
        assert!(!there.inspect(&key).await.expect("an answer").is_free(), "one reader is left");
        self.clean(&here, &one).await;
        assert!(there.inspect(&key).await.expect("an answer").is_free(), "the last reader has left");
        let third = granted(self.attempt(&there, &writer).await, "a free key");
        assert_rising(second, third);
        busy(self.attempt(&here, &late).await, "a key with a writer");
        self.clean(&there, &writer).await;
    }

    /// Each request states the number of permits. Each holder has its own lease.
    pub async fn the_request_sets_the_number_of_permits(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if !here.capabilities().permits {
            return;
        }
        let key = self.key("permits");
        let [one, two, three] = [(); 3].map(|()| request(&key, permit(2), Intent::Try));
        let first = granted(self.attempt(&here, &one).await, "a free key");
        let second = granted(self.attempt(&there, &two).await, "one permit of two");
        assert_rising(first, second);
        assert_eq!(granted(self.attempt(&there, &two).await, "the same permit again"), second, "another token");
        busy(self.attempt(&here, &three).await, "no permit of two");
        let more = request(&key, permit(3), Intent::Try);
        granted(self.attempt(&there, &more).await, "the third for one who says that there are three");
        let renewed = self.renew(&here, &[Claim::of(&one)]).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "a permit cannot be renewed: {renewed:?}");
        self.clean(&here, &one).await;
        busy(self.attempt(&here, &three).await, "still two of two");
        self.clean(&there, &two).await;
        let third = granted(self.attempt(&here, &three).await, "one permit of two");
        assert_rising(second, third);
        self.clean(&here, &three).await;
        self.clean(&there, &more).await;
        assert!(there.inspect(&key).await.expect("an answer").is_free(), "the last permit was given back");
    }

    /// Holders in one mode exclude requests in all other modes.
    pub async fn modes_exclude_each_other(&self) {
        let store = self.client().await;
        let declared = store.capabilities();
        let known = |mode: &Mode| match mode {
            Mode::Exclusive => true,
            Mode::Shared => declared.shared,
            Mode::Permit { .. } => declared.permits,
            Mode::Member => false,
        };
        let modes: Vec<Mode> = [Mode::Exclusive, Mode::Shared, permit(9)].into_iter().filter(known).collect();
        for (number, held) in modes.iter().enumerate() {
            let key = self.key(&format!("modes {number}"));
            let holder = request(&key, *held, Intent::Try);
            granted(self.attempt(&store, &holder).await, "a free key");
            for asked in modes.iter().filter(|asked| *asked != held || *held == Mode::Exclusive) {
                let other = request(&key, *asked, Intent::Try);
                busy(self.attempt(&store, &other).await, &format!("{asked:?} beside {held:?}"));
            }
            self.clean(&store, &holder).await;
        }
    }

    /// A renewal in `Mode::Shared` downgrades a write lock to a read lock. Waiting readers then get the lock, but
    /// writers do not.
    pub async fn a_writer_becomes_a_reader(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if !here.capabilities().shared {
            return;
        }
        let key = self.key("downgrade");
        let mut holder = request(&key, Mode::Exclusive, Intent::Try);
        let token = granted(self.attempt(&here, &holder).await, "a free key");
        let mut reader = request(&key, Mode::Shared, Intent::Wait);
        busy(self.attempt(&there, &reader).await, "a key with a writer");
        holder.mode = Mode::Shared;
        // Renew twice, as a client would if the first reply were lost.
        for _ in 0..2 {
            match &self.renew(&here, &[Claim::of(&holder)]).await[..] {
                [Ok(RenewReply::Held { token: renewed, .. })] => assert!(renewed.is_none() || *renewed == token),
                other => panic!("a writer cannot become a reader: {other:?}"),
            }
        }
        assert_rising(token, granted(poll_again(&there, &mut reader).await, "a key whose writer has become a reader"));
        let writer = request(&key, Mode::Exclusive, Intent::Try);
        busy(self.attempt(&there, &writer).await, "a key with two readers");
        // A copy of an earlier renewal may arrive late.
        holder.mode = Mode::Exclusive;
        self.renew(&here, &[Claim::of(&holder)]).await;
        let second = request(&key, Mode::Shared, Intent::Try);
        granted(self.attempt(&there, &second).await, "a key with two readers");
        for (store, request) in [(&here, &holder), (&there, &second), (&there, &reader)] {
            busy(self.attempt(&there, &writer).await, "a key with a reader");
            self.clean(store, request).await;
        }
        granted(self.attempt(&here, &writer).await, "a free key");
        self.clean(&here, &writer).await;
    }

    /// A waiting writer blocks later readers. If the writer gives up, they get the lock.
    pub async fn a_waiting_writer_blocks_later_readers(&self) {
        let store = self.client().await;
        if !(store.capabilities().shared && store.capabilities().fair) {
            return;
        }
        let key = self.key("writer waits");
        let reader = request(&key, Mode::Shared, Intent::Try);
        granted(self.attempt(&store, &reader).await, "a free key");
        let [mut writer, leaver] = [(); 2].map(|()| request(&key, Mode::Exclusive, Intent::Wait));
        let mut late = request(&key, Mode::Shared, Intent::Wait);
        for waiter in [&writer, &late, &leaver] {
            busy(self.attempt(&store, waiter).await, "a key with a reader and a waiting writer");
        }
        let trying = request(&key, Mode::Shared, Intent::Try);
        busy(self.attempt(&store, &trying).await, "a key that a writer waits for");
        self.clean(&store, &reader).await;
        assert_poll_granted(&store, &mut writer).await;
        busy(poll_again(&store, &mut late).await, "a key with a writer");
        self.clean(&store, &writer).await;
        assert_poll_granted(&store, &mut late).await;
        busy(self.attempt(&store, &trying).await, "a key that another writer waits for");
        self.assert_release(&store, &Claim::of(&leaver), ReleaseReply::NotHeld).await;
        granted(self.attempt(&store, &trying).await, "a key whose waiting writer has left");
        self.clean(&store, &late).await;
        self.clean(&store, &trying).await;
    }

    /// All readers before the first writer in the queue get the lock together, and no others.
    pub async fn readers_before_the_first_writer_share_the_lock(&self) {
        let store = self.client().await;
        if !(store.capabilities().shared && store.capabilities().fair) {
            return;
        }
        let key = self.key("readers enter");
        let holder = request(&key, Mode::Exclusive, Intent::Try);
        granted(self.attempt(&store, &holder).await, "a free key");
        let [mut one, mut two, mut three] = [(); 3].map(|()| request(&key, Mode::Shared, Intent::Wait));
        let mut writer = request(&key, Mode::Exclusive, Intent::Wait);
        for waiter in [&one, &two, &writer, &three] {
            busy(self.attempt(&store, waiter).await, "a held key");
        }
        self.clean(&store, &holder).await;
        // The second reader need not wait until the first one polls.
        assert_poll_granted(&store, &mut two).await;
        assert_poll_granted(&store, &mut one).await;
        busy(poll_again(&store, &mut three).await, "a key that a writer waited for first");
        busy(poll_again(&store, &mut writer).await, "a key with readers");
        self.clean(&store, &one).await;
        busy(poll_again(&store, &mut writer).await, "a key with a reader");
        self.clean(&store, &two).await;
        assert_poll_granted(&store, &mut writer).await;
        self.clean(&store, &writer).await;
        assert_poll_granted(&store, &mut three).await;
        self.clean(&store, &three).await;
    }

    /// Waiters for a permit are served in order.
    pub async fn permits_are_granted_in_order(&self) {
        let store = self.client().await;
        if !(store.capabilities().permits && store.capabilities().fair) {
            return;
        }
        let key = self.key("permits in order");
        let holders = [(); 2].map(|()| request(&key, permit(2), Intent::Try));
        for holder in &holders {
            granted(self.attempt(&store, holder).await, "a permit of two");
        }
        let mut waiters = [(); 3].map(|()| request(&key, permit(2), Intent::Wait));
        for waiter in &waiters {
            busy(self.attempt(&store, waiter).await, "no permit of two");
        }
        let [one, two, three] = &mut waiters;
        self.clean(&store, &holders[1]).await;
        busy(self.attempt(&store, &request(&key, permit(2), Intent::Try)).await, "a permit others wait for");
        busy(poll_again(&store, two).await, "a permit for the one before");
        assert_poll_granted(&store, one).await;
        self.clean(&store, &holders[0]).await;
        assert_poll_granted(&store, two).await;
        busy(poll_again(&store, three).await, "no permit of two");
        self.clean(&store, one).await;
        assert_poll_granted(&store, three).await;
        self.clean(&store, two).await;
        self.clean(&store, three).await;
    }

    /// If one of several holders does not renew its lease, only this lease expires.
    pub async fn each_reader_and_permit_expires_separately(&self) {
        let here = self.client().await;
        let there = self.client().await;
        let declared = here.capabilities().clone();
        if declared.expiry != Expiry::Server {
            return;
        }
        let here = locker(here);
        let there = locker(there);
        if declared.shared {
            let name = self.name("silent reader");
            let silent =
                here.rw(&name).reader().ttl(UNRENEWED_TTL).renew(Renew::Off).acquire().await.expect("a free key");
            let live = there.rw(&name).reader().acquire().await.expect("a shared key");
            silent.lost().await;
            assert!(live.is_held(), "one reader's end was the other's");
            assert!(
                here.acquire_if_free(&name).await.expect("an answer").is_none(),
                "free for a writer beside a reader"
            );
            live.release().await.expect("a release");
            // The reader without renewals has not dropped its guard, so only expiry can free the lock.
            let writer = there.acquire(&name).await.expect("a key whose reader has expired");
            drop(silent);
            until_quiet(&here).await;
            assert!(writer.is_held(), "the expired reader's release took the writer's lock");
            writer.release().await.expect("a release");
        }
        if declared.permits {
            let name = self.name("silent permit");
            let watch = Stopwatch::start();
            let silent =
                here.semaphore(&name, 2).ttl(UNRENEWED_TTL).renew(Renew::Off).acquire().await.expect("a permit");
            let live = there.semaphore(&name, 2).acquire().await.expect("a permit");
            let next = there.semaphore(&name, 2).acquire().await.expect("an expired permit");
            assert!(silent.remaining() <= watch.wall_gain(), "three of two {watch}");
            assert!(live.is_held() && next.is_held(), "one permit's end was another's");
            drop(silent);
            until_quiet(&here).await;
            assert!(there.semaphore(&name, 2).acquire_if_free().await.expect("an answer").is_none(), "three of two");
            live.release().await.expect("a release");
            next.release().await.expect("a release");
        }
    }

    /// Tasks of two clients read and write. A writer is always alone.
    pub async fn readers_and_writers_take_turns(&self) {
        let lockers = [locker(self.client().await), locker(self.client().await)];
        if !lockers[0].capabilities().shared {
            return;
        }
        let name = self.name("turns");
        let inside = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for task in 0..8 {
            let lock = lockers[task % 2].rw(&name);
            let inside = inside.clone();
            let errors = self.errors.clone();
            tasks.spawn(async move {
                // A reader adds 1, a writer 1000.
                for turn in 0..6 {
                    let write = (task + turn) % 3 == 0;
                    let guard = if write { lock.write().await } else { lock.read().await }.expect("the lock");
                    let step = if write { 1000 } else { 1 };
                    let before = inside.fetch_add(step, Ordering::SeqCst);
                    assert!(if write { before == 0 } else { before < 1000 }, "{before} inside, one more: {step}");
                    tokio::task::yield_now().await;
                    inside.fetch_sub(step, Ordering::SeqCst);
                    errors.accept(guard.release().await);
                }
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.expect("no task fails");
        }
        self.clean_after(&lockers).await;
    }

    /// Tasks of two clients use a semaphore. There are never more holders than permits.
    pub async fn permits_are_never_exceeded(&self) {
        let lockers = [locker(self.client().await), locker(self.client().await)];
        if !lockers[0].capabilities().permits {
            return;
        }
        let name = self.name("crowd");
        let inside = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for task in 0..9 {
            let lock = lockers[task % 2].semaphore(&name, 3);
            let inside = inside.clone();
            let errors = self.errors.clone();
            tasks.spawn(async move {
                for _ in 0..6 {
                    let guard = lock.acquire().await.expect("a permit");
                    let now = inside.fetch_add(1, Ordering::SeqCst) + 1;
                    assert!(now <= 3, "{now} permits of 3");
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    if task % 3 != 0 {
                        errors.accept(guard.release().await);
                    }
                }
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.expect("no task fails");
        }
        self.clean_after(&lockers).await;
    }

    /// If a waiting reader or a request for a permit is dropped after any poll, no holder and no waiter remains. This
    /// holds whether the lock is free or held.
    pub async fn dropped_readers_and_permits_leave_nothing(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let declared = here.capabilities();
        let name = self.name("dropped modes");
        let read = declared.shared.then(|| here.rw(&name).reader());
        let permit = declared.permits.then(|| here.semaphore(&name, 2));
        for (wanted, held) in read.iter().chain(&permit).flat_map(|wanted| [(wanted, false), (wanted, true)]) {
            for polls in 0..if held { 6 } else { 100 } {
                let blocker = if held { Some(there.acquire(&name).await.expect("a free key")) } else { None };
                let outcome = poll_times(pin!(wanted.acquire()), polls).await;
                let done = outcome.map(|outcome| drop(outcome.expect("the lock"))).is_some();
                drop(blocker);
                until_quiet(&here).await;
                until_quiet(&there).await;
                let state = there.inspect(&name).await.expect("an answer");
                assert!(state.is_free(), "left a holder: {held} {polls} {state:?}");
                assert_eq!(state.waiters.unwrap_or(0), 0, "left a waiter: {held} {polls}");
                assert_eq!(here.stats(), crate::driver::inspect::Stats::default(), "left something: {held} {polls}");
                if done {
                    break;
                }
            }
        }
    }
}

fn request(key: &Key, mode: Mode, intent: Intent) -> Request {
    Request { mode, ..super::request(key, intent) }
}

fn permit(of: u32) -> Mode {
    Mode::Permit { of: NonZeroU32::new(of).expect("some permits") }
}

async fn poll_again(store: &impl AsyncLock, request: &mut Request) -> crate::backend::StepResult<AcquireReply> {
    request.intent = Intent::Poll { attempt: 1 };
    store.try_acquire(request).await
}

async fn assert_poll_granted(store: &impl AsyncLock, request: &mut Request) {
    granted(poll_again(store, request).await, "a waiter whose turn has come");
}

fn assert_rising(before: Option<FencingToken>, after: Option<FencingToken>) {
    assert!(before.is_none() || after > before, "{after:?} after {before:?}");
}
