//! The client for DynamoDB, and the requests that locks need: a consistent read, a conditional write and a scan.

mod checkup;
pub(crate) mod client;
mod credentials;
mod date;
mod endpoint;
mod profile;
mod repeat;
mod store_clock;

use std::{
    error::Error,
    future::Future,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use aws_sdk_dynamodb::{
    Client,
    error::{ProvideErrorMetadata, SdkError},
    operation::{get_item::builders::GetItemFluentBuilder, update_item::UpdateItemError},
    types::{ReturnValue, ReturnValuesOnConditionCheckFailure},
};
use tasklock_aws::{sdk::MissingProvider, with_fresh_signature};
use tasklock_core::{
    __private::{lock, reply_within},
    backend::{BackendError, Keys},
};

pub(crate) use self::date::{DateReader, Snapshot};
use self::{
    endpoint::Endpoint,
    repeat::{OnlyRejections, retry_if},
    store_clock::StoreClock,
};
use crate::{
    error::DynamoError,
    layout::{self, Change, Item, reply_time::ReplyTime},
};

/// The number of items that one page of a scan reads. DynamoDB takes some milliseconds for them.
const PAGE: i32 = 500;

/// A table, and the client that reaches it.
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// The client for writes, and the timeout that this crate applies in place of the SDK's. The SDK's timeout would
    /// also abort a slow renewal.
    writer: (Client, Duration),
    /// The same, but the SDK retries only a write that DynamoDB has rejected.
    unrepeated_writer: (Client, Duration),
    pub(crate) table: String,
    /// Whether the SDK client retries failed requests. If so, a reply may belong to a retry.
    pub(crate) repeats: bool,
    /// Whether AWS has accepted the credentials before.
    was_accepted: AtomicBool,
    endpoint: Endpoint,
    clock: Mutex<StoreClock>,
}

/// The result of a conditional write.
pub(crate) enum Written {
    Done(Option<Snapshot>),
    /// The condition was false. Contains the current item, unless it does not exist or an emulator omits it.
    Refused(Option<Snapshot>),
}

impl Connection {
    pub(crate) fn new(client: Client, table: String) -> Self {
        let endpoint = Endpoint::default();
        let config = client.config().to_builder().interceptor(MissingProvider).interceptor(endpoint.clone());
        let client = Client::from_conf(config.build());
        let repeats = client.config().retry_config().is_none_or(|retry| retry.max_attempts() > 1);
        let writer = match client.config().timeout_config().filter(|_| !repeats) {
            Some(limits) => {
                let others = limits.to_builder().disable_operation_attempt_timeout().build();
                let writer = Client::from_conf(client.config().to_builder().timeout_config(others).build());
                (writer, limits.operation_attempt_timeout().unwrap_or(Duration::MAX))
            }
            None => (client.clone(), Duration::MAX),
        };
        let unrepeated = Client::from_conf(writer.0.config().to_builder().retry_classifier(OnlyRejections).build());
        Connection {
            client,
            unrepeated_writer: (unrepeated, writer.1),
            writer,
            table,
            repeats,
            was_accepted: AtomicBool::new(false),
            endpoint,
            clock: Mutex::default(),
        }
    }

