//! The service that issues keys is a function here: these tests open no socket.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::future::join_all;
use http::StatusCode;
use object_store::{
    ClientOptions,
    aws::AmazonS3ConfigKey as Key,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use tokio::time::sleep;

use super::*;
use crate::error::Refusal;

/// After this time, the loader starts the next load.
const FRESH: Duration = Duration::from_secs(5);

/// Issues the keys `key-0`, `key-1` and so on, each after two seconds.
#[derive(Clone, Debug, Default)]
struct Issuer {
    issued: Arc<AtomicUsize>,
    failed: Arc<AtomicUsize>,
    failure: Arc<std::sync::Mutex<Option<Failure>>>,
}

impl Issuer {
    fn keys(&self, name: &'static str) -> Keys {
        let settings = vec![(Key::MetadataEndpoint, "http://127.0.0.1:1".to_owned())];
        let client = AmazonS3Builder::new().with_bucket_name("locks").with_http_connector(self.clone());
        Keys::new(KeySource::Role { name, settings }, client, Transport::new(Default::default()), "us-east-1").unwrap()
    }

    fn fail(&self, failure: Option<Failure>) {
        *self.failure.lock().unwrap() = failure;
    }
}

#[async_trait]
impl HttpService for Issuer {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(failure) = self.failure.lock().unwrap().clone() {
            self.failed.fetch_add(1, SeqCst);
            return Err(HttpError::new(HttpErrorKind::Unknown, failure));
        }
        if !request.uri().path().ends_with("/role") {
            return Ok(HttpResponse::new("role".to_owned().into()));
        }
        sleep(Duration::from_secs(2)).await;
        // The cache of `object_store` does not follow paused time, and keeps no keys with this date.
        let rest = r#""SecretAccessKey":"dummy","Token":"dummy","Expiration":"2020-01-01T00:00:00Z""#;
        Ok(HttpResponse::new(format!(r#"{{"AccessKeyId":"key-{}",{rest}}}"#, self.issued.fetch_add(1, SeqCst)).into()))
    }
}

impl HttpConnector for Issuer {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

fn refused(status: StatusCode) -> Failure {
    Failure::Refused(Box::new(Refusal::new(status, b"", None, None)))
}

#[tokio::test(start_paused = true)]
async fn a_slow_source_delays_only_the_first_request() {
    let keys = Issuer::default().keys(INSTANCE);
    let within = |millis| timeout(Duration::from_millis(millis), keys.current());
    assert!(within(1500).await.is_err());
    assert_eq!(within(1500).await.unwrap().unwrap().key_id, "key-0");
    sleep(FRESH).await;
    assert_eq!(within(1).await.unwrap().unwrap().key_id, "key-0");
    sleep(Duration::from_secs(3)).await;
    assert_eq!(within(1).await.unwrap().unwrap().key_id, "key-1");
}

#[tokio::test(start_paused = true)]
async fn keys_that_were_loaded_before_a_long_pause_are_not_used() {
    let keys = Issuer::default().keys(INSTANCE);
    keys.current().await.unwrap();
    sleep(FRESH).await;
    keys.current().await.unwrap();
    sleep(2 * USABLE_FOR).await;
    assert_eq!(keys.current().await.unwrap().key_id, "key-2");
}

#[tokio::test(start_paused = true)]
async fn a_failed_renewal_is_bridged_and_then_an_outage() {
    let issuer = Issuer::default();
    let keys = issuer.keys(INSTANCE);
    keys.current().await.unwrap();
    issuer.fail(Some(refused(StatusCode::FORBIDDEN)));
    for _ in 0..4 {
        sleep(FRESH).await;
        assert_eq!(keys.current().await.unwrap().key_id, "key-0");
    }
    sleep(USABLE_FOR).await;
    assert!(keys.current().await.unwrap_err().is_retryable());
    issuer.fail(None);
    assert_eq!(keys.current().await.unwrap().key_id, "key-1");
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_no_request_has_awaited_fails_no_later_request() {
    let issuer = Issuer::default();
    let keys = issuer.keys(INSTANCE);
    keys.current().await.unwrap();
    issuer.fail(Some(refused(StatusCode::SERVICE_UNAVAILABLE)));
    sleep(FRESH).await;
    keys.current().await.unwrap();
    sleep(Duration::from_mins(50)).await;
    assert_eq!(issuer.failed.load(SeqCst), 1);
    issuer.fail(None);
    assert_eq!(keys.current().await.unwrap().key_id, "key-1");
}

#[tokio::test(start_paused = true)]
async fn many_callers_cause_few_requests_to_a_failing_source() {
    for (age, expected) in [(FRESH, 1..=1), (USABLE_FOR, 2..=50)] {
        let issuer = Issuer::default();
        let keys = issuer.keys(INSTANCE);
        keys.current().await.unwrap();
        issuer.fail(Some(refused(StatusCode::SERVICE_UNAVAILABLE)));
        sleep(age).await;
        let call_in_a_loop = async || {
            loop {
                let result = timeout(Duration::from_secs(1), keys.current()).await.unwrap();
                assert_eq!(result.is_ok(), age < USABLE_FOR);
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(Duration::from_secs(10), join_all((0..100).map(|_| call_in_a_loop()))).await.unwrap_err();
        let requests = issuer.failed.load(SeqCst);
        assert!(expected.contains(&requests), "{requests} requests with keys of age {age:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_lived_keys_get_a_retry_while_they_are_usable() {
    for lifetime in [30, 60, 120, 900].map(Duration::from_secs) {
        let loads = Arc::new(AtomicUsize::new(0));
        let counted = loads.clone();
        let load = move || {
            let keys = Arc::new(AwsCredential { key_id: "key".into(), secret_key: "dummy".into(), token: None });
            let keys = Expiring { keys, expiry: Some(SystemTime::now() + lifetime) };
            let is_first = counted.fetch_add(1, SeqCst) == 0;
            async move { if is_first { Ok(keys) } else { Err(BackendError::transient("down")) } }
        };
        let loader = Loader::new(PROFILE, time_left, |_| false, load);
        let usable_for = time_left(&loader.credentials().await.unwrap(), Duration::ZERO);
        for _ in 1..usable_for.as_secs() {
            sleep(Duration::from_secs(1)).await;
            loader.credentials().await.unwrap();
        }
        let failures = loads.load(SeqCst) - 1;
        assert!((2..=4).contains(&failures), "{failures} failed loads for keys that last {lifetime:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_source_that_has_never_delivered_gets_advice_unless_it_is_overloaded() {
    let unreachable = || Failure::Unreachable("refused".to_owned());
    for (name, failure, is_retryable) in [
        (INSTANCE, unreachable(), false),
        (INSTANCE, refused(StatusCode::NOT_FOUND), false),
        (INSTANCE, refused(StatusCode::TOO_MANY_REQUESTS), true),
        ("the container's role", unreachable(), true),
    ] {
        let issuer = Issuer::default();
        issuer.fail(Some(failure));
        let error = issuer.keys(name).current().await.unwrap_err();
        assert!(error.is_retryable() == is_retryable && error.to_string().contains(name), "{error}");
        assert_eq!(error.to_string().contains(CREDENTIALS_HINT), !is_retryable, "{error}");
    }
}
