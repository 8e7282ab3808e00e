//! Shards. Each locker on a common store stands for a process.

mod random;

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::{
    LockError, Locker, MemoryLock,
    locks::{Shard, Shards},
    testing::{Fault, Faults, Faulty, Op},
};
use tasklock_tests::{Script, Seen, logged, other};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

const S: fn(u64) -> Duration = Duration::from_secs;
const ALL_CALLS: [Op; 5] = [Op::TryAcquire, Op::Wait, Op::Renew, Op::Release, Op::Inspect];

/// What the work of all instances has done. It checks that no shard has two owners, and that tokens rise.
#[derive(Clone, Default)]
struct Board(Arc<Mutex<BTreeMap<u32, Entry>>>);

#[derive(Clone, Copy, Default)]
struct Entry {
    is_running: bool,
    token: u64,
    starts: usize,
}

struct Running(Board, u32);

struct Instance {
    owned: watch::Receiver<Vec<Shard>>,
    stop: CancellationToken,
    faults: Faults,
    task: JoinHandle<Result<(), LockError>>,
}

impl Board {
    fn enter(&self, shard: &Shard) -> Running {
        let mut entries = self.0.lock().unwrap();
        let (entry, token) = (entries.entry(shard.index()).or_default(), shard.fencing_token().get());
        assert!(!entry.is_running && token > entry.token, "two owners of shard {}", shard.index());
        *entry = Entry { is_running: true, token, starts: entry.starts + 1 };
        Running(self.clone(), shard.index())
    }

    fn running(&self) -> usize {
        self.0.lock().unwrap().values().filter(|entry| entry.is_running).count()
    }

    fn starts(&self) -> usize {
        self.0.lock().unwrap().values().map(|entry| entry.starts).sum()
    }

    /// Starts an instance whose work ends only if it is cancelled.
    fn start(&self, store: &MemoryLock, set: impl FnOnce(&Locker) -> Shards) -> Instance {
        let ((backend, faults), stop, board) = (Faulty::new(store.clone()), CancellationToken::new(), self.clone());
        let shards = set(&Locker::new(backend).unwrap());
        let run = shards.until(stop.clone().cancelled_owned()).run(move |shard| {
            let board = board.clone();
            async move {
                let _running = board.enter(&shard);
                pending().await
            }
        });
        Instance { owned: shards.watch(), stop, faults, task: tokio::spawn(run) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(mut entries) = self.0.0.lock() {
            entries.entry(self.1).or_default().is_running = false;
        }
    }
}

impl Instance {
    fn share(&self) -> usize {
        self.owned.borrow().len()
    }

    fn fail(&self, calls: &[Op], fault: Fault) {
        calls.iter().for_each(|op| self.faults.always(*op, fault));
    }

