//! Parameters are dropped under the lock, in the same order as without the macro.

#![deny(warnings)]

use std::{
    io::{self, BufWriter, Write},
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
    assert_eq!(drops.take(), usual);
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
        async fn detached(self, first: Noted, second: Noted, third: Report) -> Done;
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
        #[synchronized("report={self.id}", detach)]
        async fn detached(self, _: Noted, _guard: Noted, third: Report) -> Done {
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
    locked(Boxed::detached(drops.report('a'), drops.noted('b'), drops.noted('c'), drops.report('d'))).await.unwrap();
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

#[tokio::test]
async fn a_writer_flushes_under_the_lock_if_an_option_calls_a_method_of_another_field() {
    /// Notes a `w` for each write.
    struct File(Drops);
    impl Write for File {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            drop(self.0.noted('w'));
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    struct Config(Duration);
    impl Config {
        fn ttl(&self) -> Duration {
            self.0
        }
    }
    struct Export {
        config: Config,
        rows: u8,
        out: BufWriter<File>,
    }
    impl Export {
        #[synchronized(key = "export", ttl = self.config.ttl())]
        async fn finish(self) -> Done {
            Ok(self.rows)
        }
    }
    let drops = Drops::default();
    let out = BufWriter::new(File(drops.clone()));
    let mut export = Export { config: Config(Duration::from_secs(9)), rows: 1, out };
    export.out.write_all(b"row").unwrap();
    locked(export.finish()).await.unwrap();
    assert_eq!(drops.take(), "W");
}

#[tokio::test]
async fn an_option_that_is_a_parameter_or_a_field_consumes_nothing() {
    struct App {
        locker: Locker,
        name: String,
        _out: Noted,
    }
    #[synchronized(key = name)]
    async fn text(name: String) -> Done {
        Ok(1)
    }
    #[synchronized(key = app.name, lock = app.locker, reentrant = owner)]
    async fn fields(app: App, owner: Report) -> Done {
        Ok(1)
    }
    #[synchronized(key = app.name, lock = app.locker, reentrant = owner, detach)]
    async fn detached(app: App, owner: Report) -> Done {
        Ok(1)
    }
    // The body does not take a `String`, so an option may consume it.
    #[synchronized(key = name.into_boxed_str().into_string())]
    async fn consumed(name: String) -> Done {
        Ok(1)
    }
    let drops = Drops::default();
    let app = || App { locker: Locker::new(MemoryLock::new()).unwrap(), name: "job".into(), _out: drops.noted('a') };
    locked(text("job".into())).await.unwrap();
    locked(consumed("job".into())).await.unwrap();
    fields(app(), drops.report('b')).await.unwrap();
    detached(app(), drops.report('b')).await.unwrap();
    assert_eq!(drops.take(), "BABA");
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
async fn only_a_parameter_that_on_error_names_stays_outside() {
    #[synchronized(key = "job", on_error = |_| Ok(report.name().len() as u8))]
    async fn for_the_error(report: Report, _guard: Noted) -> Done {
        Ok(report.rows)
    }
    #[synchronized(key = "job", on_error = |error| {
        tracing::warn!(report = report_id, "{report_id}: {error}");
        Err(error)
    })]
    async fn similar_names(report: Report, report_id: u8) -> Done {
        Ok(report.rows)
    }
    #[synchronized(key = "job", detach, on_error = |error| Ok(error.is_contended().into()))]
    async fn shadowed(error: Report) -> Done {
        Ok(error.rows)
    }
    #[synchronized(key = "job", on_error = |error| if let Some(report) = report { Ok(report.rows) } else { Err(error) })]
    async fn used_and_shadowed(report: Option<Report>) -> Done {
        Ok(0)
    }
    #[synchronized(key = "job", on_error = |error: tasklock::LockError| { drop(tasklock); Err(error) })]
    async fn named_like_a_path(tasklock: Report) -> Done {
        Ok(0)
    }
    let drops = Drops::default();
    locked(named_like_a_path(drops.report('a'))).await.unwrap();
    assert_eq!(drops.take(), "a");
    locked(used_and_shadowed(Some(drops.report('a')))).await.unwrap();
    assert_eq!(drops.take(), "a");
    locked(shadowed(drops.report('a'))).await.unwrap();
    assert_eq!(drops.take(), "A");
    locked(for_the_error(drops.report('a'), drops.noted('b'))).await.unwrap();
    assert_eq!(drops.take(), "Ba");
    locked(similar_names(drops.report('a'), 7)).await.unwrap();
    assert_eq!(drops.take(), "A");
}

#[tokio::test]
async fn the_body_takes_a_parameter_whose_name_on_error_binds_again() {
    #[synchronized(key = "job", detach, on_error = |error| match error {
        LockError::Held { holder, .. } => Ok(holder.is_some().into()),
        error => Err(error),
    })]
    async fn detached(holder: Report) -> Done {
        Ok(holder.rows)
    }
    #[synchronized(key = "job", on_error = |error| match error {
        LockError::Held { holder, .. } => Ok(holder.is_some().into()),
        error => Err(error),
    })]
    async fn changed((mut holder,): (Report,)) -> Done {
        holder.rows += 1;
        Ok(holder.rows)
    }
    let drops = Drops::default();
    locked(detached(drops.report('a'))).await.unwrap();
    locked(changed((drops.report('b'),))).await.unwrap();
    assert_eq!(drops.take(), "AB");
}

