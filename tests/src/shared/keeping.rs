//! A holder keeps its lock while its process is overloaded, its store is slow, or its connections are dead.

use std::{
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{Guard, Locker, LockerBuilder, Observed, Observer};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    Scene,
    servers::{Fate, Proxy, Remote, Server, Side},
    soon,
};

/// Its first renewal has a time limit of 1.5 s.
pub const TTL: Duration = Duration::from_secs(9);
/// Longer than that time limit.
pub const DELAY: Duration = Duration::from_secs(2);

/// A spike saturates the processors that the server needs, too, so a renewal may take seconds. No other test runs meanwhile.
const PEAK_TTL: Duration = Duration::from_secs(15);

/// Counts the renewals that succeed.
#[derive(Clone, Debug, Default)]
pub struct Renewals(watch::Sender<usize>);

impl Observer for Renewals {
    fn observe(&self, event: &Observed<'_>) {
        if let Observed::Renewed { error: None, .. } = event {
            self.0.send_modify(|count| *count += 1);
        }
    }
}

impl Renewals {
    /// Waits for this many further renewals.
    ///
    /// # Panics
    ///
    /// If the lock is lost first.
    pub async fn keep(&self, guard: &Guard, count: usize) {
        let (mut renewals, goal) = (self.0.subscribe(), *self.0.borrow() + count);
        tokio::select! {
            reason = guard.lost() => panic!("the lock is lost: {reason}"),
            _ = soon("the renewals", renewals.wait_for(|count| *count >= goal)) => {}
        }
    }
}

/// See [`outlast_a_peak`].
pub async fn a_peak_costs_no_held_lock(server: &dyn Server) {
    // With the default time limits.
    outlast_a_peak(Locker::builder(server.backend(&server.plain_url()).await)).await;
}

/// See [`outlast_a_bad_network`].
pub async fn a_holder_outlasts_a_bad_network(server: &dyn Remote) {
    let scene = Scene::on(server);
    outlast_a_bad_network(server.port(), async |port| scene.builder_at(&server.url_at(port)).await).await;
}

/// 2,000 tasks lock free keys for longer than the ttl of 20 held locks.
///
/// # Panics
///
/// If a holder loses its lock, a free key looks held, or no task gets a lock.
pub async fn outlast_a_peak(builder: LockerBuilder) {
    let lock = builder.ttl(PEAK_TTL).build().expect("a locker");
    let held = lock.all((0..20).map(|number| format!("held:{number}"))).acquire().await.expect("free locks");
    let (end, mut tasks) = (Instant::now() + PEAK_TTL + Duration::from_secs(1), JoinSet::new());
    for task in 0..2_000 {
        let lock = lock.clone();
        tasks.spawn(async move {
            let (mut turns, mut refusals) = (0, 0);
            while Instant::now() < end {
                // After a refusal, the old key may still have the lease of an attempt that was too late.
                match lock.key(format!("free:{task}:{refusals}")).wait(Duration::from_secs(1)).acquire().await {
                    Ok(guard) => {
                        turns += 1;
                        refusals += usize::from(guard.release().await.is_err());
                    }
                    Err(error) => {
                        assert!(error.is_retryable() && !error.is_contended(), "{error}");
                        refusals += 1;
                        sleep(Duration::from_millis(100)).await;
                    }
                }
            }
            turns
        });
    }
    let turns: usize = tasks.join_all().await.into_iter().sum();
    held.check().expect("all locks are held");
    assert!(turns > 0, "no task has had a lock");
}

/// The network forgets all connections, and later delays each reply by [`DELAY`]. `connect` gets the port of that network.
///
/// # Panics
///
/// If the holder loses its lock.
pub async fn outlast_a_bad_network(server: u16, connect: impl AsyncFnOnce(u16) -> LockerBuilder) {
    let (is_slow, renewals) = (Arc::new(AtomicBool::new(false)), Renewals::default());
    let network = is_slow.clone();
    let fate = move |_: &[u8]| ready(if network.load(SeqCst) { Fate::Delay(DELAY) } else { Fate::Pass });
    let proxy = Proxy::deciding(server, Side::Server, fate).await;
    let lock = connect(proxy.port()).await.ttl(TTL).add_observer(renewals.clone()).build().expect("a locker");
    let guard = lock.acquire("held").await.expect("a free lock");
    proxy.freeze();
    renewals.keep(&guard, 1).await;
    is_slow.store(true, SeqCst);
    renewals.keep(&guard, 3).await;
}
