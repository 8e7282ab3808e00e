//! Gives the SDK its credentials through a [`Loader`], which also replaces the SDK's cache.
//!
//! The SDK's default cache signs with expired credentials for a minute after one failed refresh. Its lazy cache keeps
//! credentials that AWS has rejected, and lets each call wait for a refresh of its own.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use aws_config::provider_config::ProviderConfig;
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future},
};
use aws_sdk_dynamodb::config::{ConfigBag, ResolveCachedIdentity, RuntimeComponents};
use aws_smithy_runtime_api::client::identity::{
    Identity, IdentityFuture, ResolveIdentity as _, SharedIdentityResolver,
};
use tasklock_aws::{Charset, Files, Loader, TokenSource, check_credentials, sdk, time_to_sign};
use tasklock_connect::tls_failure;
use tasklock_core::{
    __private::lock,
    backend::{BackendError, StepResult},
};
use tokio::time::timeout;

#[cfg(test)]
use self::tests::now;
use super::repeat::retry_if;

/// After this time, a load counts as failed, and the next request starts another one.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The lifetime of credentials without an expiry, as in the SDK. Their source may have replaced them.
const ASSUMED_LIFETIME: Duration = Duration::from_mins(15);

/// Where the credentials of a client come from.
pub(super) enum Source {
    /// The profile, which no other source may replace.
    Profile(Box<(Files, ProviderConfig)>),
    /// The SDK's chain of sources, and the token that it reads to log in.
    Chain(SharedCredentialsProvider, Option<TokenSource>),
}

#[derive(Clone, Debug)]
pub(super) struct BackgroundCredentials {
    loader: Arc<Loader<Arc<Loaded>>>,
    current: Current,
}

/// The credentials that the SDK has got last.
type Current = Arc<Mutex<Option<Arc<Loaded>>>>;

#[derive(Debug)]
struct Loaded {
    credentials: Credentials,
    refresh_at: SystemTime,
    /// `None` if the credentials were loaded after their expiry. AWS accepts such credentials while the metadata
    /// service cannot renew them, and this machine's clock may be wrong, so only a rejection ends them.
    expiry: Option<SystemTime>,
    /// Whether AWS has answered that they have expired.
    is_rejected: AtomicBool,
}

impl Loaded {
    fn new(credentials: Credentials) -> Self {
        let now = now();
        let expiry = credentials.expiry().unwrap_or(now + ASSUMED_LIFETIME);
        let lifetime = expiry.duration_since(now).ok();
        // The rest of the lifetime bridges an outage of the issuer. Expired credentials are never fresh, because AWS may
        // stop accepting them with an error that does not name their expiry.
        let refresh_at = now + lifetime.unwrap_or_default() / 2;
        Loaded { credentials, refresh_at, expiry: lifetime.and(Some(expiry)), is_rejected: AtomicBool::new(false) }
    }

    fn time_left(&self) -> Duration {
        match self.expiry {
            _ if self.is_rejected.load(Ordering::Relaxed) => Duration::ZERO,
            // They can end at any moment, so a failed refresh must soon be repeated.
            None => Duration::from_secs(1),
            expiry => time_to_sign(expiry, now()),
        }
    }

    fn is_usable(&self) -> bool {
        !self.time_left().is_zero()
    }

    fn is_fresh(&self) -> bool {
        self.is_usable() && now() < self.refresh_at
    }
}

impl Source {
    async fn load_once(&self) -> StepResult<Credentials> {
        match self {
            Source::Profile(profile) => {
                let (files, config) = &**profile;
                sdk::load_profile(files, config.clone()).await
            }
            Source::Chain(provider, token) => {
                token.iter().try_for_each(TokenSource::check).map_err(BackendError::fatal)?;
                sdk::load(provider, |_| "no variable, AWS file or role supplies credentials".to_owned()).await
            }
        }
    }
}

impl BackgroundCredentials {
    pub(super) fn new(source: Source) -> Self {
        let source = Arc::new(source);
        let current = Current::default();
        let previous = current.clone();
        let load = move || load(source.clone(), previous.clone());
        let loader = Loader::new("the AWS SDK", |old: &Arc<Loaded>, _| old.time_left(), |old| old.is_fresh(), load);
        BackgroundCredentials { loader: Arc::new(loader), current }
    }

    fn reject(&self, rejected: &Credentials) {
        let current = lock(&self.current);
        if let Some(loaded) = current.as_ref().filter(|loaded| loaded.credentials == *rejected) {
            loaded.is_rejected.store(true, Ordering::Relaxed);
        }
    }
}

impl ResolveCachedIdentity for BackgroundCredentials {
    fn resolve_cached_identity<'a>(
        &'a self,
        resolver: SharedIdentityResolver,
        components: &'a RuntimeComponents,
        config: &'a ConfigBag,
    ) -> IdentityFuture<'a> {
        IdentityFuture::new(async move { resolver.resolve_identity(components, config).await })
    }

    fn invalidate(&self, rejected: &Identity, _: &RuntimeComponents, _: &ConfigBag) {
        if let Some(credentials) = rejected.data() {
            self.reject(credentials);
        }
    }
}

