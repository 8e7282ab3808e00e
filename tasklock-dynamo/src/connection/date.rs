//! [`DateReader`]: reads DynamoDB's time from the header `Date` of a reply.

use std::{
    error::Error,
    sync::{Arc, Mutex},
    time::Duration,
};

use aws_sdk_dynamodb::{
    config::{ConfigBag, Intercept, RuntimeComponents, interceptors::BeforeDeserializationInterceptorContextRef},
    primitives::{DateTime, DateTimeFormat},
};
use tasklock_core::{
    __private::lock,
    backend::{Clock, Mono},
};

use super::store_clock::StoreClock;
use crate::layout::{Item, reply_time::ReplyTime};

/// An item from a reply, together with the time of that reply.
pub(crate) struct Snapshot {
    pub(crate) item: Item,
    /// `None` if the reply has no valid header `Date`.
    pub(crate) time: Option<ReplyTime>,
}

/// An interceptor that captures the `Date` header of one SDK call, because the SDK's output types omit headers.
#[derive(Debug, Clone)]
pub(crate) struct DateReader {
    clock: Clock,
    sent: Mono,
    /// The `Date` of the latest reply. A call has several replies if the client retries.
    date: Arc<Mutex<Option<Duration>>>,
}

impl DateReader {
    /// Starts timing the round trip. Call this before the request is sent.
    pub(crate) fn start() -> Self {
        let clock = Clock::current();
        DateReader { clock, sent: clock.now(), date: Arc::default() }
    }

    /// Returns the time of the reply, and records it in `store_clock`. Call this only for DynamoDB's own replies: an
    /// error may come from a proxy.
    pub(crate) fn finish(&self, store_clock: &mut StoreClock) -> Option<ReplyTime> {
        let now = self.clock.now();
        let time = lock(&self.date).map(|date| ReplyTime::new(date, now.since(self.sent)));
        store_clock.record(time, now);
        time
    }
}

impl Intercept for DateReader {
    fn name(&self) -> &'static str {
        "DateReader"
    }

    fn read_after_transmit(
        &self,
        context: &BeforeDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        *lock(&self.date) = context.response().headers().get("date").and_then(since_1970);
        Ok(())
    }
}

fn since_1970(header: &str) -> Option<Duration> {
    let date = DateTime::from_str(header, DateTimeFormat::HttpDate).ok()?;
    u64::try_from(date.secs()).ok().map(Duration::from_secs)
}