    pub(crate) fn clock(&self) -> MutexGuard<'_, StoreClock> {
        lock(&self.clock)
    }

    /// Classifies an error of the SDK.
    pub(crate) fn failure<E>(&self, action: &'static str, error: &SdkError<E>) -> DynamoError
    where
        E: Error + ProvideErrorMetadata + 'static,
    {
        DynamoError::from_sdk(action, &self.table, self.endpoint.get(), error)
    }

    /// Retries a request after temporary errors. The request must do no harm if it takes effect twice.
    pub(crate) async fn repeat<T, F>(&self, request: impl Fn() -> F + Send + Sync) -> Result<T, DynamoError>
    where
        F: Future<Output = Result<T, DynamoError>> + Send,
    {
        retry_if(|error| self.is_temporary(error), request).await
    }

    /// As [`repeat`](Connection::repeat), for a call of the SDK.
    pub(crate) async fn send_with_retries<T, E, F>(
        &self,
        action: &'static str,
        send: impl Fn() -> F + Send + Sync,
    ) -> Result<T, DynamoError>
    where
        E: Error + ProvideErrorMetadata + 'static,
        F: Future<Output = Result<T, SdkError<E>>> + Send,
    {
        let send_once = || async { send().await.map_err(|error| self.failure(action, &error)) };
        self.repeat(|| with_fresh_signature(DynamoError::is_clock_error, send_once)).await
    }

    /// Writes, and retries the write after temporary errors that had no effect. No other retry is allowed, because it
    /// would hide a lost reply.
    pub(crate) async fn write_at_most_once(&self, key: &str, change: Change) -> Result<Written, DynamoError> {
        let had_no_effect =
            |error: &DynamoError| self.is_temporary(error) && !matches!(error, DynamoError::Unanswered { .. });
        let send = || self.write_once(&self.unrepeated_writer, key, change.clone(), ReturnValue::None);
        Ok(retry_if(had_no_effect, || with_fresh_signature(DynamoError::is_clock_error, send)).await?.0)
    }

    /// Checks access to the table by reading a key that no lock uses.
    pub(crate) async fn check(&self) -> Result<(), DynamoError> {
        let Connection { client, table, .. } = self;
        let get = client.get_item().table_name(table).key(layout::KEY, layout::key(layout::UNUSED_KEY));
        self.get(get).await.map_err(DynamoError::with_check_key_hint)?;
        self.was_accepted.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) async fn write(&self, key: &str, change: Change, reply: ReturnValue) -> Result<Written, DynamoError> {
        Ok(self.write_with_time(key, change, reply).await?.0)
    }

    /// Like `write`, but also returns the time of the reply, even if the reply contains no item.
    pub(crate) async fn write_with_time(
        &self,
        key: &str,
        change: Change,
        reply: ReturnValue,
    ) -> Result<(Written, Option<ReplyTime>), DynamoError> {
        let send = || self.write_once(&self.writer, key, change.clone(), reply.clone());
        with_fresh_signature(DynamoError::is_clock_error, send).await
    }

    async fn write_once(
        &self,
        (client, limit): &(Client, Duration),
        key: &str,
        change: Change,
        reply: ReturnValue,
    ) -> Result<(Written, Option<ReplyTime>), DynamoError> {
        let date = DateReader::start();
        let write = client
            .update_item()
            .table_name(&self.table)
            .key(layout::KEY, layout::key(key))
            .update_expression(change.update)
            .condition_expression(change.condition)
            .set_expression_attribute_values(Some(change.values))
            .return_values(reply)
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .customize()
            .interceptor(date.clone())
            .send();
        match reply_within(*limit, write).await.ok_or_else(|| DynamoError::unanswered_write(*limit))? {
            Ok(output) => {
                self.was_accepted.store(true, Ordering::Relaxed);
                let time = date.finish(&mut self.clock());
                Ok((Written::Done(output.attributes.map(|item| Snapshot { item, time })), time))
            }
            Err(SdkError::ServiceError(refused)) if refused.err().is_conditional_check_failed_exception() => {
                let time = date.finish(&mut self.clock());
                let item = match refused.into_err() {
                    UpdateItemError::ConditionalCheckFailedException(refused) => refused.item,
                    _ => None,
                };
                Ok((Written::Refused(item.map(|item| Snapshot { item, time })), time))
            }
            Err(error) => Err(self.name_damaged_item(key, self.failure("UpdateItem", &error))),
        }
    }

    pub(crate) async fn read(&self, key: &str) -> Result<Option<Snapshot>, DynamoError> {
        let Connection { client, table, .. } = self;
        let get = client.get_item().table_name(table).key(layout::KEY, layout::key(key)).consistent_read(true);
        self.get(get).await
    }

    async fn get(&self, get: GetItemFluentBuilder) -> Result<Option<Snapshot>, DynamoError> {
        with_fresh_signature(DynamoError::is_clock_error, || self.get_once(get.clone())).await
    }

    async fn get_once(&self, get: GetItemFluentBuilder) -> Result<Option<Snapshot>, DynamoError> {
        let date = DateReader::start();
        let get = get.customize().interceptor(date.clone());
        let output = get.send().await.map_err(|error| self.failure("GetItem", &error))?;
        let time = date.finish(&mut self.clock());
        Ok(output.item.map(|item| Snapshot { item, time }))
    }

    /// Reads one page of the table, and returns the keys of the held locks on it.
    pub(crate) async fn scan(&self, from: Option<&str>) -> Result<Keys, DynamoError> {
        let Connection { client, table, .. } = self;
        let start = from.map(|from| Item::from([(layout::KEY.to_owned(), layout::key(from))]));
        let scan = client
            .scan()
            .table_name(table)
            .set_exclusive_start_key(start)
            .limit(PAGE)
            .projection_expression(layout::KEY)
            .filter_expression(layout::IS_HELD)
            // An eventually consistent scan could miss a lock that was just acquired.
            .consistent_read(true);
        let output = self.send_with_retries("Scan", || scan.clone().send()).await?;
        let key = |item: &Item| item.get(layout::KEY)?.as_s().ok().cloned();
        let next = output.last_evaluated_key.as_ref().and_then(key);
        Ok(Keys { keys: output.items().iter().filter_map(key).collect(), next })
    }

    /// If DynamoDB rejected a write because an attribute has the wrong type, its message does not name the item. This
    /// method adds the key.
    pub(crate) fn name_damaged_item(&self, key: &str, error: DynamoError) -> DynamoError {
        match error {
            DynamoError::Refused { code, message, .. }
                if code == "ValidationException" && message.contains("incorrect data type") =>
            {
                let what = "`hb`, `tok` or `gone` has the wrong type".to_owned();
                DynamoError::Damaged { table: self.table.clone(), key: key.to_owned(), what }
            }
            other => other,
        }
    }

    /// Converts an error to a `BackendError`. If the SDK client retries, the error only describes the last request, and
    /// an earlier request may have taken effect.
    pub(crate) fn backend_error(&self, error: DynamoError) -> BackendError {
        if self.repeats && error.is_retryable() {
            return BackendError::unknown(error.to_string()).with_source(error.with_bare_code());
        }
        if self.is_temporary(&error) && !error.is_retryable() {
            return BackendError::transient(error.to_string()).with_source(error);
        }
        error.into()
    }

    /// Whether a retry may succeed. Rejected credentials count as temporary once AWS has accepted this client, because
    /// new credentials take a few seconds to reach all AWS servers.
    fn is_temporary(&self, error: &DynamoError) -> bool {
        error.is_retryable()
            || matches!(error, DynamoError::Credentials { .. }) && self.was_accepted.load(Ordering::Relaxed)
    }
}