#[tokio::test]
async fn a_detached_future_takes_a_parameter_whose_name_it_binds_again() {
    #[synchronized(key = "job", detach)]
    fn detached(report: Report) -> impl Future<Output = Done> {
        async move {
            let report = report.rows;
            Ok(report)
        }
    }
    let drops = Drops::default();
    locked(detached(drops.report('a'))).await.unwrap();
    assert_eq!(drops.take(), "A");
}

#[tokio::test]
async fn on_error_keeps_a_parameter_that_the_body_does_not_use() {
    #[synchronized(key = "job", on_error = |error| {
        errors.push(error);
        Ok(0)
    })]
    async fn changed(mut errors: Vec<LockError>) -> Done {
        Ok(1)
    }
    assert_eq!(locked(changed(Vec::new())).await.unwrap(), 1);

    #[synchronized(key = "job", detach, on_error = |_| Ok(label.rows))]
    async fn detached(report: Report, label: Report) -> Done {
        Ok(report.rows)
    }
    let drops = Drops::default();
    locked(detached(drops.report('a'), drops.report('b'))).await.unwrap();
    assert_eq!(drops.take(), "Ab");
}

#[tokio::test]
async fn a_capture_causes_no_warning() {
    type Width = usize;
    #[synchronized(key = "job")]
    async fn formats(width: Width) -> Done {
        Ok(format!("{:width$}", 1).len() as u8)
    }
    #[synchronized(key = "job")]
    #[expect(unused_variables)]
    #[tracing_attributes::instrument(skip_all)]
    async fn instrumented(unused: Width) -> Done {
        Ok(1)
    }
    #[synchronized(key = "job")]
    async fn expects(#[cfg_attr(test, expect(unused_variables))] unused: Width) -> Done {
        Ok(1)
    }
    assert_eq!(locked(formats(3)).await.unwrap(), 3);
    locked(instrumented(3)).await.unwrap();
    locked(expects(3)).await.unwrap();
}

#[tokio::test]
async fn a_function_that_returns_a_spawned_task_fails() {
    #[synchronized(key = "job", on_error = |error| Ok(error.to_string()))]
    fn spawns() -> impl Future<Output = Result<String, JoinError>> {
        tokio::spawn(async { String::new() })
    }
    assert!(locked(spawns()).await.unwrap().contains("already runs without the lock"));
}