impl ProvideCredentials for BackgroundCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        let for_sdk = |error: BackendError| match error.is_retryable() {
            true => CredentialsError::provider_error(error.to_string()),
            false => CredentialsError::invalid_configuration(error.to_string()),
        };
        future::ProvideCredentials::new(async move {
            let loaded = self.loader.credentials().await.map_err(for_sdk)?;
            *lock(&self.current) = Some(loaded.clone());
            Ok(loaded.credentials.clone())
        })
    }
}

async fn load(source: Arc<Source>, previous: Current) -> StepResult<Arc<Loaded>> {
    // Without usable credentials, retry even permanent errors, because a file may be half-written. Skip TLS failures,
    // which the SDK has already retried.
    let is_urgent = || lock(&previous).as_ref().is_none_or(|previous| !previous.is_usable());
    let needs_retry = |error: &BackendError| is_urgent() && tls_failure(error).is_none();
    let loaded = timeout(LOAD_TIMEOUT, retry_if(needs_retry, || source.load_once())).await;
    let credentials =
        loaded.map_err(|_| BackendError::transient(format!("no credentials within {LOAD_TIMEOUT:?}")))??;
    check_credentials(credentials.access_key_id(), credentials.session_token(), Charset::Unicode)
        .map_err(BackendError::fatal)?;
    Ok(Arc::new(Loaded::new(credentials)))
}

