//! A task that gets a lock keeps it.

use std::{assert_matches, sync::mpsc, time::Duration};

use tasklock::{
    LockError, Locker, OnDeadlock, Ttl,
    backend::{AsyncLock as _, LeaseId},
    testing::{Fault, Faulty, Op},
};
use tokio::{
    runtime::Builder,
    sync::oneshot,
    task::{JoinSet, spawn},
    time::sleep,
};

use crate::{
    Scene,
    processes::nesting::nest,
    servers::{PATIENCE, Server},
    soon, until_waiting,
};

/// Longer than a provisional grant.
const TOO_LONG: Duration = Duration::from_millis(1_400);
/// The ttl while a worker is blocked. Paused time cannot block a thread, so these scenarios take that long.
const BLOCKED_TTL: Duration = Duration::from_secs(6);
/// After this time, all workers sleep. The one that waits for the timers then runs the task.
const UNTIL_IDLE: Duration = Duration::from_millis(20);

/// Without the prefix of the scene, like the lockers with faults.
async fn locker(scene: &Scene<'_>) -> Locker {
    Locker::new(scene.backend().await).expect("a locker")
}

fn fresh_key() -> String {
    LeaseId::fresh().to_string()
}

/// A body that has waited for its lock blocks its thread.
///
/// # Panics
///
/// If another task gets the lock meanwhile, or the body starts with a short lease.
pub async fn a_task_that_has_waited_may_block(server: &dyn Server) {
    let scene = Scene::on(server);
    let (first, second, third, key) = (locker(&scene).await, locker(&scene).await, locker(&scene).await, fresh_key());
    let held = first.acquire(&key).await.expect("a free lock");
    let ((started, has_started), (end, may_end)) = (oneshot::channel(), mpsc::channel());
    let waiter = second.key(&key);
    let body = spawn(async move {
        let body = async move |lease: tasklock::Lease| {
            let left = lease.remaining();
            sleep(Duration::from_millis(20)).await;
            started.send(left).expect("the test");
            may_end.recv().expect("the test");
        };
        waiter.synchronized_with(body).await
    });
    until_waiting(&first, &key, 1).await;
    held.release().await.expect("a release");
    let left = soon("the body starts", has_started).await.expect("the body");
    // The timers of the runtime may stand still.
    std::thread::sleep(TOO_LONG);
    let beside = third.acquire_if_free(&key).await.expect("an answer");
    end.send(()).expect("the body");
    assert!(beside.is_none(), "two tasks have the lock");
    assert!(left > Duration::from_secs(10), "the body started with {left:?}");
    body.await.expect("no panic").expect("the lock to the end");
}

/// The first round trip after the wait takes longer than the provisional grant.
///
/// # Panics
///
/// If the task loses the lock, or never gets it.
pub async fn a_slow_call_after_the_wait_loses_no_lock(server: &dyn Server) {
    let scene = Scene::on(server);
    for slow in [Fault::DelayReply(TOO_LONG), Fault::DelayRequest(TOO_LONG)] {
        let (backend, faults) = Faulty::new(scene.backend().await);
        let (first, second, key) = (locker(&scene).await, Locker::new(backend).expect("a locker"), fresh_key());
        let (held, waiter) = (first.acquire(&key).await.expect("a free lock"), second.key(&key));
        faults.always(Op::Renew, slow);
        let body = spawn(async move { waiter.synchronized(sleep(TOO_LONG)).await });
        until_waiting(&first, &key, 1).await;
        held.release().await.expect("a release");
        let outcome = soon("the body ends", body).await.expect("no panic");
        assert!(outcome.is_ok(), "{slow:?}: {outcome:?}");
    }
}

/// No confirmation of one client arrives in time, and two other clients keep the lock busy.
///
/// # Panics
///
/// If the slow client never gets the lock.
pub async fn slow_confirmations_starve_no_waiter(server: &dyn Server) {
    let scene = Scene::on(server);
    let ((backend, faults), key) = (Faulty::new(scene.backend().await), fresh_key());
    faults.always(Op::Renew, Fault::DelayRequest(TOO_LONG));
    let (first, mut rivals) = (locker(&scene).await, JoinSet::new());
    let held = first.acquire(&key).await.expect("a free lock");
    for _ in 0..2 {
        let rival = locker(&scene).await.key(&key);
        rivals
            .spawn(async move { while rival.clone().synchronized(sleep(Duration::from_millis(50))).await.is_ok() {} });
    }
    let waiter = Locker::new(backend).expect("a locker").key(&key);
    let slow = spawn(async move { waiter.acquire().await });
    until_waiting(&first, &key, 3).await;
    held.release().await.expect("a release");
    let guard = soon("the slow client gets the lock", slow).await.expect("no panic").expect("the lock");
    assert!(guard.remaining() > Duration::from_secs(10));
}

