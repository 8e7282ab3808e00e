//! [`Loader`]: loads credentials in a task of its own, so that a slow or failed refresh ends no lock.
//!
//! The AWS SDK and `object_store` load credentials within a request, and drop the load when that request times out. A
//! source that is slower than one request would never deliver. Here the next request continues to wait for the same
//! load.
//!
//! A failed load fails only the requests that have waited for it. The next request starts another load, so locks work as
//! soon as the source does. A backoff keeps the number of loads independent of the number of requests.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use futures_util::future::{BoxFuture, FutureExt as _, OptionFuture};
use tasklock_core::{
    __private::warn,
    backend::{BackendError, StepResult},
};
use tokio::{
    sync::Mutex,
    task::{JoinError, JoinHandle},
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
    time_left: fn(&T, Duration) -> Duration,
    is_fresh: fn(&T) -> bool,
    load: Box<dyn Fn() -> BoxFuture<'static, StepResult<T>> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    last: Option<Dated<T>>,
    /// For how long `last` could serve when it arrived.
    lifetime: Duration,
    /// The error of the latest load, if that has failed.
    failure: Option<Dated<BackendError>>,
    loading: Option<JoinHandle<Dated<StepResult<T>>>>,
}

/// What the loader has for a request.
enum Supply<T> {
    /// The credentials need no refresh, or the pause after a failed refresh is not over.
    Ready(T),
    /// The credentials are usable, and their refresh is due.
    Stale(T),
    /// No credentials are usable.
    Missing,
}

/// A result, and the time at which its load finished.
type Dated<T> = (T, Instant);

/// Returns for how long credentials with this expiry can still sign a request.
#[must_use]
pub fn time_to_sign(expiry: Option<SystemTime>, now: SystemTime) -> Duration {
    expiry.map_or(Duration::MAX, |expiry| expiry.duration_since(now + EXPIRY_MARGIN).unwrap_or_default())
}

impl<T: Clone + Send + Sync + 'static> Loader<T> {
    /// Creates a loader. `source` names the source in log messages. No refresh starts while `is_fresh` accepts the
    /// credentials. If a refresh is slow or fails, they serve until `time_left`, which also gets their age, is zero.
    pub fn new<F: Future<Output = StepResult<T>> + Send + 'static>(
        source: &'static str,
        time_left: fn(&T, Duration) -> Duration,
        is_fresh: fn(&T) -> bool,
        load: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(State { last: None, lifetime: Duration::ZERO, failure: None, loading: None });
        Loader { time_left, is_fresh, load: Box::new(move || warn_if_slow(source, load().boxed()).boxed()), state }
    }

    /// Returns the credentials, and refreshes them if necessary. After the first successful load, all errors are
    /// transient. If this future is dropped, the next one waits for the same load.
    pub async fn credentials(&self) -> StepResult<T> {
        let called = Instant::now();
        let state = &mut *self.state.lock().await;
        let has_result = state.loading.as_ref().is_some_and(JoinHandle::is_finished);
        if has_result && let Err((error, ended)) = self.finish_load(state).await {
            // A slow first load may fail between two attempts of `connect`, which must still report the cause.
            if state.last.is_none() && ended.elapsed() < REFRESH_AFTER {
                return Err(error);
            }
        }
        loop {
            match (self.supply(state), &state.failure) {
                (Supply::Ready(credentials), _) => return Ok(credentials),
                (Supply::Stale(credentials), _) => {
                    self.start_load(state);
                    return Ok(credentials);
                }
                // This request has queued behind the failed load, so it has waited for that load, too.
                (Supply::Missing, Some((error, ended))) if *ended > called => return Err(error.clone()),
                (Supply::Missing, _) => self.finish_load(state).await.map_err(|(error, _)| error)?,
            }
        }
    }

    fn supply(&self, state: &State<T>) -> Supply<T> {
        let Some((last, loaded)) = &state.last else { return Supply::Missing };
        let age = loaded.elapsed();
        // Short-lived credentials get a shorter pause, so that a retry comes before they expire.
        let pause = (state.lifetime / 4).clamp(REFRESH_AFTER, RETRY_AFTER);
        match &state.failure {
            _ if age < REFRESH_AFTER || (self.is_fresh)(last) => Supply::Ready(last.clone()),
            _ if (self.time_left)(last, age).is_zero() => Supply::Missing,
            Some((_, ended)) if ended.elapsed() < pause => Supply::Ready(last.clone()),
            _ => Supply::Stale(last.clone()),
        }
    }

    /// Returns the load in flight, or else starts one.
    fn start_load<'a>(&self, state: &'a mut State<T>) -> &'a mut JoinHandle<Dated<StepResult<T>>> {
        state.loading.get_or_insert_with(|| {
            let backoff = state.failure.as_ref().map(|(_, ended)| sleep_until(*ended + BACKOFF));
            let load = (self.load)();
            tokio::spawn(OptionFuture::from(backoff).then(async |_| (load.await, Instant::now())))
        })
    }

    /// Waits for the load in flight or for a new one, and records its result.
    async fn finish_load(&self, state: &mut State<T>) -> Result<(), Dated<BackendError>> {
        let crashed = |error: JoinError| (Err(BackendError::transient(error.to_string())), Instant::now());
        let (result, ended) = self.start_load(state).await.unwrap_or_else(crashed);
        state.loading = None;
        match result {
            Ok(credentials) => {
                let lifetime = (self.time_left)(&credentials, Duration::ZERO);
                *state = State { last: Some((credentials, ended)), lifetime, failure: None, loading: None };
            }
            Err(error) => {
                if state.failure.is_none() && !matches!(self.supply(state), Supply::Missing) {
                    warn(format_args!("using the previous credentials while they last: {error}"));
                }
                state.failure = Some((if state.last.is_some() { error.to_transient() } else { error }, ended));
            }
        }
        state.failure.clone().map_or(Ok(()), Err)
    }
}

/// Runs `load`, and logs a warning that names the source if it is slow. A request that waits for the load would
/// otherwise time out as if the store were down.
async fn warn_if_slow<T>(source: &str, mut load: BoxFuture<'_, T>) -> T {
    if let Ok(loaded) = timeout(WARN_AFTER, &mut load).await {
        return loaded;
    }
    let advice = "if calls to the store time out, check STS or that source";
    warn(format_args!("still waiting for credentials from {source}: {advice}"));
    load.await
}

impl<T> fmt::Debug for Loader<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Loader")
    }
}
