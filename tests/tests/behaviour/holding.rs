//! What a holder learns after it has blocked its thread.

use std::time::Duration;

use tasklock::{Locker, LossReason, MemoryLock, Renew};
use tasklock_tests::{is_lost, logged};

/// Blocks the only thread for longer than the ttl. On a busy machine, the watchdog may need a longer ttl to see that.
#[tokio::test]
async fn a_loss_says_that_the_runtime_stood_still() {
    let (log, _gathering) = logged();
    let mut messages = Vec::new();
    for ttl in [600, 3_000, 15_000].map(Duration::from_millis) {
        let lock = Locker::builder(MemoryLock::new()).ttl(ttl).build().unwrap();
        let beside = lock.acquire("beside").await.unwrap();
        let outcome = lock.synchronized("job", async { std::thread::sleep(ttl * 3 / 2) }).await;
        assert!(is_lost(&outcome, LossReason::Expired), "{outcome:?}");
        beside.lost().await;
        messages = vec![outcome.unwrap_err().to_string(), beside.check().unwrap_err().to_string()];
        messages.extend(log.lines().into_iter().rfind(|line| line.contains("lock lost")));
        let seconds = |message: &String| message.split("stood still for ").nth(1)?.split(' ').next()?.parse().ok();
        let fits = |message: &String| {
            message.contains("spawn_blocking")
                && seconds(message).is_some_and(|seconds: f64| seconds > ttl.as_secs_f64() / 2.0)
        };
        if messages.len() == 3 && messages.iter().all(fits) {
            return;
        }
    }
    panic!("{messages:#?}");
}

#[tokio::test]
async fn a_lease_without_renewals_blames_no_blocked_thread() {
    let (lock, ttl) = (Locker::new(MemoryLock::new()).unwrap(), Duration::from_millis(100));
    let body = async { std::thread::sleep(ttl * 3) };
    let error = lock.key("job").ttl(ttl).renew(Renew::Off).synchronized(body).await.unwrap_err();
    assert!(error.to_string().ends_with("renewal is off, or the process was paused"), "{error}");
}
