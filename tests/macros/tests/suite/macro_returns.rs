//! What a `#[synchronized]` function returns if it gets the lock, and if it does not.

#![allow(clippy::unwrap_used, clippy::future_not_send)]

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::{assert_matches, cell::Cell};

use tasklock::{LockError, Locker, MemoryLock, synchronized};
use tokio::runtime::Builder;

use crate::child::in_own_process;

fn locker() -> Locker {
    Locker::new(MemoryLock::new()).unwrap()
}

/// Runs the call while the lock is held.
async fn while_held<T>(key: &str, call: impl Future<Output = T>) -> T {
    let locker = locker();
    let guard = locker.acquire(key).await.unwrap();
    let answer = tasklock::scope(locker, call).await;
    guard.release().await.unwrap();
    answer
}

async fn while_free<T>(call: impl Future<Output = T>) -> T {
    tasklock::scope(locker(), call).await
}

#[derive(Debug)]
struct AppError(String);

impl From<LockError> for AppError {
    fn from(error: LockError) -> Self {
        Self(error.to_string())
    }
}

type AppResult<T> = Result<T, AppError>;

mod disguised {
    pub(super) type Answer = super::AppResult<u8>;
}

#[tokio::test]
async fn no_arrow_becomes_a_result() {
    #[synchronized("job", try_only)]
    async fn plain(job: u8, log: &Mutex<Vec<u8>>) {
        if job == 0 {
            return;
        }
        log.lock().unwrap().push(job);
    }
    #[synchronized("job")]
    async fn empty(job: u8) {}
    #[synchronized("job")]
    async fn statement(job: u8) {
        tokio::task::yield_now().await;
    }

    let log = Mutex::new(vec![]);
    let done: Result<(), LockError> = while_free(plain(1, &log)).await;
    done.unwrap();
    while_free(plain(0, &log)).await.unwrap();
    let refused: Result<(), LockError> = while_held("job=2", plain(2, &log)).await;
    assert_matches!(refused, Err(LockError::Held { .. }));
    assert_eq!(*log.lock().unwrap(), [1]);
    while_free(empty(1)).await.unwrap();
    while_free(statement(1)).await.unwrap();
    assert_matches!(empty(1).await, Err(LockError::NoLocker));
}

#[tokio::test]
async fn aliased_results() {
    #[synchronized("job", try_only)]
    async fn aliased(job: u8) -> AppResult<u8> {
        if job == 9 {
            return Err(AppError("nine".into()));
        }
        Ok(job)
    }
    #[synchronized("job", try_only)]
    async fn disguised(job: u8) -> disguised::Answer {
        Ok(job)
    }
    #[synchronized("job", try_only)]
    async fn boxed(job: u8) -> Result<u8, Box<dyn std::error::Error + Send + Sync>> {
        Ok(job)
    }
    assert_eq!(while_free(aliased(1)).await.unwrap(), 1);
    assert_eq!(while_free(aliased(9)).await.unwrap_err().0, "nine");
    assert!(while_held("job=1", aliased(1)).await.unwrap_err().0.contains("held"));
    assert_eq!(while_free(disguised(1)).await.unwrap(), 1);
    assert!(while_held("job=1", disguised(1)).await.is_err());
    let error = while_held("job=1", boxed(1)).await.unwrap_err();
    assert!(error.downcast::<LockError>().unwrap().is_contended());
}

#[tokio::test]
async fn on_error_returns_the_result() {
    fn nothing(_: LockError) -> Option<u8> {
        None
    }
    #[synchronized("job", try_only, on_error = nothing)]
    async fn path(job: u8) -> Option<u8> {
        Some(job)
    }
    #[synchronized("job", try_only, on_error = |error| format!("refused: {}", error.is_contended()))]
    async fn closure(job: u8) -> String {
        format!("ran {job}")
    }
    #[synchronized("job", try_only, on_error = |_| fallback)]
    async fn from_an_argument(job: u8, fallback: u8) -> u8 {
        job
    }
    #[synchronized("job", try_only, on_error = |_| Ok(0))]
    async fn overrides(job: u8) -> Result<u8, LockError> {
        Ok(job)
    }
    assert_eq!(while_free(path(1)).await, Some(1));
    assert_eq!(while_held("job=1", path(1)).await, None);
    assert_eq!(while_free(closure(1)).await, "ran 1");
    assert_eq!(while_held("job=1", closure(1)).await, "refused: true");
    assert_eq!(while_free(from_an_argument(1, 7)).await, 1);
    assert_eq!(while_held("job=1", from_an_argument(1, 7)).await, 7);
    assert_eq!(while_held("job=1", overrides(1)).await.unwrap(), 0);
}

#[tokio::test]
async fn on_error_without_an_arrow_stays_silent() {
    #[synchronized("job", try_only, on_error = |error| log.lock().unwrap().push(error.to_string()))]
    async fn f(job: u8, log: &Mutex<Vec<String>>) {
        log.lock().unwrap().push(format!("ran {job}"));
    }
    #[synchronized("job", try_only, on_error = drop)]
    async fn dropped(job: u8, ran: Arc<Mutex<bool>>) -> () {
        *ran.lock().unwrap() = true;
    }
    let log = Mutex::new(vec![]);
    let done: () = while_free(f(1, &log)).await;
    let refused: () = while_held("job=1", f(1, &log)).await;
    assert_eq!((done, refused), ((), ()));
    let log = log.into_inner().unwrap();
    assert_eq!(log[0], "ran 1");
    assert!(log[1].contains("held"), "{log:?}");

    let ran = Arc::new(Mutex::new(false));
    while_held("job=1", dropped(1, ran.clone())).await;
    assert!(!*ran.lock().unwrap());
    while_free(dropped(1, ran.clone())).await;
    assert!(*ran.lock().unwrap());
}