/// A lock without expiry has none from the first moment, however the task has acquired it.
///
/// # Panics
///
/// If the holder or the store knows of an end.
pub async fn a_lock_without_expiry_has_none_at_once(server: &dyn Server) {
    let scene = Scene::on(server);
    let lock = Locker::builder(scene.backend().await).ttl(Ttl::Never).build().expect("a locker");
    let keys = [(); 4].map(|()| fresh_key());
    let single = [
        lock.acquire(&keys[0]).await.expect("a free lock"),
        lock.acquire_if_free(&keys[1]).await.expect("an answer").expect("a free lock"),
    ];
    let both = lock.all(&keys[2..]).acquire().await.expect("free locks");
    for guard in single.iter().chain(&both) {
        assert_eq!(guard.remaining(), Duration::MAX);
        let holder = lock.inspect(guard.key().name()).await.expect("an answer").holder.expect("a holder");
        assert_eq!(holder.remaining, None);
    }
}

/// A body blocks its worker for longer than the ttl, and another task holds another key.
pub async fn a_blocked_worker_starves_no_renewal(server: &dyn Server) {
    let lock = short_lived(server).await;
    let other = lock.acquire(fresh_key()).await.expect("a free lock");
    let body = async {
        sleep(UNTIL_IDLE).await;
        outlast_the_ttl();
    };
    let blocked = lock.key(fresh_key());
    spawn(async move { blocked.synchronized(body).await }).await.expect("no panic").expect("the lock to the end");
    other.check().expect("the other lock");
}

/// A body blocks directly after the first acquisition of its locker, which has woken tasks that only this worker can run.
pub async fn a_body_may_block_at_once(server: &dyn Server) {
    let blocked = short_lived(server).await.key(fresh_key());
    let task = spawn(async move {
        sleep(UNTIL_IDLE).await;
        blocked.synchronized(async { outlast_the_ttl() }).await
    });
    task.await.expect("no panic").expect("the lock to the end");
}

/// A task blocks its worker as soon as tasklock has notified it of a loss.
pub async fn a_task_may_block_after_a_loss(server: &dyn Server) {
    let (lock, key) = (short_lived(server).await, fresh_key());
    let other = lock.acquire(fresh_key()).await.expect("a free lock");
    let guard = lock.acquire(&key).await.expect("a free lock");
    let (waits, is_waiting) = oneshot::channel();
    let blocked = spawn(async move {
        tokio::join!(guard.lost(), async { waits.send(()).expect("the test") });
        outlast_the_ttl();
    });
    is_waiting.await.expect("the task");
    lock.break_lock(&key).await.expect("an answer");
    blocked.await.expect("no panic");
    other.check().expect("the other lock");
}

/// One task of a crowd blocks its worker as soon as it has its lock. All others get their locks, too.
pub async fn a_woken_task_may_block_its_worker(server: &dyn Server) {
    let (lock, mut tasks) = (short_lived(server).await, JoinSet::new());
    let other = lock.acquire(fresh_key()).await.expect("a free lock");
    for number in 0..50 {
        let wanted = lock.key(fresh_key());
        tasks.spawn(async move {
            let guard = wanted.acquire().await?;
            if number == 10 {
                outlast_the_ttl();
            }
            guard.check()
        });
    }
    let errors: Vec<_> = tasks.join_all().await.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{errors:#?}");
    other.check().expect("the other lock");
}

/// The first body of a crowd blocks its worker until all other bodies have run.
pub async fn a_blocking_body_delays_no_other_key(server: &dyn Server) {
    const TASKS: usize = 32;
    let lock = locker(&Scene::on(server)).await;
    let (done, all_done) = mpsc::channel();
    let all_done = std::sync::Arc::new(std::sync::Mutex::new(Some(all_done)));
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let wanted = lock.key(fresh_key());
        let done = done.clone();
        let all_done = all_done.clone();
        let body = async move {
            let all_done = all_done.lock().unwrap().take();
            match all_done {
                Some(all_done) => (1..TASKS).all(|_| all_done.recv_timeout(PATIENCE / 3).is_ok()),
                None => done.send(()).is_ok(),
            }
        };
        tasks.spawn(async move { wanted.synchronized(body).await.unwrap() });
    }
    assert_eq!(tasks.join_all().await, [true; TASKS], "a task has waited for the blocked worker");
}

async fn short_lived(server: &dyn Server) -> Locker {
    Locker::builder(Scene::on(server).backend().await).ttl(BLOCKED_TTL).build().expect("a locker")
}

/// Blocks the thread. A lease that is not renewed meanwhile expires.
fn outlast_the_ttl() {
    std::thread::sleep(BLOCKED_TTL + Duration::from_millis(200));
}