/// Returns the time of this machine. Tests replace it with paused time.
#[cfg(not(test))]
fn now() -> SystemTime {
    SystemTime::now()
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        sync::atomic::AtomicU32,
    };

    use aws_credential_types::credential_fn::provide_credentials_fn;
    use tokio::time::{Instant, sleep};

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    /// The time of this machine, which follows paused time.
    pub(super) fn now() -> SystemTime {
        thread_local!(static START: (SystemTime, Instant) = (SystemTime::now(), Instant::now()));
        START.with(|(time, instant)| *time + instant.elapsed())
    }

    /// A source that numbers its keys by its runs.
    #[derive(Clone, Default)]
    struct Issuer {
        runs: Arc<Mutex<Vec<Instant>>>,
        fails: Arc<AtomicBool>,
    }

    impl Issuer {
        fn cache(&self, expiry: impl Fn() -> SystemTime + Send + Sync + 'static) -> BackgroundCredentials {
            let issuer = self.clone();
            let source = provide_credentials_fn(move || {
                let mut runs = lock(&issuer.runs);
                let keys = Credentials::new(runs.len().to_string(), "hunter2", None, Some(expiry()), "test");
                runs.push(Instant::now());
                let fails = issuer.fails.load(Ordering::Relaxed);
                ready(if fails { Err(CredentialsError::provider_error("down")) } else { Ok(keys) })
            });
            BackgroundCredentials::new(Source::Chain(SharedCredentialsProvider::new(source), None))
        }

        fn fail(&self, fails: bool) {
            self.fails.store(fails, Ordering::Relaxed);
        }

        fn runs(&self) -> usize {
            lock(&self.runs).len()
        }
    }

    /// Sends a request in each second, which must get these credentials at once.
    async fn assert_serves(cache: &BackgroundCredentials, expected: &Credentials, minutes: u32) {
        for second in 1..=minutes * 60 {
            sleep(Duration::from_secs(1)).await;
            let served = timeout(Duration::ZERO, cache.provide_credentials()).await;
            assert!(matches!(&served, Ok(Ok(keys)) if keys == expected), "after {second} s: {served:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_source_runs_once_a_minute_while_the_credentials_are_usable() {
        let issuer = Issuer::default();
        let cache = issuer.cache(|| now() + HOUR);
        let first = cache.provide_credentials().await.unwrap();
        issuer.fail(true);
        assert_serves(&cache, &first, 59).await;
        assert!((29..=31).contains(&issuer.runs()), "{} runs", issuer.runs());

        sleep(Duration::from_mins(1)).await;
        cache.provide_credentials().await.unwrap_err();
        issuer.fail(false);
        let next = timeout(Duration::from_secs(1), cache.provide_credentials()).await;
        assert_ne!(next.unwrap().unwrap(), first);
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_that_arrive_expired_serve_until_aws_rejects_them() {
        let issuer = Issuer::default();
        let cache = issuer.cache(|| now() - HOUR);
        let first = cache.provide_credentials().await.unwrap();
        issuer.fail(true);
        assert_serves(&cache, &first, 40).await;

        cache.reject(&first);
        cache.provide_credentials().await.unwrap_err();
        issuer.fail(false);
        let next = timeout(Duration::from_secs(1), cache.provide_credentials()).await;
        assert_ne!(next.unwrap().unwrap(), first);
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_that_arrive_expired_are_replaced_without_a_rejection() {
        for failed_refreshes in [0, 1, 30] {
            let issuer = Issuer::default();
            let cache = issuer.cache(|| now() - HOUR);
            let first = cache.provide_credentials().await.unwrap();
            for round in 0..failed_refreshes + 2 {
                sleep(Duration::from_secs(6)).await;
                issuer.fail(round < failed_refreshes);
                cache.provide_credentials().await.unwrap();
                // The refresh runs in the background.
                sleep(Duration::from_secs(1)).await;
            }
            assert_ne!(cache.provide_credentials().await.unwrap(), first, "after {failed_refreshes} failed refreshes");
        }
    }

    /// Each key lasts an hour by the clock of AWS, which then rejects it.
    #[tokio::test(start_paused = true)]
    async fn keys_rotate_although_the_clock_is_wrong() {
        for minutes_ahead in [-120, -20, 0, 20, 59, 120] {
            let issuer = Issuer::default();
            let apparent_lifetime = 60_i64 - minutes_ahead;
            let distance = Duration::from_mins(apparent_lifetime.unsigned_abs());
            let cache = issuer.cache(move || if apparent_lifetime > 0 { now() + distance } else { now() - distance });
            let is_accepted = |keys: &Credentials| {
                let run: usize = keys.access_key_id().parse().unwrap();
                lock(&issuer.runs)[run].elapsed() < HOUR
            };
            for _ in 0..3 * 360 {
                let keys = cache.provide_credentials().await.unwrap();
                if !is_accepted(&keys) {
                    assert_eq!(minutes_ahead, -120, "the refresh was late");
                    cache.reject(&keys);
                    assert!(is_accepted(&cache.provide_credentials().await.unwrap()));
                }
                sleep(Duration::from_secs(10)).await;
            }
            // Keys that seem to have expired are refreshed for each of these requests.
            let max_runs = match minutes_ahead {
                120 => 3 * 360,
                59 => 360,
                _ => 180,
            };
            assert!(issuer.runs() <= max_runs, "{} runs, {minutes_ahead} minutes ahead", issuer.runs());
        }
    }

    /// Whether a request gets credentials in time, if their source hangs after it has delivered some with this lifetime.
    async fn survives_a_hanging_refresh(lifetime: Option<Duration>) -> bool {
        let has_answered = AtomicBool::new(false);
        let source = provide_credentials_fn(move || {
            let hangs = has_answered.swap(true, Ordering::Relaxed);
            async move {
                if hangs {
                    pending::<()>().await;
                }
                let expiry = lifetime.map(|lifetime| now() + lifetime);
                Ok(Credentials::new("test", "hunter2", None, expiry, "test"))
            }
        });
        let credentials = BackgroundCredentials::new(Source::Chain(SharedCredentialsProvider::new(source), None));
        credentials.provide_credentials().await.unwrap();
        sleep(Duration::from_mins(1)).await;
        matches!(timeout(Duration::from_secs(3), credentials.provide_credentials()).await, Ok(Ok(_)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_refresh_only_if_its_credentials_are_about_to_expire() {
        assert!(survives_a_hanging_refresh(Some(Duration::from_mins(15))).await);
        assert!(survives_a_hanging_refresh(None).await);
        assert!(!survives_a_hanging_refresh(Some(Duration::from_secs(10))).await);
    }

    #[test]
    fn the_refresh_begins_after_half_of_the_lifetime() {
        for (minutes, half) in [(Some(360), 10_800), (Some(2), 60), (None, 450)] {
            let expiry = minutes.map(|minutes| now() + Duration::from_mins(minutes));
            let loaded = Loaded::new(Credentials::new("test", "hunter2", None, expiry, "test"));
            let ahead = loaded.expiry.unwrap().duration_since(loaded.refresh_at).unwrap();
            assert!((half - 10..=half).contains(&ahead.as_secs()), "{minutes:?}: {ahead:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fresh_credentials_are_replaced_only_if_aws_rejects_them() {
        let loads = AtomicU32::new(0);
        let source = provide_credentials_fn(move || {
            let key = loads.fetch_add(1, Ordering::Relaxed).to_string();
            async move { Ok(Credentials::new(key, "hunter2", None, None, "test")) }
        });
        let cache = BackgroundCredentials::new(Source::Chain(SharedCredentialsProvider::new(source), None));
        let later = async || {
            sleep(Duration::from_secs(10)).await;
            cache.provide_credentials().await.unwrap()
        };
        let first = later().await;
        assert_eq!([later().await, later().await].map(|it| it == first), [true; 2]);
        cache.reject(&first);
        assert_eq!(later().await.access_key_id(), "1");
        cache.reject(&first);
        assert_eq!(later().await.access_key_id(), "1", "a late rejection concerns only the old credentials");
    }
}
