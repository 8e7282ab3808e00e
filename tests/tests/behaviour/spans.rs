//! The spans of waiting and holding. Each test has its own process, because it installs a subscriber.

use std::{
    fmt::{Debug, Write},
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::{Locker, LossReason, MemoryLock, OnLost, testing::lose};
use tasklock_tests::child::in_own_process;
use tokio::time::{sleep, timeout};
use tracing::{
    Instrument, Subscriber,
    field::{Field, Visit},
    info_span,
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{
    Layer,
    layer::{Context, SubscriberExt},
    registry::LookupSpan,
};

const SECOND: Duration = Duration::from_secs(1);

/// One line for each span that has closed: its ancestors, its fields and its duration.
#[derive(Clone, Default)]
struct Tree(Arc<Mutex<Vec<String>>>);

struct Fields(String, tokio::time::Instant);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {field}={}", format!("{value:?}").trim_matches('"')).unwrap();
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Tree {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, cx: Context<'_, S>) {
        let mut fields = Fields(String::new(), tokio::time::Instant::now());
        attributes.record(&mut fields);
        cx.span(id).unwrap().extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, cx: Context<'_, S>) {
        values.record(cx.span(id).unwrap().extensions_mut().get_mut::<Fields>().unwrap());
    }

    fn on_close(&self, id: Id, cx: Context<'_, S>) {
        let span = cx.span(&id).unwrap();
        let path: Vec<_> = span.scope().from_root().map(|span| span.name()).collect();
        let Fields(fields, start) = span.extensions_mut().remove().unwrap();
        self.0.lock().unwrap().push(format!("{}{fields} {}s", path.join(" > "), start.elapsed().as_secs()));
    }
}

/// Returns the spans of `test`, with the time paused.
fn traced<T>(test: impl AsyncFnOnce() -> T) -> (Vec<String>, T) {
    let tree = Tree::default();
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(tree.clone())).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let result = runtime.block_on(test());
    (std::mem::take(&mut tree.0.lock().unwrap()), result)
}

#[test]
fn the_tree_of_a_request_that_waited() {
    let body = || {
        let (spans, token) = traced(async || {
            let lock = Locker::new(MemoryLock::new()).unwrap();
            let before = lock.acquire("doc:7").await.unwrap();
            tokio::spawn(async move {
                sleep(2 * SECOND).await;
                drop(before);
            });
            let request = lock.synchronized_with("doc:7", async |lease| {
                // Long enough for renewals, which have no span.
                sleep(40 * SECOND).instrument(info_span!("query")).await;
                lease.fencing_token()
            });
            request.instrument(info_span!("request")).await.unwrap()
        });
        let expected = [
            format!("request > tasklock.acquire key=doc:7 backend=memory token={token} 2s"),
            "request > tasklock.hold > query 40s".to_owned(),
            format!("request > tasklock.hold key=doc:7 backend=memory token={token} 40s"),
            "request 42s".to_owned(),
        ];
        assert_eq!(spans[1..], expected);
    };
    in_own_process(|_| (), body);
}

#[test]
fn a_detached_body_keeps_the_span_of_its_caller() {
    let body = || {
        let (spans, ()) = traced(async || {
            let lock = Locker::new(MemoryLock::new()).unwrap();
            let request = lock.synchronized_detached("doc:7", async {
                sleep(2 * SECOND).await;
                sleep(SECOND).instrument(info_span!("commit")).await;
            });
            timeout(SECOND, request).instrument(info_span!("request")).await.unwrap_err();
            sleep(5 * SECOND).await;
        });
        assert_eq!(spans[1], "request > tasklock.hold > commit 1s");
    };
    in_own_process(|_| (), body);
}

#[test]
fn failures_have_an_error_type() {
    let body = || {
        let (spans, ()) = traced(async || {
            let lock = Locker::new(MemoryLock::new()).unwrap();
            let _held = lock.acquire("a").await.unwrap();
            lock.acquire_if_free("a").await.unwrap();
            lock.all(["a", "b"]).wait(SECOND).acquire().await.unwrap_err();
            timeout(SECOND, lock.acquire("a")).await.unwrap_err();
            let loses = async |key| _ = lose(&lock, key, LossReason::Revoked);
            let cancelled = lock.all(["c", "d"]);
            cancelled.synchronized(async { (loses("c").await, pending::<()>().await) }).await.unwrap_err();
            lock.key("e").on_lost(OnLost::Finish).synchronized(loses("e")).await.unwrap();
        });
        let failed: Vec<_> = spans.iter().filter(|span| span.contains("error.type")).collect();
        let expected = [
            "tasklock.acquire key=a backend=memory error.type=held 0s",
            "tasklock.acquire key=a, b backend=memory error.type=timeout otel.status_code=error 1s",
            "tasklock.acquire key=a backend=memory error.type=cancelled 1s",
            "tasklock.hold key=c, d backend=memory error.type=lost otel.status_code=error 0s",
        ];
        assert_eq!(failed[..4], expected);
        assert!(failed[4].starts_with("tasklock.hold key=e ") && failed[4].contains("=lost otel"), "{failed:?}");
    };
    in_own_process(|_| (), body);
}

#[test]
fn spans_obey_redact_keys() {
    let body = || {
        let (spans, ()) = traced(async || {
            let lock = Locker::builder(MemoryLock::new()).redact_keys().build().unwrap();
            lock.synchronized("patient:ada", async {}).await.unwrap();
            lock.all((0..10).map(|number| format!("patient:{number}"))).synchronized(async {}).await.unwrap();
        });
        assert!(spans.iter().all(|span| span.contains("key=#") && !span.contains("patient")), "{spans:?}");
        assert!(spans.len() == 4 && spans[3].contains(", and 2 more "), "{spans:?}");
    };
    in_own_process(|_| (), body);
}