    fn die(&self) {
        self.fail(&ALL_CALLS, Fault::Hang);
        self.task.abort();
    }
}

fn outbox(lock: &Locker) -> Shards {
    lock.shards("outbox", 16)
}

/// Starts instances one after the other, and waits until each has its share.
async fn settled<const N: usize>(store: &MemoryLock, board: &Board) -> [Instance; N] {
    let mut instances = Vec::new();
    for _ in 0..N {
        instances.push(board.start(store, outbox));
        sleep(S(11)).await;
    }
    instances.try_into().ok().unwrap()
}

#[tokio::test(start_paused = true)]
async fn only_the_shards_move_that_must() {
    let (store, board) = (MemoryLock::new(), Board::default());
    let instances: [_; 3] = settled(&store, &board).await;
    sleep(S(600)).await;
    assert_eq!((instances.each_ref().map(Instance::share), board.starts()), ([6, 5, 5], 16 + 8 + 5));
    let [first, second, third] = instances;
    first.stop.cancel();
    first.task.await.unwrap().unwrap();
    sleep(S(6)).await;
    assert_eq!((first.owned.borrow().len(), second.share(), third.share(), board.starts()), (0, 8, 8, 29 + 6));
}

#[tokio::test(start_paused = true)]
async fn a_shard_is_a_plain_lock_and_its_loss_cancels_only_its_work() {
    let (store, board) = (MemoryLock::new(), Board::default());
    let ([instance], operator) = (settled(&store, &board).await, other(&store));
    let shard = instance.owned.borrow()[3].clone();
    assert_eq!((shard.index(), shard.count(), shard.key().name()), (3, 16, "outbox:3"));
    operator.break_lock("outbox:3").await.unwrap();
    let guard = operator.acquire("outbox:3").await.unwrap();
    sleep(S(300)).await;
    assert_eq!((instance.share(), board.running(), board.starts()), (15, 15, 16));
    drop(guard);
    sleep(S(6)).await;
    assert_eq!(board.running(), 16);
}

#[tokio::test(start_paused = true)]
async fn a_shard_keeps_its_lock_for_the_grace_period() {
    let (store, board) = (MemoryLock::new(), Board::default());
    let first = board.start(&store, |lock| outbox(lock).grace(S(20)));
    sleep(S(1)).await;
    let (last, second) = (first.owned.borrow()[15].clone(), board.start(&store, outbox));
    last.cancellation_token().cancelled().await;
    sleep(S(19)).await;
    assert!(last.is_held() && (first.share(), second.share()) == (16, 0));
    sleep(S(7)).await;
    assert_eq!((first.share(), second.share()), (8, 8));
    let stopped = Instant::now();
    first.stop.cancel();
    first.task.await.unwrap().unwrap();
    assert_eq!(stopped.elapsed(), S(20));
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_begins_again_after_two_seconds() {
    let (seen, board) = (Seen::default(), Board::default());
    let lock = Locker::builder(MemoryLock::new()).observer(seen.clone()).build().unwrap();
    let work = |shard| {
        drop(board.enter(&shard));
        async { assert!(tasklock::current().is_some() && tasklock::default_locker().is_ok()) }
    };
    tasklock::scope(lock.clone(), lock.shards("outbox", 2).until(sleep(S(9))).run(work)).await.unwrap();
    assert_eq!((board.starts(), seen.count("ShardStarted"), seen.count("ShardEnded")), (10, 10, 10));
}

#[tokio::test(start_paused = true)]
async fn shards_stay_while_the_list_of_instances_fails() {
    let ((log, _gathering), store, board) = (logged(), MemoryLock::new(), Board::default());
    let (instances, operator): ([_; 2], _) = (settled(&store, &board).await, other(&store));
    operator.break_lock("outbox:workers").await.unwrap();
    let writer = operator.acquire("outbox:workers").await.unwrap();
    sleep(S(300)).await;
    assert_eq!((board.running(), board.starts(), log.count("cannot join the list")), (16, 24, 2));
    drop(writer);
    instances[1].stop.cancel();
    sleep(S(11)).await;
    assert_eq!(instances[0].share(), 16);
}

#[tokio::test(start_paused = true)]
async fn the_share_of_an_instance_that_takes_none_is_adopted_until_it_recovers() {
    let (store, board) = (MemoryLock::new(), Board::default());
    let [first, second] = settled(&store, &board).await;
    let third = board.start(&store, outbox);
    sleep(Duration::from_millis(1)).await;
    third.fail(&[Op::TryAcquire], Fault::Refuse);
    sleep(S(80)).await;
    let starts = board.starts();
    sleep(S(300)).await;
    assert_eq!((board.running(), third.share(), board.starts()), (16, 0, starts));
    third.faults.clear();
    sleep(S(90)).await;
    assert_eq!([first, second, third].each_ref().map(Instance::share), [6, 5, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_ends_the_run_at_the_start_or_after_two_minutes() {
    let (store, board) = (MemoryLock::new(), Board::default());
    let ([old], start) = (settled(&store, &board).await, Instant::now());
    let new = board.start(&store, outbox);
    for (instance, seconds) in [(new, 0..1), (old, 120..135)] {
        instance.fail(&[Op::TryAcquire, Op::Inspect], Fault::Fatal);
        assert!(matches!(instance.task.await.unwrap(), Err(LockError::Backend(_))));
        assert!(seconds.contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    }
    assert_eq!(board.running(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_panic_a_drop_and_a_shutdown_leave_no_lock() {
    let store = MemoryLock::new();
    for end in ["panic", "drop", "shutdown"] {
        let lock = other(&store);
        let task = tokio::spawn(outbox(&lock).until(pending::<()>()).run(move |shard| async move {
            sleep(S(1)).await;
            assert!(end != "panic" || shard.index() != 7, "on purpose");
            pending().await
        }));
        sleep(S(2)).await;
        match end {
            "drop" => task.abort(),
            "shutdown" => drop(lock.shutdown().await),
            _ => {}
        }
        let ended = task.await;
        assert_eq!(ended.as_ref().is_err_and(|error| error.is_panic()), end == "panic");
        assert_eq!(matches!(ended, Ok(Ok(()))), end == "shutdown");
        sleep(S(1)).await;
        assert!(other(&store).list("").next().await.unwrap().is_none_or(|page| page.is_empty()), "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_limits_are_refused() {
    let (store, board) = (MemoryLock::new(), Board::default());
    let refusal = async |shards: Shards| shards.until(pending::<()>()).run(async |_| {}).await.unwrap_err().to_string();
    let lock = other(&store);
    for count in [0, 257] {
        assert!(refusal(lock.shards("outbox", count)).await.contains("1 to 256 shards"));
    }
    assert!(refusal(lock.shards("k".repeat(510), 2)).await.contains("bytes long"));
    let without_readers = Locker::new(Script::new(|_| unreachable!())).unwrap();
    assert!(refusal(outbox(&without_readers)).await.contains("use one `leader` for each shard"));

    let _instances: Vec<_> = (0..64).map(|_| board.start(&store, outbox)).collect();
    sleep(S(11)).await;
    let (starts, refused) = (board.starts(), refusal(outbox(&lock)).await);
    sleep(S(11)).await;
    assert!(refused.contains("at most 64 instances") && (board.running(), board.starts()) == (16, starts), "{refused}");
}
