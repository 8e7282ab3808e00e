//! Acquires several locks in one transaction: all of them or none.

use std::{collections::HashSet, time::Duration};

use aws_sdk_dynamodb::{
    error::SdkError,
    operation::transact_write_items::TransactWriteItemsError,
    types::{CancellationReason, ReturnValuesOnConditionCheckFailure, TransactWriteItem, Update},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use tasklock_aws::with_fresh_signature;
use tasklock_core::backend::{AcquireAllReply, Busy, Grant, LeaseId, Mode, Mono, Request};

use super::{
    Locks, MAX_CONCURRENT, MAX_TRANSACTION,
    attempt::{Status, checked_grant},
};
use crate::{
    connection::{DateReader, Snapshot},
    error::DynamoError,
    layout::{self, Change, reply_time::ReplyTime, stamp::Stamp},
};

const ACTION: &str = "TransactWriteItems";

/// The result of a transaction, with the time of its reply.
pub(super) enum Outcome {
    Committed(Option<ReplyTime>),
    /// Nothing was written. There is one reason for each write.
    Cancelled(Vec<CancellationReason>, Option<ReplyTime>),
}

impl Locks {
    pub(crate) async fn try_acquire_all(&self, requests: &[Request]) -> Result<AcquireAllReply, DynamoError> {
        check_requests(requests)?;
        if requests.is_empty() {
            return Ok(AcquireAllReply::Granted(Vec::new()));
        }
        match self.attempt_all(requests).await? {
            // Replace the dead holders with a second transaction now, because a caller that does not wait makes no
            // further attempt.
            AcquireAllReply::Busy(locks) if locks.iter().all(|(_, busy)| is_stale(busy)) => {
                self.attempt_all(requests).await
            }
            reply => Ok(reply),
        }
    }

    async fn attempt_all(&self, requests: &[Request]) -> Result<AcquireAllReply, DynamoError> {
        let sent = self.now();
        let stamp = self.connection.clock().stamp_for_grant(sent);
        let writes: Result<Vec<_>, _> = requests.iter().map(|request| self.acquisition(request, stamp)).collect();
        match self.send_transaction(writes?).await? {
            Outcome::Committed(time) => self.read_grants(requests, stamp, sent, time).await,
            Outcome::Cancelled(reasons, time) => self.explain_cancellation(requests, &reasons, time).await,
        }
    }

    pub(super) async fn send_transaction(&self, writes: Vec<TransactWriteItem>) -> Result<Outcome, DynamoError> {
        with_fresh_signature(DynamoError::is_clock_error, || self.transact_once(writes.clone())).await
    }

    async fn transact_once(&self, writes: Vec<TransactWriteItem>) -> Result<Outcome, DynamoError> {
        // Each call has a new idempotency token. With the token of an earlier call, DynamoDB would repeat
        // the old reply, even if the locks were released since. The lease IDs show whether an earlier call was granted.
        let call = self.connection.client.transact_write_items().set_transact_items(Some(writes));
        // Set the token explicitly, because copies of a process share the state of the SDK's generator.
        let call = call.client_request_token(LeaseId::fresh().to_string());
        let date = DateReader::start();
        let error = match call.customize().interceptor(date.clone()).send().await {
            Ok(_) => return Ok(Outcome::Committed(date.finish(&mut self.connection.clock()))),
            Err(error) => error,
        };
        if let SdkError::ServiceError(reply) = &error
            && let TransactWriteItemsError::TransactionCanceledException(cancelled) = reply.err()
        {
            let time = date.finish(&mut self.connection.clock());
            return Ok(Outcome::Cancelled(cancelled.cancellation_reasons().to_vec(), time));
        }
        Err(self.connection.failure(ACTION, &error))
    }

    fn acquisition(&self, request: &Request, stamp: Stamp) -> Result<TransactWriteItem, DynamoError> {
        self.transaction_item(request.key.as_str(), self.first_attempt(request, stamp))
    }

    /// Returns one write of a transaction.
    pub(super) fn transaction_item(&self, key: &str, change: Change) -> Result<TransactWriteItem, DynamoError> {
        let update = Update::builder()
            .table_name(&self.connection.table)
            .key(layout::KEY, layout::key(key))
            .update_expression(change.update)
            .condition_expression(change.condition)
            .set_expression_attribute_values(Some(change.values))
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .build();
        let malformed = |e: aws_sdk_dynamodb::error::BuildError| DynamoError::NotSent {
            action: ACTION,
            message: e.to_string(),
            passing: false,
        };
        Ok(TransactWriteItem::builder().update(update.map_err(malformed)?).build())
    }

    /// Returns the grants of a committed transaction. Its reply lacks the tokens, so they are read. Other clients
    /// cannot change the tokens while the locks are held.
    async fn read_grants(
        &self,
        requests: &[Request],
        stamp: Stamp,
        sent: Mono,
        time: Option<ReplyTime>,
    ) -> Result<AcquireAllReply, DynamoError> {
        let read = |request: Request| async move {
            let item = self.connection.read(request.key.as_str()).await?;
            match self.status(&request, item)? {
                Status::Granted(grant) => {
                    let check = stamp.check(request.ttl.duration(), sent, time);
                    Ok(checked_grant(&request, grant.token, check))
                }
                _ => Err(unknown_outcome("a lock was lost before its token was read")),
            }
        };
        // The locks are held now. The core retries a request with an unknown outcome, and then receives the grants.
        let unread = |error: DynamoError| unknown_outcome(&format!("the tokens were not read: {error}"));
        let grants = stream::iter(requests.iter().cloned()).map(read).buffered(MAX_CONCURRENT);
        Ok(AcquireAllReply::Granted(grants.try_collect().await.map_err(unread)?))
    }

    /// Returns the held locks that made the transaction fail. If an earlier attempt was granted, returns its grants.
    async fn explain_cancellation(
        &self,
        requests: &[Request],
        reasons: &[CancellationReason],
        time: Option<ReplyTime>,
    ) -> Result<AcquireAllReply, DynamoError> {
        let (mut granted, mut busy): (Vec<Grant>, Vec<(usize, Busy)>) = Default::default();
        for (n, request) in requests.iter().enumerate() {
            let Some(reason) = reasons.get(n) else {
                return Err(unknown_outcome("the transaction was cancelled without a reason"));
            };
            if !self.is_refused(request.key.as_str(), reason)? {
                continue;
            }
            let item = match reason.item() {
                Some(item) => Some(Snapshot { item: item.clone(), time }),
                None => self.connection.read(request.key.as_str()).await?,
            };
            match self.status(request, item)? {
                Status::Granted(grant) => granted.push(grant),
                Status::Busy(held) => busy.push((n, held)),
                Status::Open { is_free: false, .. } => busy.push((n, Busy::new(None, Some(Duration::ZERO)))),
                Status::Open { .. } => return Err(DynamoError::Conflict { action: ACTION }),
            }
        }
        // Core reports one of the locks, and `take_over` acts on its holder. So a stale lock must not hide a held one.
        if !busy.iter().all(|(_, busy)| is_stale(busy)) {
            busy.retain(|(_, busy)| !is_stale(busy));
        }
        match (granted.len(), busy.is_empty()) {
            (n, true) if n == requests.len() => Ok(AcquireAllReply::Granted(granted)),
            // Core releases the remaining locks when it gives up.
            (1.., true) => Err(unknown_outcome("an earlier attempt acquired the locks, and lost some of them")),
            (_, false) => Ok(AcquireAllReply::Busy(busy)),
            (0, true) => Err(DynamoError::Conflict { action: ACTION }),
        }
    }

    /// Returns whether the condition of this write was false. Fails if the transaction was cancelled for another
    /// reason.
    pub(super) fn is_refused(&self, key: &str, reason: &CancellationReason) -> Result<bool, DynamoError> {
        match reason.code().unwrap_or("None") {
            "None" => Ok(false),
            "ConditionalCheckFailed" => Ok(true),
            "TransactionConflict" => Err(DynamoError::Conflict { action: ACTION }),
            "ValidationError" => {
                let code = "ValidationException".to_owned();
                let message = reason.message().unwrap_or("").to_owned();
                Err(self.connection.name_damaged_item(key, DynamoError::Refused { action: ACTION, code, message }))
            }
            code => {
                let code = format!("{code}: {}", reason.message().unwrap_or("no message"));
                Err(DynamoError::Throttled { action: ACTION, code })
            }
        }
    }
}

/// Whether all holders of the lock are dead.
fn is_stale(busy: &Busy) -> bool {
    busy.holder.is_none() && busy.retry_in == Some(Duration::ZERO)
}

fn check_requests(requests: &[Request]) -> Result<(), DynamoError> {
    let unsupported = |what: String| Err(DynamoError::Unsupported { what });
    if requests.len() > MAX_TRANSACTION {
        return unsupported(format!("{} locks in one transaction: the limit is {MAX_TRANSACTION}", requests.len()));
    }
    let mut keys = HashSet::new();
    for request in requests {
        if request.mode != Mode::Exclusive {
            return unsupported(format!("a lock in mode {:?}", request.mode));
        }
        if !keys.insert(&request.key) {
            return unsupported(format!("the lock {:?} twice in one transaction", request.key.name()));
        }
    }
    Ok(())
}

fn unknown_outcome(message: &str) -> DynamoError {
    DynamoError::Unanswered { action: ACTION, message: message.to_owned() }
}
