//! [`Loader`]: loads credentials in a task of its own, so that a slow or failed refresh ends no lock.
//!
//! The AWS SDK and `object_store` load credentials within a request, and drop the load when that request times out. A source that is
//! slower than one request would never deliver. Here the next request continues to wait for the same load.

use std::{fmt, mem, pin::pin, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use tasklock_core::{
    __private::connect::warn,
    backend::{BackendError, StepResult},
};
use tokio::{
    sync::Mutex,
    task::JoinHandle,
    time::{Instant, timeout},
};

/// After this time, a request starts the next load. Most loads end in a cache of the source.
const FRESH: Duration = Duration::from_secs(5);
/// Longer than a login usually takes, and shorter than the time limit of a call to the store.
const SLOW: Duration = Duration::from_secs(5);

/// Provides the credentials of one client.
pub struct Loader<T> {
    source: &'static str,
    usable: Duration,
    load: Box<dyn Fn() -> BoxFuture<'static, StepResult<T>> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    last: Option<Loaded<T>>,
    loading: Option<JoinHandle<StepResult<Loaded<T>>>>,
    /// Whether the log has the failure of the loads since `last`.
    has_warned: bool,
}

/// Credentials, and the end of their load.
type Loaded<T> = (T, Instant);

impl<T: Clone + Send + Sync + 'static> Loader<T> {
    /// The log names the `source`. The credentials of a `load` stay valid for at least the time `usable`, in which they bridge a slow
    /// or failed refresh.
    pub fn new<F>(source: &'static str, usable: Duration, load: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = StepResult<T>> + Send + 'static,
    {
        let state = Mutex::new(State { last: None, loading: None, has_warned: false });
        Loader { source, usable, load: Box::new(move || load().boxed()), state }
    }

    /// Once the source has delivered, all its errors are transient.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the next one waits for the same load.
    pub async fn credentials(&self) -> StepResult<T> {
        let State { last, loading, has_warned } = &mut *self.state.lock().await;
        // A load may have ended long before this request, so its result is checked like any other.
        loop {
            let younger = |age| last.as_ref().filter(|(_, at)| at.elapsed() < age).map(|(loaded, _)| loaded.clone());
            if let Some(fresh) = younger(FRESH) {
                return Ok(fresh);
            }
            let usable = younger(self.usable);
            let load = loading.get_or_insert_with(|| tokio::spawn(warn_if_slow(self.source, (self.load)())));
            if let Some(usable) = usable.clone().filter(|_| !load.is_finished()) {
                return Ok(usable);
            }
            let loaded = load.await.unwrap_or_else(|error| Err(BackendError::transient(error.to_string())));
            *loading = None;
            match loaded {
                Ok(loaded) => {
                    *last = Some(loaded);
                    *has_warned = false;
                }
                Err(error) if last.is_none() => return Err(error),
                Err(error) => {
                    if usable.is_some() && !mem::replace(has_warned, true) {
                        warn(format_args!("using the previous credentials for up to {:?}: {error}", self.usable));
                    }
                    return usable.ok_or_else(|| error.to_transient());
                }
            }
        }
    }
}

/// A request that waits for the load times out as if the store were down, so the log must name the source.
async fn warn_if_slow<T>(source: &str, load: impl Future<Output = StepResult<T>>) -> StepResult<Loaded<T>> {
    let mut load = pin!(load);
    let loaded = match timeout(SLOW, &mut load).await {
        Ok(loaded) => loaded,
        Err(_) => {
            warn(format_args!(
                "still waiting for credentials from {source}: if calls to the store time out, check STS or that source"
            ));
            load.await
        }
    };
    Ok((loaded?, Instant::now()))
}

impl<T> fmt::Debug for Loader<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Loader")
    }
}
