//! Faults of the server and of the network, and futures that are dropped meanwhile.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{
    Guard, LockError, Locker,
    backend::LeaseId,
    testing::{AnyLock, Fault, Faulty, Op},
};
use tokio::time::sleep;

use super::LONG;
use crate::{
    Scene,
    cancellation::{FAULTS, Lockers, Sweep, drop_everywhere},
    eventually,
    servers::{Durable, Fate, Proxy, Remote, Server, Side},
    soon, until_waiting,
};

/// An acquisition is dropped at each await, while its attempts fail, are late or are repeated.
pub async fn dropped_acquisitions_leave_nothing(server: &dyn Server) {
    drop_with_faults(server, Op::TryAcquire).await;
    server.assert_clean().await;
}

/// An acquisition is dropped at each await, while its releases fail, are late or are repeated.
pub async fn failed_withdrawals_leave_nothing(server: &dyn Server) {
    drop_with_faults(server, Op::Release).await;
    server.assert_clean().await;
}

/// All acquisitions share one client. So anything that a dropped acquisition leaves there would disturb the next one.
async fn drop_with_faults(server: &dyn Server, on: Op) {
    let scene = Scene::on(server);
    let locker = |backend| Locker::builder(backend).ttl(LONG).build().unwrap();
    let (backend, faults) = Faulty::new(scene.backend().await);
    let (lock, other, key) = (locker(AnyLock::new(backend)), locker(scene.backend().await), LeaseId::fresh());
    let make = async || {
        faults.clear();
        Lockers::new((lock.clone(), faults.clone()), other.clone()).with_key(key)
    };
    let is_empty = async |lockers: &Lockers, fault| {
        lockers.settled(fault).await;
        let is_unused = async || {
            let state = other.inspect(&lockers.key).await;
            state.is_ok_and(|state| state.is_free() && state.waiters.unwrap_or(0) == 0)
        };
        eventually(&format!("no lease or waiter is left after {fault:?}"), is_unused).await;
        true
    };
    let twice = Some(server.twice());
    let faults = FAULTS.map(|fault| if fault == Some(Fault::Duplicate) { twice } else { fault });
    drop_everywhere(make, is_empty, Sweep { on, faults, stride: if server.is_slow() { 4 } else { 1 } }).await;
}

/// The server is killed. A lease with a long ttl survives, with its waiter. The holder of a short lease notices its loss.
pub async fn a_restart_keeps_leases_and_tokens(server: &dyn Durable) {
    let scene = Scene::on(server);
    let (here, there) = (scene.locker().await, scene.locker().await);
    let long = acquire(&here, "long").await;
    let waiter = tokio::spawn({
        let there = there.clone();
        async move { acquire(&there, "long").await }
    });
    until_waiting(&here, "long", 1).await;
    let short = here.key("short").ttl(Duration::from_secs(2)).acquire().await.unwrap();

    server.kill();
    soon("the holder notices its loss", short.lost()).await;
    server.restart().await;

    let next = soon("the expired lease passes on", acquire(&there, "short")).await;
    assert!(next.fencing_token() > short.fencing_token());
    soon("a renewal", repeated(async || long.extend(LONG).await)).await;
    assert!(long.is_held() && !waiter.is_finished(), "the restart has ended a lease");
    let token = long.fencing_token();
    release(long).await;
    assert!(soon("the waiter gets the lock", waiter).await.unwrap().fencing_token() > token);
}

/// The network loses one reply of each acquisition, renewal and release, and then closes the connection.
pub async fn lost_replies_leave_no_lease_behind(server: &dyn Remote) {
    let (scene, losses) = (Scene::on(server), Arc::new(Losses::default()));
    let network = Arc::clone(&losses);
    let proxy = Proxy::deciding(server.port(), Side::Server, move |_| Arc::clone(&network).fate()).await;
    let (lossy, direct) = (scene.locker_at(&server.url_at(proxy.port())).await, scene.locker().await);
    // In a store of records, a new key needs a read, a create and a replace.
    for reply in 1..=3 {
        let key = format!("reply-{reply}");
        losses.lose(reply);
        let guard = soon("an acquisition", acquire(&lossy, &key)).await;
        let token = guard.fencing_token();
        let state = direct.inspect(&*key).await.unwrap();
        assert_eq!(state.holders().map(|holder| holder.token).collect::<Vec<_>>(), [Some(token)], "{state:?}");

        losses.lose(1);
        soon("a renewal", repeated(async || guard.extend(LONG).await)).await;
        assert!(guard.is_held());

        losses.lose(1);
        release(guard).await;
        let next = soon("the lock is free before its ttl", acquire(&direct, &key)).await;
        assert!(next.fencing_token() > token);
        next.release().await.unwrap();
    }
    assert!(losses.lost.load(SeqCst) >= 6, "only {} replies were lost", losses.lost.load(SeqCst));
}

/// A network that knows no protocol, so it also works with TLS. It takes each piece of data from the server for a reply.
#[derive(Default)]
struct Losses {
    /// The number of the reply to lose, counted from now. 0: none.
    countdown: AtomicUsize,
    lost: AtomicUsize,
}

impl Losses {
    fn lose(&self, reply: usize) {
        self.countdown.store(reply, SeqCst);
    }

    async fn fate(self: Arc<Self>) -> Fate {
        if self.countdown.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) != Ok(1) {
            return Fate::Pass;
        }
        self.lost.fetch_add(1, SeqCst);
        // HTTP/2 may send data before the reply. The server gets time to apply the request.
        sleep(Duration::from_millis(50)).await;
        Fate::Close
    }
}

async fn acquire(lock: &Locker, key: &str) -> Guard {
    loop {
        match lock.key(key).ttl(LONG).acquire().await {
            Ok(guard) => return guard,
            Err(error) => pause_after(&error).await,
        }
    }
}

async fn repeated<T>(call: impl AsyncFn() -> Result<T, LockError>) {
    while let Err(error) = call().await {
        pause_after(&error).await;
    }
}

/// tasklock repeats a failed release in the background.
async fn release(guard: Guard) {
    if let Err(error) = soon("a release", guard.release()).await {
        pause_after(&error).await;
    }
}

async fn pause_after(error: &LockError) {
    assert!(error.is_retryable(), "{error}");
    sleep(Duration::from_millis(50)).await;
}

/// The store becomes unreachable while a task waits for a held lock.
pub async fn a_wait_that_ends_during_an_outage_is_no_timeout(server: &impl Remote) {
    let scene = Scene::on(server);
    let key = LeaseId::fresh().to_string();
    let _held = Locker::new(scene.backend().await).unwrap().acquire(&key).await.unwrap();
    let proxy = Proxy::to(server.port()).await;
    let seen = crate::Seen::default();
    let backend = scene.at(server.url_at(proxy.port())).backend().await;
    let lock = Locker::builder(backend).add_observer(seen.clone()).build().unwrap();
    let wanted = lock.key(&key).wait(Duration::from_secs(8));
    let outage = async {
        eventually("the task waits", async || seen.count("waiting") > 0).await;
        sleep(Duration::from_secs(2)).await;
        proxy.cut();
        drop(proxy);
    };
    let (outcome, ()) = tokio::join!(wanted.acquire(), outage);
    assert_matches!(&outcome, Err(error @ LockError::Backend(_)) if !error.is_overloaded());
}
