//! The emulator, one for each test.

use std::{collections::HashMap, fmt, net::SocketAddr, thread::JoinHandle, time::Duration};

use aws_smithy_http_client::{Builder, test_util::infallible_client_fn};
use dynoxide::{AttributeValue, Database, DynoxideError};
use futures_util::future::LocalBoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use tasklock::{
    Ttl,
    backend::{Clock, Intent, LeaseId, Request},
    dynamodb::{
        DynamoLock,
        aws_sdk_dynamodb::{
            Client, Config,
            config::{
                BehaviorVersion, Credentials, Region, SharedHttpClient, retry::RetryConfig, timeout::TimeoutConfig,
            },
        },
    },
    inspect::Owner,
    keys::Key,
    testing::{AnyLock, Fault},
};
use tokio::{net::TcpListener, sync::oneshot};

use super::proxy::{Proxy, TABLE};
use crate::servers::{PATIENCE, Remote, Server};

/// The region of all clients.
pub const REGION: &str = "us-east-1";

/// An emulator of DynamoDB in this process, behind a proxy. Dropping it stops both.
pub struct Emulator {
    database: Database,
    proxy: Proxy,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Server for Emulator {
    async fn start() -> Self {
        Emulator::start().await
    }

    fn url(&self) -> String {
        self.url_at(self.port())
    }

    fn is_slow(&self) -> bool {
        true
    }

    fn twice(&self) -> Fault {
        Fault::Repeat
    }

    /// Dummy keys, and none of the machine's settings.
    fn environment(&self) -> Vec<(&'static str, String)> {
        let variables = [
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "hunter2"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "/nonexistent"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        variables.map(|(name, value)| (name, value.to_owned())).into()
    }

    /// `tasklock::connector` would search for the machine's credentials. The suite repeats no request, so the time limit is long.
    fn backend<'a>(&'a self, url: &'a str) -> LocalBoxFuture<'a, AnyLock> {
        let endpoint = url.split('&').find_map(|parameter| parameter.strip_prefix("endpoint=")).expect("an endpoint");
        Box::pin(async move { AnyLock::new(over_http(endpoint, RetryConfig::disabled(), PATIENCE)) })
    }

    fn assert_clean(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { assert_eq!(self.held(), 0, "a holder is left") })
    }
}

impl Remote for Emulator {
    fn port(&self) -> u16 {
        self.address().port()
    }

    fn url_at(&self, port: u16) -> String {
        format!("dynamodb://{TABLE}?region={REGION}&endpoint=http://127.0.0.1:{port}")
    }
}

impl Emulator {
    /// Starts an emulator with the table that `create_table` creates.
    ///
    /// # Panics
    ///
    /// If the emulator does not start.
    pub async fn start() -> Self {
        let emulator = Self::empty();
        let made = emulator.direct().create_table([("made", "by a test")]).await;
        made.expect("a table");
        emulator
    }

