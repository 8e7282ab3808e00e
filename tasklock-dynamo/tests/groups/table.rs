//! [`Table`]: an emulator whose network loses, delays and repeats writes.

use std::{
    num::NonZeroU32,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use aws_sdk_dynamodb::{
    Client, Config,
    config::{BehaviorVersion, Credentials, Region, retry::RetryConfig},
};
use aws_smithy_http_client::test_util::infallible_client_fn;
use dynoxide::{Database, DynoxideError};
use serde_json::{Value, from_value, json, to_value};
use tasklock_core::{
    Ttl,
    backend::{Clock, Intent, LeaseId, Mode, Request},
    inspect::Owner,
    keys::Key,
};
use tasklock_dynamo::DynamoLock;

pub(crate) const KEY: &str = "job";
pub(crate) const PERMIT: Mode = Mode::Permit { of: NonZeroU32::new(2).unwrap() };

#[derive(Clone)]
pub(crate) struct Table {
    database: Database,
    network: Arc<Mutex<Network>>,
}

#[derive(Default)]
pub(crate) struct Network {
    /// What happens to the next write.
    pub(crate) next: Option<Fault>,
    /// Writes that have not arrived.
    pub(crate) late: Vec<Value>,
    pub(crate) requests: usize,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Fault {
    LoseReply,
    /// The client gets no reply.
    Delay,
    /// The client gets its reply, and a copy of the request arrives later.
    Repeat,
}

impl Table {
    pub(crate) fn new() -> Self {
        let database = Database::memory().unwrap();
        let table = json!({
            "TableName": "locks", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
        });
        database.create_table(from_value(table).unwrap()).unwrap();
        Table { database, network: Arc::default() }
    }

    /// Returns a client that has seen nothing.
    pub(crate) fn client(&self) -> DynamoLock {
        let table = self.clone();
        let http = infallible_client_fn(move |request| {
            let body: Value = serde_json::from_slice(request.body().bytes().unwrap()).unwrap();
            let (status, body) = match table.send(body) {
                Some(Ok(reply)) => (200, reply.to_string()),
                Some(Err(error)) => (error.status_code(), error.to_json()),
                None => (500, json!({"__type": "InternalServerError"}).to_string()),
            };
            http::Response::builder().status(status).body(body).unwrap()
        });
        let config = Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::new("us-east-1"))
            .credentials_provider(Credentials::new("test", "test", None, None, "tests"))
            .endpoint_url("http://127.0.0.1")
            .retry_config(RetryConfig::disabled());
        DynamoLock::new(Client::from_conf(config.http_client(http).build()), "locks").unwrap()
    }

    /// Sends a read or a write through the network. `None`: there is no reply.
    pub(crate) fn send(&self, request: Value) -> Option<Result<Value, DynoxideError>> {
        self.network().requests += 1;
        if request.get("UpdateExpression").is_none() {
            return Some(self.database.get_item(from_value(request).unwrap()).map(|reply| to_value(reply).unwrap()));
        }
        let fault = self.network().next.take();
        if matches!(fault, Some(Fault::Delay | Fault::Repeat)) {
            self.network().late.push(request.clone());
        }
        let reply = (fault != Some(Fault::Delay)).then(|| self.write(request));
        reply.filter(|_| fault != Some(Fault::LoseReply))
    }

    pub(crate) fn write(&self, request: Value) -> Result<Value, DynoxideError> {
        self.database.update_item(from_value(request).unwrap()).map(|reply| to_value(reply).unwrap())
    }

    /// Lets a late write arrive.
    pub(crate) fn deliver(&self, index: usize) {
        let request = self.network().late.remove(index);
        _ = self.write(request);
    }

    pub(crate) fn item(&self) -> Value {
        to_value(self.database.get_item(from_value(address()).unwrap()).unwrap().item).unwrap()
    }

    /// Deletes the item, as the time to live does after 30 days without use.
    pub(crate) fn purge(&self) {
        self.database.delete_item(from_value(address()).unwrap()).unwrap();
    }

    pub(crate) fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }
}

pub(crate) fn address() -> Value {
    json!({"TableName": "locks", "Key": {"pk": {"S": KEY}}})
}

pub(crate) fn request(mode: Mode, ttl: impl Into<Ttl>) -> Request {
    let (key, now) = (Key::new(KEY).unwrap(), Clock::current().now());
    let mut request = Request::new(key, LeaseId::fresh(), ttl.into(), Intent::Try, Owner::this_process(), now);
    request.mode = mode;
    request
}

pub(crate) fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
