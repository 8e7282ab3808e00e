//! What a holder learns about the cause of a loss.

use std::{assert_matches, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Renew,
    backend::Applied,
    testing::{Fault, Faulty, Op},
};
use tasklock_tests::{faulty, is_lost, local::files, logged, servers::Folder};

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
        let seconds = message.split("was blocked for ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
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

#[tokio::test(start_paused = true)]
async fn a_loss_names_the_error_of_the_last_renewal() {
    let (log, _gathering) = logged();
    let (lock, faults, _) = faulty();
    faults.always(Op::Renew, Fault::Refuse);
    let error = lock.synchronized("job", std::future::pending::<()>()).await.unwrap_err();
    let logged = log.lines().into_iter().rfind(|line| line.contains("lock lost")).unwrap();
    for message in [error.to_string(), format!("{error:?}"), logged] {
        assert!(message.contains("not renewed in time: injected: not sent"), "{message}");
    }
}

/// Returns the error of a call during which the store first refuses this operation, and then stops answering.
async fn error_after_silence(op: Op, call: impl AsyncFnOnce(&Locker) -> LockError) -> LockError {
    // Unlike memory, files acquire several keys in one step.
    let folder = Folder::new();
    let (backend, faults) = Faulty::new(files(folder.path()));
    let lock = Locker::builder(backend).patience(Duration::from_secs(30)).build().unwrap();
    faults.always(op, Fault::Refuse);
    let fall_silent = async {
        tokio::time::sleep(Duration::from_secs(12)).await;
        faults.clear();
        faults.always(op, Fault::Hang);
    };
    tokio::join!(call(&lock), fall_silent).0
}

#[tokio::test(start_paused = true)]
async fn our_own_timeout_does_not_replace_the_error_of_the_store() {
    let body = std::future::pending::<()>();
    let errors = [
        error_after_silence(Op::Renew, async |lock| lock.synchronized("job", body).await.unwrap_err()).await,
        error_after_silence(Op::TryAcquire, async |lock| lock.acquire("job").await.unwrap_err()).await,
        error_after_silence(Op::TryAcquireAll, async |lock| lock.all(["a", "b"]).acquire().await.unwrap_err()).await,
    ];
    assert!(errors.iter().all(|error| error.to_string().contains("injected: not sent")), "{errors:#?}");
    for error in &errors[1..] {
        assert_matches!(error, LockError::Backend(error) if error.applied() == Applied::Unknown);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_is_over_explains_no_later_timeout() {
    let (lock, faults, _) = faulty();
    let ttl = Duration::from_secs(600);
    let guard = lock.key("job").ttl(ttl).acquire().await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    guard.extend(ttl).await.unwrap_err();
    faults.clear();
    guard.extend(ttl).await.unwrap();
    faults.always(Op::Renew, Fault::Hang);
    let error = guard.extend(ttl).await.unwrap_err().to_string();
    assert!(error.contains("did not confirm"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_is_over_explains_no_later_loss() {
    let (lock, faults, _) = faulty();
    let guard = lock.key("job").ttl(Duration::from_secs(3)).acquire().await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    tokio::time::sleep(Duration::from_millis(1100)).await;
    faults.clear();
    tokio::time::sleep(Duration::from_secs(5)).await;
    faults.always(Op::Renew, Fault::Hang);
    guard.lost().await;
    let error = guard.check().unwrap_err().to_string();
    assert!(!error.contains("injected"), "{error}");
}

/// The last renewal before the deadline has only milliseconds.
#[tokio::test(start_paused = true)]
async fn a_loss_does_not_name_the_limit_of_the_last_renewal() {
    let (lock, faults, _) = faulty();
    let guard = lock.key("job").ttl(Duration::from_secs(3)).acquire().await.unwrap();
    faults.always(Op::Renew, Fault::Hang);
    guard.lost().await;
    let error = guard.check().unwrap_err().to_string();
    assert!(error.contains("the store did not confirm the renewal in time"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_error_of_main_shows_what_a_person_needs() {
    let (lock, faults, _) = faulty();
    faults.always(Op::TryAcquire, Fault::Fatal);
    let shown = format!("{:?}", lock.acquire("job").await.unwrap_err());
    assert_eq!(
        shown,
        r#"Backend(BackendError { message: "injected: refused for good", retryable: false, applied: No })"#
    );
}