    /// Starts an emulator without a table.
    ///
    /// # Panics
    ///
    /// If the emulator does not start.
    #[must_use]
    pub fn empty() -> Self {
        let database = Database::memory().expect("an emulator");
        let (stop, stopped) = oneshot::channel();
        let (sender, receiver) = std::sync::mpsc::channel();
        // The emulator has its own runtime, because a test may pause the time of its runtime, or block it.
        let thread = std::thread::spawn({
            let database = database.clone();
            move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async move {
                    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
                    let behind = listener.local_addr().expect("an address");
                    let proxy = Proxy::start(behind).await;
                    sender.send(proxy).expect("the test waits");
                    tokio::select! {
                        () = dynoxide::server::serve_on(listener, database) => {}
                        _ = stopped => {}
                    }
                });
            }
        });
        let proxy = receiver.recv().expect("the emulator starts");
        Emulator { database, proxy, stop: Some(stop), thread: Some(thread) }
    }

    /// The proxy between clients and the emulator.
    #[must_use]
    pub fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    /// The address for clients, which is that of the proxy.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.proxy.address()
    }

    /// A client over HTTP, with the default settings of the backend.
    #[must_use]
    pub fn store(&self) -> DynamoLock {
        self.store_with(RetryConfig::disabled(), Duration::from_secs(3))
    }

    /// A client over HTTP, with these retries and this timeout for each request.
    #[must_use]
    pub fn store_with(&self, retries: RetryConfig, call_timeout: Duration) -> DynamoLock {
        over_http(&format!("http://{}", self.address()), retries, call_timeout)
    }

    /// A client that calls the emulator directly, without a socket. Tests can therefore pause time.
    ///
    /// # Panics
    ///
    /// Never.
    #[must_use]
    pub fn direct(&self) -> DynamoLock {
        let database = self.database.clone();
        let http = infallible_client_fn(move |request| {
            let target = request.headers().get("x-amz-target").and_then(|target| target.to_str().ok());
            answer(&database, target.unwrap_or_default(), request.body().bytes().unwrap_or_default())
        });
        let config = config(http, "http://emulator");
        DynamoLock::new(Client::from_conf(config), TABLE).expect("a table's name")
    }

    /// The item of a lock.
    ///
    /// # Panics
    ///
    /// If there is no table.
    #[must_use]
    pub fn item(&self, key: &str) -> Option<HashMap<String, AttributeValue>> {
        let get = from(&json!({"TableName": TABLE, "Key": {"pk": {"S": key}}, "ConsistentRead": true}));
        self.database.get_item(get).expect("an answer").item
    }

    /// Writes an item in DynamoDB's JSON, without the backend.
    ///
    /// # Panics
    ///
    /// If DynamoDB rejects the item.
    pub fn put(&self, item: &serde_json::Value) {
        self.database.put_item(from(&json!({"TableName": TABLE, "Item": item}))).expect("an item");
    }

    /// Removes the stamps of a lock, so that its leases end only by observation.
    ///
    /// # Panics
    ///
    /// If the lock has no item.
    pub fn remove_stamps(&self, key: &str) {
        let item = json!(self.item(key).expect("an item")).to_string();
        self.put(&serde_json::from_str(&item.replace(r#""st":"#, r#""unused":"#)).expect("an item"));
    }

    /// Deletes the item of a lock, as an operator would.
    ///
    /// # Panics
    ///
    /// If there is no table.
    pub fn delete(&self, key: &str) {
        let delete = from(&json!({"TableName": TABLE, "Key": {"pk": {"S": key}}}));
        self.database.delete_item(delete).expect("an answer");
    }

    /// How many locks are held.
    ///
    /// # Panics
    ///
    /// If there is no table.
    #[must_use]
    pub fn held(&self) -> usize {
        let scan = from(&json!({"TableName": TABLE, "FilterExpression": "attribute_exists(own)", "Select": "COUNT"}));
        self.database.scan(scan).expect("an answer").count
    }

    /// The database of the emulator, for direct calls.
    #[must_use]
    pub fn database(&self) -> &Database {
        &self.database
    }
}

impl fmt::Debug for Emulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Emulator").field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A request for a first attempt on `key` that does not wait.
///
/// # Panics
///
/// If the key is invalid.
#[must_use]
pub fn request(key: &str, ttl: Duration) -> Request {
    let (key, now) = (Key::new(key).expect("a name"), Clock::current().now());
    Request::new(key, LeaseId::fresh(), Ttl::For(ttl), Intent::Try, Owner::named("a test"), now)
}

fn over_http(endpoint: &str, retries: RetryConfig, call_timeout: Duration) -> DynamoLock {
    let timeouts = TimeoutConfig::builder().operation_attempt_timeout(call_timeout).build();
    let config = config(Builder::new().build_http(), endpoint);
    let config = config.to_builder().retry_config(retries).timeout_config(timeouts).build();
    DynamoLock::new(Client::from_conf(config), TABLE).expect("a table's name")
}

fn config(http: SharedHttpClient, endpoint: &str) -> Config {
    Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new(REGION))
        .credentials_provider(Credentials::new("test", "test", None, None, "tests"))
        .endpoint_url(endpoint)
        .http_client(http)
        .retry_config(RetryConfig::disabled())
        .build()
}

fn answer(database: &Database, target: &str, body: &[u8]) -> http::Response<Vec<u8>> {
    let done = match target.rsplit('.').next().unwrap_or_default() {
        "CreateTable" => run(body, |r| database.create_table(r)),
        "DescribeTable" => run(body, |r| database.describe_table(r)),
        "DescribeTimeToLive" => run(body, |r| database.describe_time_to_live(r)),
        "UpdateTimeToLive" => run(body, |r| database.update_time_to_live(r)),
        "GetItem" => run(body, |r| database.get_item(r)),
        "UpdateItem" => run(body, |r| database.update_item(r)),
        "Scan" => run(body, |r| database.scan(r)),
        "TransactWriteItems" => run(body, |r| database.transact_write_items(r)),
        other => panic!("unexpected request {other}"),
    };
    let (status, body) = match done {
        Ok(body) => (200, body),
        Err(error) => (error.status_code(), error.to_json().into_bytes()),
    };
    let response = http::Response::builder().status(status).header("content-type", "application/x-amz-json-1.0");
    response.body(body).expect("a response")
}

fn run<Q: DeserializeOwned, A: Serialize>(
    body: &[u8],
    call: impl FnOnce(Q) -> Result<A, DynoxideError>,
) -> Result<Vec<u8>, DynoxideError> {
    let request = serde_json::from_slice(body).expect("a request as the SDK writes it");
    call(request).map(|answer| serde_json::to_vec(&answer).expect("an answer"))
}

fn from<T: DeserializeOwned>(value: &serde_json::Value) -> T {
    serde_json::from_value(value.clone()).expect("a request")
}