#[tokio::test]
async fn panicking_is_explicit() {
    #[synchronized("job", try_only, on_error = panic)]
    async fn f(job: u8) -> u8 {
        job
    }
    #[synchronized("job", try_only, on_error = panic)]
    async fn silent(job: u8) {}
    assert_eq!(while_free(f(1)).await, 1);
    while_free(silent(1)).await;
    let panicked = tokio::spawn(while_held("job=1", f(1))).await.unwrap_err();
    let message = panicked.into_panic().downcast::<String>().unwrap();
    assert!(message.starts_with("suite::macro_returns::f: "), "{message}");
    assert!(tokio::spawn(while_held("job=1", silent(1))).await.unwrap_err().is_panic());
}

#[tokio::test]
async fn skip_if_locked_returns_only_if_the_lock_is_held() {
    #[synchronized("job", skip_if_locked)]
    async fn silent(job: u8, ran: &Mutex<u8>) {
        *ran.lock().unwrap() = job;
    }
    #[synchronized("job", skip_if_locked)]
    async fn unit(job: u8) -> Result<(), AppError> {
        Ok(())
    }
    #[synchronized("job", skip_if_locked)]
    async fn option(job: u8) -> AppResult<Option<u8>> {
        if job == 9 {
            return Err(AppError("nine".into()));
        }
        Ok(Some(job))
    }
    #[synchronized("job", skip_if_locked, on_error = |_| Some(0))]
    async fn bare(job: u8) -> Option<u8> {
        Some(job)
    }
    #[synchronized("job", skip_if_locked, on_error = |_| unreachable!())]
    async fn bare_unit(job: u8, ran: &Mutex<u8>) {
        *ran.lock().unwrap() = job;
    }

    let ran = Mutex::new(0);
    while_held("job=1", silent(1, &ran)).await.unwrap();
    while_held("job=1", bare_unit(1, &ran)).await;
    assert_eq!(*ran.lock().unwrap(), 0);
    while_free(silent(1, &ran)).await.unwrap();
    while_free(bare_unit(2, &ran)).await;
    assert_eq!(*ran.lock().unwrap(), 2);

    while_held("job=1", unit(1)).await.unwrap();
    assert_eq!(while_free(option(1)).await.unwrap(), Some(1));
    assert_eq!(while_held("job=1", option(1)).await.unwrap(), None);
    assert_eq!(while_free(option(9)).await.unwrap_err().0, "nine");
    assert_eq!(while_held("job=1", bare(1)).await, None);

    // Every reason except a held lock is still an error.
    assert_matches!(silent(1, &ran).await, Err(LockError::NoLocker));
    assert!(unit(1).await.is_err());
    assert_eq!(bare(1).await, Some(0));
}

#[tokio::test]
async fn nothing_runs_without_the_lock() {
    #[synchronized("job", try_only)]
    async fn f(job: u8, dropped: Arc<()>) -> Result<Arc<()>, LockError> {
        Ok(dropped)
    }
    let argument = Arc::new(());
    assert!(while_held("job=1", f(1, argument.clone())).await.is_err());
    assert_eq!(Arc::strong_count(&argument), 1);
    let kept = while_free(f(1, argument.clone())).await.unwrap();
    assert_eq!(Arc::strong_count(&kept), 2);
}

#[tokio::test]
async fn borrowed_results() {
    #[synchronized("entry:{key}")]
    async fn find<'a>(map: &'a HashMap<String, String>, key: &str) -> Result<&'a str, LockError> {
        Ok(map.get(key).map_or("", String::as_str))
    }
    #[synchronized("team")]
    async fn elided(team: &str) -> Result<&str, LockError> {
        Ok(team.trim())
    }
    let map = HashMap::from([("a".to_owned(), "b".to_owned())]);
    let key = "a".to_owned();
    let found = while_free(find(&map, &key)).await.unwrap();
    drop(key);
    assert_eq!(found, "b");
    assert_eq!(while_free(elided(" x ")).await.unwrap(), "x");
}

#[tokio::test]
async fn an_error_of_the_body_is_returned_unchanged() {
    #[synchronized("job", on_error = |_| Err("lock"))]
    async fn f(job: u8) -> Result<u8, &'static str> {
        if job == 1 { Err("body") } else { Ok(job) }
    }
    assert_eq!(while_free(f(1)).await, Err("body"));
    assert_eq!(f(1).await, Err("lock"));
}

thread_local! {
    /// The number of errors that `tasklock` has logged on this thread.
    static ERRORS: Cell<usize> = const { Cell::new(0) };
}

/// Counts errors for the whole process. A subscriber for one thread can miss events, because another thread may disable
/// them.
struct Errors;

impl tracing::Subscriber for Errors {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "tasklock" && *metadata.level() == tracing::Level::ERROR
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {
        ERRORS.set(ERRORS.get() + 1);
    }
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[test]
fn a_refusal_without_an_arrow_is_logged() {
    #[synchronized("job", try_only)]
    async fn silent(job: u8) {}
    #[synchronized("job", try_only)]
    async fn loud(job: u8) -> Result<(), LockError> {
        Ok(())
    }
    let body = async || {
        tracing::subscriber::set_global_default(Errors).unwrap();
        while_free(silent(1)).await.unwrap();
        assert!(while_held("job=1", loud(1)).await.is_err());
        assert_eq!(ERRORS.get(), 0);
        assert!(while_held("job=1", silent(1)).await.is_err());
        assert_eq!(ERRORS.get(), 1);
    };
    in_own_process(|_| {}, || Builder::new_current_thread().enable_all().build().unwrap().block_on(body()));
}