/// A task drops its guard, and then blocks its worker until another client has the lock.
///
/// # Panics
///
/// If the release waits for that worker.
pub async fn a_dropped_guard_is_released_while_its_task_blocks(server: &dyn Server) {
    let scene = Scene::on(server);
    let (first, key) = (locker(&scene).await, fresh_key());
    let guard = first.key(&key).ttl(Duration::from_secs(3_600)).acquire().await.expect("a free lock");
    let (end, may_end) = mpsc::channel();
    let blocked = spawn(async move {
        drop(guard);
        may_end.recv_timeout(PATIENCE)
    });
    // The other client has its own runtime, like another process. In memory, the release itself wakes a task of that client, and
    // tokio would keep that task for the blocked worker.
    let acquire = || {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async { locker(&scene).await.acquire(&key).await.expect("the lock").release().await })
    };
    std::thread::scope(|scope| scope.spawn(acquire).join()).expect("no panic").expect("a release");
    let _ = end.send(());
    assert!(blocked.await.expect("no panic").is_ok(), "the release has waited for the blocked worker");
}

/// A body reads again after a writer has begun to wait.
///
/// # Panics
///
/// If the second read hangs or fails, or if the writer gets the lock too early.
pub async fn a_reader_inside_a_reader_does_not_wait(server: &dyn Server) {
    let scene = Scene::on(server);
    // A locker also counts its own waiters, before they reach the store and while the store's reply is on its way.
    let (here, there, observer) = (locker(&scene).await, locker(&scene).await, locker(&scene).await);
    for writes in [&here, &there] {
        let key = fresh_key();
        let (reader, writer) = (here.rw(&key).reader(), writes.rw(&key));
        let body = async {
            let writer = spawn(async move { writer.write().await });
            until_waiting(&observer, &key, 1).await;
            assert_eq!(reader.clone().synchronized(async { 7 }).await.expect("the second read"), 7);
            assert!(tasklock::current().is_some_and(|lease| lease.is_held()), "the second read has ended the first");
            (writer, reader.acquire().await.expect("the third read"))
        };
        let (writer, guard) = soon("the reads", reader.clone().synchronized(body)).await.expect("the first read");
        // This guard has outlived the body.
        assert!(guard.is_held());
        assert_eq!(observer.inspect(&key).await.expect("an answer").waiters, Some(1));
        let token = guard.fencing_token();
        guard.release().await.expect("a release");
        assert!(soon("the writer", writer).await.expect("no panic").expect("the lock").fencing_token() > token);
    }
}

/// Tasks of one process read again and again, and some write.
///
/// # Panics
///
/// If a reader's token is not above those of earlier writers, or a writer's token is not above all earlier ones.
pub async fn tokens_of_readers_lie_between_those_of_writers(server: &dyn Server) {
    let scene = Scene::on(server);
    let turns = if server.is_slow() { 50 } else { 200 };
    let (lock, mut tasks) = (locker(&scene).await.rw(fresh_key()), JoinSet::new());
    let seen = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    for _ in 0..4 {
        let (lock, seen) = (lock.clone(), seen.clone());
        tasks.spawn(async move {
            for turn in 0..turns {
                let writes = turn % 20 == 0;
                let guard = if writes { lock.write().await } else { lock.read().await }.expect("the lock");
                seen.lock().expect("no panic").push((writes, guard.fencing_token()));
                guard.release().await.expect("a release");
            }
        });
    }
    tasks.join_all().await;
    let (mut last_writer, mut highest) = (None, None);
    for &(writes, token) in seen.lock().expect("no panic").iter() {
        assert!(Some(token) > if writes { highest } else { last_writer }, "{token} follows {highest:?}");
        highest = highest.max(Some(token));
        last_writer = if writes { Some(token) } else { last_writer };
    }
}

/// Two bodies acquire two locks in opposite order. They have a client each if the store has short-lived values.
pub async fn one_wait_of_a_deadlock_fails(server: &dyn Server) {
    deadlock_in(&Scene::on(server)).await;
}

pub(super) async fn deadlock_in(scene: &Scene<'_>) {
    let client = async || scene.builder_at(&scene.url).await.on_deadlock(OnDeadlock::Fail).build().expect("a locker");
    let has_values = scene.backend().await.extensions().values.is_some_and(|values| values.frees_space());
    let one = client().await;
    assert_eq!(has_values, !["s3", "rabbitmq", "redis-quorum"].contains(&one.capabilities().backend));
    let two = if has_values { client().await } else { one.clone() };
    let outcomes = soon("the deadlock ends", async { tokio::join!(nest(&one, "a", "b"), nest(&two, "b", "a")) }).await;
    let is_deadlock = |error: &LockError| matches!(error, LockError::Deadlock { cycle, .. } if cycle.len() == 2);
    assert_matches!(&outcomes, (Ok(()), Err(error)) | (Err(error), Ok(())) if is_deadlock(error));
}
