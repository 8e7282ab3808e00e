//! [`Loader`]: loads credentials in a task of its own, so that a slow or failed refresh ends no lock.
//!
//! The AWS SDK and `object_store` load credentials within a request, and drop the load when that request times out. A
//! source that is slower than one request would never deliver. Here the next request continues to wait for the same
//! load.
//!
//! A failed load fails only the requests that have waited for it. The next request starts another load, so locks work as
//! soon as the source does. A backoff keeps the number of loads independent of the number of requests.

use std::{
    fmt, mem,
    pin::pin,
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tasklock_core::{
    __private::warn,
    backend::{BackendError, StepResult},
};
use tokio::{
    sync::Mutex,
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

/// The time between two loads while the credentials are usable. Most loads only hit the source's cache.
const REFRESH_AFTER: Duration = Duration::from_secs(5);
/// The longest pause after a failed load, while the credentials are usable. Each load may open a browser.
const RETRY_AFTER: Duration = Duration::from_mins(1);
/// The time between a failed load and the next one, while no credentials are usable.
const BACKOFF: Duration = Duration::from_millis(250);
/// Credentials with less time left could expire before their request arrives.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);
/// How long a load may take before a warning. It is longer than a usual login, and shorter than the time limit of a
/// call to the store.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Provides the credentials of one client.
pub struct Loader<T> {
    source: &'static str,
    time_left: fn(&T, Duration) -> Duration,
    is_fresh: fn(&T) -> bool,
    load: Box<dyn Fn() -> BoxFuture<'static, StepResult<T>> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    last: Option<Dated<T>>,
    /// The error of the latest load, if that has failed.
    failure: Option<Dated<BackendError>>,
    loading: Option<JoinHandle<Dated<StepResult<T>>>>,
    /// Whether a failed load has been logged since `last` was loaded.
    has_warned: bool,
}

/// A result, and the time at which its load finished.
type Dated<T> = (T, Instant);

/// Returns for how long credentials with this expiry can still sign a request.
#[must_use]
pub fn time_to_sign(expiry: Option<SystemTime>, now: SystemTime) -> Duration {
    expiry.map_or(Duration::MAX, |expiry| expiry.duration_since(now + EXPIRY_MARGIN).unwrap_or_default())
}

impl<T: Clone + Send + Sync + 'static> Loader<T> {
    /// Creates a loader. `source` names the source in log messages. If a refresh is slow or fails, the previous
    /// credentials are reused until `time_left`, which gets them and their age, returns zero.
    pub fn new<F>(
        source: &'static str,
        time_left: fn(&T, Duration) -> Duration,
        load: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = StepResult<T>> + Send + 'static,
    {
        let state = Mutex::new(State { last: None, failure: None, loading: None, has_warned: false });
        Loader { source, time_left, is_fresh: |_| false, load: Box::new(move || load().boxed()), state }
    }

    /// Starts no refresh while `is_fresh` accepts the credentials. Use this if the source has no cache of its own.
    #[must_use]
    pub fn caching_while(self, is_fresh: fn(&T) -> bool) -> Self {
        Loader { is_fresh, ..self }
    }

    /// Returns the credentials, and refreshes them if necessary. After the first successful load, all errors are
    /// transient.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the next one waits for the same load.
    pub async fn credentials(&self) -> StepResult<T> {
        let called = Instant::now();
        let State { last, failure, loading, has_warned } = &mut *self.state.lock().await;
        let mut has_waited = false;
        // A load may have ended long before this request, so its result is checked like any other.
        loop {
            if let Some((fresh, _)) =
                last.as_ref().filter(|(it, at)| at.elapsed() < REFRESH_AFTER || (self.is_fresh)(it))
            {
                return Ok(fresh.clone());
            }
            let age = last.as_ref().map_or(Duration::ZERO, |(_, at)| at.elapsed());
            let time_left = last.as_ref().map_or(Duration::ZERO, |(old, _)| (self.time_left)(old, age));
            let usable = last.as_ref().filter(|_| !time_left.is_zero()).map(|(old, _)| old.clone());
            if let Some((error, ended)) = failure {
                if let Some(usable) = &usable {
                    if !mem::replace(has_warned, true) {
                        warn(format_args!("using the previous credentials while they last: {error}"));
                    }
                    // Short-lived credentials get a shorter pause, so that a retry comes before they expire.
                    if ended.elapsed() < (age.saturating_add(time_left) / 4).clamp(REFRESH_AFTER, RETRY_AFTER) {
                        return Ok(usable.clone());
                    }
                } else if has_waited || *ended > called {
                    return Err(if last.is_some() { error.to_transient() } else { error.clone() });
                }
            }
            let start = failure.as_ref().map_or(called, |(_, ended)| *ended + BACKOFF);
            let load = loading.get_or_insert_with(|| self.spawn_load(start));
            let is_running = !load.is_finished();
            if let Some(usable) = usable.filter(|_| is_running) {
                return Ok(usable);
            }
            let (loaded, ended) =
                load.await.unwrap_or_else(|error| (Err(BackendError::transient(error.to_string())), Instant::now()));
            *loading = None;
            // A slow first load may fail between two attempts of `connect`, which must still report the cause.
            has_waited = is_running || (last.is_none() && ended.elapsed() < REFRESH_AFTER);
            match loaded {
                Ok(credentials) => {
                    *last = Some((credentials, ended));
                    *failure = None;
                    *has_warned = false;
                }
                Err(error) => *failure = Some((error, ended)),
            }
        }
    }

    fn spawn_load(&self, start: Instant) -> JoinHandle<Dated<StepResult<T>>> {
        let load = warn_if_slow(self.source, (self.load)());
        tokio::spawn(async move {
            if start > Instant::now() {
                sleep_until(start).await;
            }
            (load.await, Instant::now())
        })
    }
}

/// Runs `load`, and logs a warning that names the source if it is slow. A request that waits for the load would
/// otherwise time out as if the store were down.
async fn warn_if_slow<T>(source: &str, load: impl Future<Output = StepResult<T>>) -> StepResult<T> {
    let mut load = pin!(load);
    match timeout(WARN_AFTER, &mut load).await {
        Ok(loaded) => loaded,
        Err(_) => {
            warn(format_args!(
                "still waiting for credentials from {source}: if calls to the store time out, check STS or that source"
            ));
            load.await
        }
    }
}

impl<T> fmt::Debug for Loader<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Loader")
    }
}
