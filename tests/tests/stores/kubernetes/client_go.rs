//! One Lease for tasklock and for the leader election of client-go, in a real kube-scheduler.

use std::time::Duration;

use tasklock::{Guard, Locker};
use tasklock_tests::{
    eventually,
    servers::{
        Server as _,
        kubernetes::{ADMIN, Kubernetes},
    },
    soon,
};
use tokio::task::JoinHandle;

const NAME: &str = "shared-leader";
const TTL: Duration = Duration::from_secs(3);

fn wait(lock: &Locker) -> JoinHandle<Guard> {
    let lock = lock.key(NAME).ttl(TTL).wait(tasklock::Wait::Forever);
    tokio::spawn(async move { lock.acquire().await.unwrap() })
}

/// The record of the dead holder stays in the Lease while the scheduler leads, and must not count afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduler_replaces_a_dead_holder_and_releases() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let url = format!("{}&exact_names={NAME}&clock_margin=1h", server.url_for(&namespace, ADMIN));
    let lock = tasklock::connect(&url).await.unwrap();
    let holder = async || server.lease(&namespace, NAME).await.unwrap()["spec"]["holderIdentity"].take();

    let scene = tasklock_tests::Scene::on(server).at(&url);
    let mut dead = scene.worker("2s").await;
    let token = dead.take(NAME).await;
    let ours = holder().await;
    dead.kill().await;
    let scheduler = server.scheduler(&namespace, NAME, Duration::from_secs(600));
    eventually("the scheduler leads", async || holder().await != ours).await;

    let error = lock.key(NAME).acquire_if_free().await.map(drop).unwrap_err().to_string();
    assert!(error.contains("belongs to the key"), "{error}");
    let lock = scene.locker().await;
    let waiter = wait(&lock);
    eventually("tasklock waits", async || lock.inspect(NAME).await.unwrap().waiters == Some(1)).await;
    let theirs = holder().await;
    scheduler.stop();
    // client-go tries only once to release, and may conflict with its own last renewal.
    if holder().await == theirs {
        assert!(lock.break_lock(NAME).await.unwrap());
    }
    assert!(soon("tasklock leads", waiter).await.unwrap().fencing_token().get() > token);
}

#[cfg(feature = "stress")]
mod long {
    use std::time::Instant;

    use serde_json::Value;

    use super::*;

    /// The duration of the scheduler's lease. A scheduler exits if it cannot renew for that long, as on a busy machine.
    const THEIRS: Duration = Duration::from_secs(15);

    /// The stages share one test, because a scheduler takes seconds to start.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tasklock_and_a_scheduler_lead_in_turn() {
        let server = Kubernetes::shared().await;
        let namespace = server.namespace().await;
        let url = format!("{}&exact_names={NAME}&clock_margin=0s", server.url_for(&namespace, ADMIN));
        let lock = tasklock::connect(&url).await.unwrap();
        let spec = async || server.lease(&namespace, NAME).await.unwrap()["spec"].take();
        let is_theirs = |spec: &Value| spec["leaseDurationSeconds"] == THEIRS.as_secs() && spec["holderIdentity"] != "";

        // The scheduler follows for longer than our Lease's duration. A lease that a busy machine loses would let it lead.
        let first = soon("an acquisition", wait(&lock)).await.unwrap();
        let ours = spec().await["holderIdentity"].take();
        let scheduler = server.scheduler(&namespace, NAME, THEIRS);
        eventually("the scheduler competes", async || scheduler.log().to_lowercase().contains("attempting to acquire"))
            .await;
        let since = Instant::now();
        while since.elapsed() < TTL + Duration::from_secs(2) {
            let holder = spec().await["holderIdentity"].take();
            assert!(holder == ours || !first.is_held(), "{holder} leads beside tasklock");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // It takes over after our release. Our waiter follows for longer than its lease, and does not disturb it.
        let token = first.fencing_token();
        let _ = first.release().await;
        eventually("the scheduler leads", async || is_theirs(&spec().await)).await;
        let theirs = spec().await;
        let holder = lock.inspect(NAME).await.unwrap().holder.unwrap();
        assert_eq!(holder.owner.name(), theirs["holderIdentity"]);
        let waiter = wait(&lock);
        eventually("tasklock waits", async || lock.inspect(NAME).await.unwrap().waiters == Some(1)).await;
        let since = Instant::now();
        eventually("the scheduler's lease would have expired", async || {
            since.elapsed() > THEIRS + Duration::from_secs(1)
        })
        .await;
        let renewed = spec().await;
        assert!(!waiter.is_finished() && renewed["renewTime"] != theirs["renewTime"], "{}", scheduler.log());
        for field in ["holderIdentity", "acquireTime", "leaseTransitions"] {
            assert_eq!(renewed[field], theirs[field]);
        }

        // The waiter replaces the killed scheduler, but not before its lease is over.
        let before_renewal = Instant::now();
        let last = spec().await;
        eventually("a renewal", async || spec().await["renewTime"] != last["renewTime"]).await;
        scheduler.kill();
        let second = soon("tasklock leads", waiter).await.unwrap();
        assert!(before_renewal.elapsed() >= THEIRS && second.fencing_token() > token);
        second.release().await.unwrap();
    }
}
