//! What a holder learns after it has blocked its thread.

use std::time::Duration;

use tasklock::{Locker, LossReason, MemoryLock, Renew};
use tasklock_tests::{is_lost, logged};

/// Blocks the only thread for longer than the ttl. The watchdog sees that from the first renewal that is overdue.
#[tokio::test]
async fn a_loss_says_that_the_runtime_stood_still() {
    const TTL: Duration = Duration::from_secs(3);
    let (log, _gathering) = logged();
    let lock = Locker::builder(MemoryLock::new()).ttl(TTL).build().unwrap();
    let other = lock.acquire("other").await.unwrap();
    let outcome = lock.synchronized("job", async { std::thread::sleep(TTL * 3 / 2) }).await;
    assert!(is_lost(&outcome, LossReason::Expired), "{outcome:?}");
    other.lost().await;
    let logged = log.lines().into_iter().rfind(|line| line.contains("lock lost")).unwrap();
    for message in [outcome.unwrap_err().to_string(), other.check().unwrap_err().to_string(), logged] {
        let seconds = message.split("stood still for ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
        assert!(message.contains("spawn_blocking") && seconds > Some(TTL.as_secs_f64() / 2.0), "{message}");
    }
}

#[tokio::test]
async fn a_lease_without_renewals_blames_no_blocked_thread() {
    let (lock, ttl) = (Locker::new(MemoryLock::new()).unwrap(), Duration::from_millis(100));
    let body = async { std::thread::sleep(ttl * 3) };
    let error = lock.key("job").ttl(ttl).renew(Renew::Off).synchronized(body).await.unwrap_err();
    assert!(error.to_string().ends_with("renewal is off, or the process was paused"), "{error}");
}
