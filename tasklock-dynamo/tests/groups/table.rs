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
use futures_util::FutureExt as _;
use serde_json::{Value, from_value, json, to_value};
use tasklock_core::{
    Ttl,
    backend::{Clock, Intent, LeaseId, Mode, Request},
    inspect::Owner,
    keys::Key,
};
use tasklock_dynamo::DynamoLock;
use tokio::time::{Instant, advance};

use crate::clocks::Clocks;

pub(crate) const KEY: &str = "job";
pub(crate) const PERMIT: Mode = Mode::Permit { of: NonZeroU32::new(2).unwrap() };

#[derive(Clone)]
pub(crate) struct Table {
    database: Database,
    network: Arc<Mutex<Network>>,
    started: Instant,
}

#[derive(Default)]
pub(crate) struct Network {
    /// What happens to the next write.
    pub(crate) next: Option<Fault>,
    /// The next request waits this long at the server, after its `Date` was set. The late writes overtake it.
    pub(crate) slow: Option<Duration>,
    /// Writes that have not arrived.
    pub(crate) late: Vec<Value>,
    /// Without those of `check`.
    pub(crate) requests: usize,
    /// The writes that set the mark of a waiting writer.
    pub(crate) marks: usize,
    /// What happens to each of those writes.
    pub(crate) fault_of_marks: Option<Fault>,
    /// The request with this number is throttled.
    pub(crate) throttled: Option<usize>,
    pub(crate) dates: Dates,
    /// Refusals lack the item, as with some emulators.
    pub(crate) hides_items: bool,
    /// The sum of all freezes.
    frozen: Duration,
}

/// What a proxy does to the header `Date` of all replies.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) enum Dates {
    #[default]
    Forwarded,
    Removed,
    /// By this many seconds.
    Shifted(i64),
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
        Table { database, network: Arc::default(), started: Instant::now() }
    }

    /// Returns a client that has seen nothing. Its replies have no `Date`, so it ignores stamps.
    pub(crate) fn client(&self) -> DynamoLock {
        self.connect(None)
    }

    /// Returns a client that has seen nothing, and whose clocks follow paused time.
    pub(crate) fn process(&self, clocks: Clocks) -> DynamoLock {
        self.connect(Some(clocks))
    }

    fn connect(&self, clocks: Option<Clocks>) -> DynamoLock {
        let table = self.clone();
        let frozen_before = self.network().frozen;
        let http = infallible_client_fn(move |request| {
            let clocks = clocks.map(|clocks| table.disturb(clocks, frozen_before));
            table.answer(serde_json::from_slice(request.body().bytes().unwrap()).unwrap(), clocks)
        });
        let config = Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::new("us-east-1"))
            .credentials_provider(Credentials::new("test", "test", None, None, "tests"))
            .endpoint_url("http://127.0.0.1")
            .retry_config(RetryConfig::disabled());
        DynamoLock::new(Client::from_conf(config.http_client(http).build()), "locks").unwrap()
    }

    /// Time passes for DynamoDB, while both clocks of all present processes stand still.
    pub(crate) fn freeze(&self, time: Duration) {
        self.network().frozen += time;
    }

    /// The true time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed() + self.network().frozen
    }

    /// Adds the errors from the proxy, and from the freezes since the start of a process.
    fn disturb(&self, clocks: Clocks, frozen_before: Duration) -> Clocks {
        let network = self.network();
        let missed = network.frozen.saturating_sub(frozen_before).as_secs() as i64;
        let date = match network.dates {
            Dates::Forwarded => clocks.date,
            Dates::Removed => None,
            Dates::Shifted(by) => clocks.date.map(|date| date + by),
        };
        Clocks { client: clocks.client - missed, date }
    }

    fn answer(&self, mut request: Value, clocks: Option<Clocks>) -> http::Response<String> {
        let mut response = http::Response::builder();
        if let Some(clocks) = clocks {
            clocks.translate_request(&mut request, self.elapsed());
            if let Some(date) = clocks.date_header(self.elapsed()) {
                response = response.header("date", date);
            }
        }
        if request["Key"]["pk"]["S"] == "\u{1}check" {
            return response.body("{}".to_owned()).unwrap();
        }
        let number = self.network().requests + 1;
        if self.network().throttled.take_if(|throttled| *throttled == number).is_some() {
            return response.status(400).body(json!({"__type": "ThrottlingException"}).to_string()).unwrap();
        }
        self.wait_if_slow();
        let (status, mut reply) = match self.send(request) {
            Some(Ok(reply)) => (200, reply),
            Some(Err(error)) => (error.status_code(), serde_json::from_str(&error.to_json()).unwrap()),
            None => (500, json!({"__type": "InternalServerError"})),
        };
        if status == 400 && self.network().hides_items {
            reply.as_object_mut().unwrap().remove("Item");
        }
        if let Some(clocks) = clocks {
            clocks.translate_reply(&mut reply, self.elapsed());
        }
        response.status(status).body(reply.to_string()).unwrap()
    }

    fn wait_if_slow(&self) {
        let Some(delay) = self.network().slow.take() else { return };
        // The first poll moves the clock.
        advance(delay).now_or_never();
        while !self.network().late.is_empty() {
            self.deliver(0);
        }
    }

    /// Sends a read or a write through the network. `None`: there is no reply.
    pub(crate) fn send(&self, request: Value) -> Option<Result<Value, DynoxideError>> {
        self.network().requests += 1;
        if request.get("TransactItems").is_some() {
            let reply = self.database.transact_write_items(from_value(request).unwrap());
            return Some(reply.map(|reply| to_value(reply).unwrap()));
        }
        if request.get("UpdateExpression").is_none() {
            return Some(self.database.get_item(from_value(request).unwrap()).map(|reply| to_value(reply).unwrap()));
        }
        let mut fault = self.network().next.take();
        if request["ExpressionAttributeValues"].get(":until").is_some() {
            self.network().marks += 1;
            fault = fault.or(self.network().fault_of_marks);
        }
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

    /// Dates the last write of a single holder back. [`Clocks`] does not translate the purge time.
    pub(crate) fn age_purge_time(&self, by: Duration) {
        let mut write = address();
        write["UpdateExpression"] = "SET purge_at = purge_at - :age".into();
        write["ExpressionAttributeValues"] = json!({":age": {"N": by.as_secs().to_string()}});
        self.write(write).unwrap();
    }

    pub(crate) fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }
}

/// The random numbers of a world, from its seed.
pub(crate) struct Dice(fastrand::Rng);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Dice(fastrand::Rng::with_seed(seed))
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0.usize(..limit)
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

pub(crate) fn address() -> Value {
    json!({"TableName": "locks", "Key": {"pk": {"S": KEY}}})
}

pub(crate) fn request(mode: Mode, ttl: impl Into<Ttl>) -> Request {
    let key = Key::new(KEY).unwrap();
    let now = Clock::current().now();
    let mut request = Request::new(key, LeaseId::fresh(), ttl.into(), Intent::Try, Owner::this_process(), now);
    request.mode = mode;
    request
}

pub(crate) fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
