//! The metrics of the feature `metrics`, as Prometheus reads them.

use std::{
    future::pending,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use metrics_exporter_prometheus::PrometheusBuilder;
use tasklock::{Locker, LockerBuilder, MemoryLock, Renew};
use tokio::sync::Barrier;

use super::{ENDLESS, service::Service};

const ACQUIRING: &str = r#"tasklock_acquire_active{backend="memory"}"#;
const LEASES: &str = r#"tasklock_lease_active{backend="memory"}"#;

pub(crate) fn value(text: &str, series: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

pub(crate) fn until(service: &Service, is_so: impl Fn(&str) -> bool) -> String {
    let asked = Instant::now();
    loop {
        let text = service.get("/metrics").body;
        if is_so(&text) {
            return text;
        }
        assert!(asked.elapsed() < Duration::from_secs(60), "{text}");
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn counters_and_gauges_start_at_zero() {
    let text = Service::start().get("/metrics").body;
    for series in [
        ACQUIRING,
        LEASES,
        r#"tasklock_deadlocks_total{backend="memory"}"#,
        r#"tasklock_lease_losses_total{backend="memory",reason="expired"}"#,
        r#"tasklock_store_errors_total{backend="memory",operation="renewal"}"#,
    ] {
        assert_eq!(value(&text, series), Some(0.0), "{series} in {text}");
    }
}

#[test]
fn the_gauges_are_zero_after_a_storm_of_cancellations() {
    const CANCELLED: &str = r#"tasklock_acquire_duration_seconds_count{backend="memory",error_type="cancelled"}"#;
    let service = Service::start();
    let holder = service.open("POST", ENDLESS);
    until(&service, |text| value(text, LEASES) == Some(1.0));
    assert_eq!(service.post("/teamspaces/acme/publish").status, 409);
    let storm = || {
        let requests: Vec<_> = (0..40).map(|_| service.open("POST", ENDLESS)).collect();
        service.get("/ready");
        drop(requests);
    };
    // A waiter may time out before its client disconnects.
    until(&service, |text| {
        storm();
        value(text, CANCELLED) >= Some(100.0)
    });
    // From here on, cancellations also meet grants and hand-offs.
    drop(holder);
    thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(storm))));
    let text = until(&service, |text| value(text, ACQUIRING) == Some(0.0) && value(text, LEASES) == Some(0.0));
    let refused = r#"tasklock_acquire_duration_seconds_count{backend="memory",error_type="held"}"#;
    assert_eq!(value(&text, refused), Some(1.0), "{text}");
    assert!(
        value(&text, r#"tasklock_hold_duration_seconds_bucket{backend="memory",le="+Inf"}"#) >= Some(1.0),
        "{text}"
    );
    assert!(!text.contains("acme"), "a key is an attribute: {text}");
}

/// Runs `test` with a recorder that is installed after the locker was built. `test` gets a function that reads a series.
#[allow(clippy::future_not_send)] // the recorder belongs to this thread
async fn recorded(builder: LockerBuilder, test: impl AsyncFnOnce(Locker, &dyn Fn(&str) -> f64)) {
    let lock = builder.build().expect("a locker");
    let recorder = PrometheusBuilder::new().with_recommended_naming(true).build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let read = |series: &str| {
        let (text, series) =
            (recorder.handle().render(), series.replace('{', r#"{backend="memory","#).replace(",}", "}"));
        value(&text, &series).unwrap_or_else(|| panic!("no {series} in {text}"))
    };
    test(lock, &read).await;
}

#[tokio::test]
async fn losses_are_counted_with_their_reason_and_keys_in_groups() {
    let builder =
        Locker::builder(MemoryLock::new()).metric_groups(|key| key.name().starts_with("doc:").then_some("doc"));
    recorded(builder, async |lock, read| {
        let guards = lock.all(["doc:1", "doc:2", "user:1"]).acquire().await.expect("the locks");
        assert_eq!(read(r#"tasklock_lease_active{group="doc"}"#), 2.0);
        assert_eq!(read(r#"tasklock_lease_active{group="other"}"#), 1.0);
        assert_eq!(read(r#"tasklock_acquire_duration_seconds_count{group="doc"}"#), 1.0);
        guards.release().await.expect("a release");
        let short = lock.key("doc:1").ttl(Duration::from_millis(50)).renew(Renew::Off);
        short.acquire().await.expect("the lock").lost().await;
        assert_eq!(read(r#"tasklock_lease_losses_total{reason="expired"}"#), 1.0);
        assert_eq!(read(r#"tasklock_hold_duration_seconds_count{group="doc",error_type="lost"}"#), 1.0);
        assert_eq!(read(r#"tasklock_lease_active{group="doc"}"#), 0.0);
    })
    .await;
}

#[tokio::test]
async fn a_deadlock_is_counted_once() {
    recorded(Locker::builder(MemoryLock::new()), async |lock, read| {
        let both = Barrier::new(2);
        let nest = async |holds, wants| {
            let body = async {
                both.wait().await;
                lock.acquire(wants).await.map(drop)
            };
            lock.synchronized(holds, body).await
        };
        _ = tokio::join!(nest("a", "b"), nest("b", "a"));
        assert_eq!(read("tasklock_deadlocks_total{}"), 1.0);
        assert_eq!(read(r#"tasklock_acquire_duration_seconds_count{error_type="deadlock"}"#), 1.0);
    })
    .await;
}

#[tokio::test]
async fn a_job_counts_its_calls_and_has_the_time_when_it_was_done() {
    recorded(Locker::builder(MemoryLock::new()), async |lock, read| {
        let before = SystemTime::now();
        for _ in 0..3 {
            _ = lock.once("report", UNIX_EPOCH).run(async {}).await.expect("a store");
        }
        let calls = |outcome| read(&format!(r#"tasklock_job_calls_total{{name="report",outcome="{outcome}"}}"#));
        assert_eq!(["ran", "done", "running", "failed"].map(calls), [1.0, 2.0, 0.0, 0.0]);
        let done = UNIX_EPOCH + Duration::from_secs_f64(read(r#"tasklock_job_last_done_seconds{name="report"}"#));
        assert!((before..=SystemTime::now()).contains(&done), "{done:?}");
    })
    .await;
}

#[tokio::test]
async fn a_failed_tick_of_at_most_once_leaves_the_time_of_the_last_success() {
    recorded(Locker::builder(MemoryLock::new()), async |lock, read| {
        let last_done = || read(r#"tasklock_job_last_done_seconds{name="mail"}"#);
        let mail = |second| lock.once("mail", UNIX_EPOCH + Duration::from_secs(second)).at_most_once();
        _ = mail(1).run(async {}).await.expect("a store");
        let succeeded = last_done();
        mail(2).run_result(async { Err::<(), _>(tasklock::LockError::NoLocker) }).await.expect_err("a failed job");
        assert_eq!(mail(2).run(async {}).await.expect("a store"), tasklock::locks::Once::Done);
        assert!(succeeded > 0.0 && last_done() == succeeded);
    })
    .await;
}

#[tokio::test]
async fn a_tick_that_waits_for_an_earlier_one_is_counted() {
    recorded(Locker::builder(MemoryLock::new()), async |lock, read| {
        let overdue = || read(r#"tasklock_job_overdue_total{name="report"}"#);
        let (earlier, later) =
            (lock.once("report", UNIX_EPOCH), lock.once("report", SystemTime::now() - Duration::from_secs(1)));
        let hangs = async {
            assert_eq!(overdue(), 0.0);
            let waiting = tokio::spawn(async move { later.run(async {}).await });
            let start = Instant::now();
            while overdue() == 0.0 {
                assert!(start.elapsed() < Duration::from_secs(60), "the tick is not overdue");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            waiting.abort();
        };
        _ = earlier.run(hangs).await.expect("a store");
    })
    .await;
}

#[tokio::test]
async fn shards_and_their_failures_are_counted() {
    const OWNED: &str = r#"tasklock_shards_owned{name="outbox"}"#;
    const FAILURES: &str = r#"tasklock_shards_failures_total{name="outbox"}"#;
    recorded(Locker::builder(MemoryLock::new()), async |lock, read| {
        let shards = lock.shards("outbox", 2);
        let mut owned = shards.watch();
        let counted = async {
            owned.wait_for(|owned| owned.len() == 2).await.expect("both shards");
            // The shards keep their owner while their work pauses.
            let start = Instant::now();
            while read(FAILURES) < 2.0 || read(OWNED) != 2.0 {
                assert!(start.elapsed() < Duration::from_secs(60), "not both shards have failed");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        shards.until(counted).run_result(async |_| Err("no database")).await.expect("a run");
        assert_eq!(read(OWNED), 0.0);
    })
    .await;
}

#[tokio::test]
async fn the_status_of_a_leader_follows_its_term() {
    const STATUS: &str = r#"tasklock_leader_status{name="billing"}"#;
    recorded(Locker::builder(MemoryLock::new()), async |lock, read| {
        let (before, leader) = (lock.acquire("billing").await.expect("the lock"), lock.leader("billing"));
        let mut status = leader.watch();
        let observe = async {
            status.changed().await.expect("a campaign");
            assert_eq!(read(STATUS), 0.0);
            drop(before);
            status.wait_for(|status| status.is_leader()).await.expect("a term");
            assert_eq!(read(STATUS), 1.0);
        };
        leader.until(observe).run(|_| pending()).await.expect("an orderly end");
        assert_eq!(read(STATUS), 0.0);
    })
    .await;
}
