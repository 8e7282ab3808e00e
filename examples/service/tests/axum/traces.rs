//! The spans, as OpenTelemetry exports them.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use opentelemetry::trace::{Status, TracerProvider as _};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use tasklock::{Locker, MemoryLock};
use tracing::Instrument as _;
use tracing_subscriber::prelude::*;

#[derive(Clone, Debug, Default)]
struct Collector(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Collector {
    async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().expect("no panic").extend(spans);
        Ok(())
    }
}

#[tokio::test]
async fn a_failed_acquisition_and_a_lost_lock_have_the_status_error() {
    let collector = Collector::default();
    let traces = SdkTracerProvider::builder().with_simple_exporter(collector.clone()).build();
    // For the whole process, because tracing may drop the spans of a subscriber for one thread while other threads have none.
    tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(traces.tracer("test"))).init();
    let lock = Locker::new(MemoryLock::new()).expect("a locker");
    let request = async {
        let _held = lock.acquire("a").await.expect("a free lock");
        assert!(lock.acquire_if_free("a").await.expect("a store").is_none());
        lock.key("a").wait(Duration::from_millis(1)).acquire().await.expect_err("a timeout");
        let hangs = lock.key("b").max_hold(Duration::from_secs(1)).synchronized(std::future::pending::<()>());
        hangs.await.expect_err("a loss");
    };
    request.instrument(tracing::info_span!("request")).await;

    let spans = collector.0.lock().expect("no panic").clone();
    let request = spans.iter().find(|span| span.name == "request").expect("the request").span_context.span_id();
    let children = spans.iter().filter(|span| span.parent_span_id == request);
    let seen: Vec<_> = children.map(|span| (&*span.name, matches!(span.status, Status::Error { .. }))).collect();
    let acquire = |is_error| ("tasklock.acquire", is_error);
    assert_eq!(seen, [acquire(false), acquire(false), acquire(true), acquire(false), ("tasklock.hold", true)]);
}
