//! Parameters are dropped under the lock, in the same order as without the macro.

#![deny(warnings)]

use std::{
    pin::Pin,
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use tasklock::{LockError, Locker, MemoryLock, blocking, current, scope, synchronized};
use tokio::{task::JoinError, time::timeout};

type Done = Result<u8, LockError>;

/// The names of the dropped values. A name is in capitals if its value was dropped under a lock.
#[derive(Clone, Default)]
struct Drops(Arc<Mutex<String>>);

impl Drops {
    fn noted(&self, name: char) -> Noted {
        Noted(name, self.clone())
    }

    fn report(&self, name: char) -> Report {
        Report { id: 7, rows: 3, seconds: 5, ttl: Duration::from_secs(9), _out: self.noted(name) }
    }

    fn take(&self) -> String {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

struct Noted(char, Drops);

impl Drop for Noted {
    fn drop(&mut self) {
        self.1.0.lock().unwrap().push(if current().is_some() { self.0.to_ascii_uppercase() } else { self.0 });
    }
}

struct Report {
    id: u8,
    rows: u8,
    seconds: u64,
    ttl: Duration,
    _out: Noted,
}

impl Report {
    fn name(&self) -> String {
        format!("report={}", self.id)
    }

    fn into_name(self) -> String {
        self.name()
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}

async fn locked<T>(call: impl Future<Output = T>) -> T {
    scope(Locker::new(MemoryLock::new()).unwrap(), call).await
}

/// Declares a method with these attributes, and with a parameter of each kind.
macro_rules! with_each_parameter {
    ($(#[$attribute:meta])* [$($start:tt)+]) => {
        $(#[$attribute])*
        #[expect(unused_variables)]
        $($start)+(self, unused: Noted, _: Noted, _guard: Noted, (left, right): (Noted, Noted), shadowed: Report) -> Done {
            let shadowed = shadowed.rows;
            Ok(shadowed + self.rows + u8::from(right.0 == left.0))
        }
    };
}

macro_rules! call {
    ($drops:ident, $method:path) => {{
        let [b, c, d, e, f] = ['b', 'c', 'd', 'e', 'f'].map(|name| $drops.noted(name));
        $method($drops.report('a'), b, c, d, (e, f), $drops.report('g'))
    }};
}

impl Report {
    with_each_parameter!([async fn plain]);
    with_each_parameter!([fn plain_blocking]);
    with_each_parameter!(#[synchronized(key = "job")] [async fn locked]);
    with_each_parameter!(#[synchronized(key = "job", detach)] [async fn detached]);
    with_each_parameter!(#[synchronized(key = "job", blocking, lock = blocking_locker())] [fn locked_blocking]);
}

fn blocking_locker() -> blocking::Locker {
    blocking::Locker::start(async { Locker::new(MemoryLock::new()) }).unwrap()
}

#[tokio::test]
async fn an_async_function_drops_each_kind_of_parameter_under_its_lock() {
    let drops = Drops::default();
    call!(drops, Report::plain).await.unwrap();
    let usual = drops.take().to_uppercase();
    locked(call!(drops, Report::locked)).await.unwrap();
    assert_eq!(drops.take(), usual);
    locked(call!(drops, Report::detached)).await.unwrap();
    // A detached body drops a shadowed parameter last if it uses one of its fields.
    assert_eq!(drops.take(), usual.replace('G', "") + "G");
}

#[test]
fn a_blocking_function_drops_each_kind_of_parameter_under_its_lock() {
    let drops = Drops::default();
    call!(drops, Report::plain_blocking).unwrap();
    let usual = drops.take().to_uppercase();
    call!(drops, Report::locked_blocking).unwrap();
    assert_eq!(drops.take(), usual);

    #[synchronized(key = "job", blocking, lock = blocking_locker())]
    fn makes_a_future(_guard: Noted) -> impl Future<Output = Done> {
        std::future::ready(Ok(1))
    }
    drop(makes_a_future(drops.noted('a')));
    assert_eq!(drops.take(), "A");
}

#[tokio::test]
async fn a_trait_method_drops_its_parameters_under_its_lock() {
    #[async_trait]
    trait Boxed {
        async fn plain(self, first: Noted, second: Noted, third: Report) -> Done;
        async fn locked(self, first: Noted, second: Noted, third: Report) -> Done;
    }
    #[async_trait]
    impl Boxed for Report {
        async fn plain(self, _: Noted, _guard: Noted, third: Report) -> Done {
            Ok(self.rows + third.rows)
        }
        #[synchronized("report={self.id}")]
        async fn locked(self, _: Noted, _guard: Noted, third: Report) -> Done {
            Ok(self.rows + third.rows)
        }
    }
    trait Native {
        async fn finish(self, guard: Noted) -> Done;
    }
    impl Native for Report {
        #[synchronized("report={self.id}")]
        #[tracing_attributes::instrument(skip_all)]
        async fn finish(self, _: Noted) -> Done {
            Ok(self.rows)
        }
    }
    let drops = Drops::default();
    Boxed::plain(drops.report('a'), drops.noted('b'), drops.noted('c'), drops.report('d')).await.unwrap();
    let usual = drops.take().to_uppercase();
    locked(Boxed::locked(drops.report('a'), drops.noted('b'), drops.noted('c'), drops.report('d'))).await.unwrap();
    assert_eq!(drops.take(), usual);
    locked(drops.report('a').finish(drops.noted('b'))).await.unwrap();
    assert_eq!(drops.take(), "BA");
}

#[tokio::test]
async fn a_parameter_that_options_only_read_is_dropped_under_the_lock() {
    #[synchronized(key = format!("report={}", report.id), max_hold = report.ttl, wait = Duration::from_secs(report.seconds))]
    async fn fields(report: Report) -> Done {
        Ok(1)
    }
    #[synchronized(key = report.name())]
    async fn method(report: Report) -> Done {
        Ok(report.rows)
    }
    // The future must not capture `_local`, which is not `Send`.
    #[synchronized("report")]
    fn boxed(report: Report, _local: Rc<()>) -> Pin<Box<dyn Future<Output = Done> + Send>> {
        Box::pin(async move { Ok(1) })
    }
    let drops = Drops::default();
    locked(fields(drops.report('a'))).await.unwrap();
    locked(method(drops.report('b'))).await.unwrap();
    locked(boxed(drops.report('c'), Rc::new(()))).await.unwrap();
    assert_eq!(drops.take(), "ABC");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_body_drops_its_parameters_under_the_lock() {
    #[synchronized(key = "job")]
    async fn hangs(_first: Noted, _: Noted) -> Done {
        std::future::pending().await
    }
    let drops = Drops::default();
    locked(timeout(Duration::from_secs(1), hangs(drops.noted('a'), drops.noted('b')))).await.unwrap_err();
    assert_eq!(drops.take(), "BA");
}

#[tokio::test]
async fn a_parameter_that_cannot_move_into_the_body_stays_outside() {
    #[synchronized(key = "job", on_error = |_| Ok(report.name().len() as u8))]
    async fn for_the_error(report: Report, _guard: Noted) -> Done {
        Ok(report.rows)
    }
    #[synchronized(key = report.into_name())]
    async fn consumed(report: Report, _guard: Noted) -> Done {
        Ok(1)
    }
    #[synchronized(key = format!("job={}", String::from(pair.0)))]
    async fn partly_consumed(pair: (Box<str>, Noted), #[expect(unused_variables)] unused: Noted) -> Done {
        Ok(1)
    }
    let drops = Drops::default();
    locked(for_the_error(drops.report('a'), drops.noted('b'))).await.unwrap();
    assert_eq!(drops.take(), "Ba");
    locked(consumed(drops.report('a'), drops.noted('b'))).await.unwrap();
    assert_eq!(drops.take(), "aB");
    locked(partly_consumed(("report".into(), drops.noted('a')), drops.noted('b'))).await.unwrap();
    assert_eq!(drops.take(), "Ba");
}

#[tokio::test]
async fn a_capture_causes_no_error_and_no_warning() {
    struct Limit(u64);
    impl From<Limit> for Duration {
        fn from(limit: Limit) -> Self {
            Duration::from_secs(limit.0)
        }
    }
    type Width = usize;
    #[synchronized(key = "job", wait = wait, ttl = Duration::from(limits.0))]
    async fn converts(wait: impl Into<tasklock::Wait>, limits: (Limit, u8), width: Width) -> Done {
        Ok(format!("{:width$}", 1).len() as u8)
    }
    #[synchronized(key = format!("job={}", maybe.0.is_none_or(|limit| limit.0 > 1)))]
    #[expect(unused_variables)]
    #[tracing_attributes::instrument(skip_all)]
    async fn consumes(maybe: (Option<Limit>, u8), unused: Limit) -> Done {
        Ok(1)
    }
    #[synchronized(key = "job")]
    async fn expects(#[cfg_attr(test, expect(unused_variables))] unused: Limit) -> Done {
        Ok(1)
    }
    assert_eq!(locked(converts(Duration::from_secs(1), (Limit(9), 0), 3)).await.unwrap(), 3);
    locked(consumes((None, 0), Limit(9))).await.unwrap();
    locked(expects(Limit(9))).await.unwrap();
}

#[tokio::test]
async fn a_function_that_returns_a_spawned_task_fails() {
    #[synchronized(key = "job", on_error = |error| Ok(error.to_string()))]
    fn spawns() -> impl Future<Output = Result<String, JoinError>> {
        tokio::spawn(async { String::new() })
    }
    assert!(locked(spawns()).await.unwrap().contains("already runs without the lock"));
}
