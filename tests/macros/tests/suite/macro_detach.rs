//! The option `detach`: the body outlives its caller.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use tasklock::{LockError, Locker, MemoryLock, OnDeadlock, current, scope, synchronized};
use tokio::time::{sleep, timeout};

type Done = Result<(), LockError>;
type Boxed = Pin<Box<dyn Future<Output = Done> + Send>>;

/// The keys under which bodies have ended.
#[derive(Clone, Default)]
struct Ended(Arc<Mutex<Vec<String>>>);

async fn work(ended: Ended) -> Done {
    sleep(Duration::from_secs(5)).await;
    ended.0.lock().unwrap().push(current().unwrap().key().to_string());
    Ok(())
}

/// Drops the call during its body.
async fn assert_finishes<F: Future>(key: &str, call: impl FnOnce(Locker, Ended) -> F) {
    let (lock, ended) = (Locker::new(MemoryLock::new()).unwrap(), Ended::default());
    let call = scope(lock.clone(), call(lock.clone(), ended.clone()));
    assert!(timeout(Duration::from_secs(1), call).await.is_err());
    let _next = lock.acquire(key).await.unwrap();
    assert_eq!(*ended.0.lock().unwrap(), [key]);
}

#[tokio::test(start_paused = true)]
async fn with_every_kind_of_lock() {
    #[synchronized("team", detach)]
    async fn plain(team: &str, ended: Ended) {
        work(ended).await.unwrap();
    }
    #[synchronized("team", detach, skip_if_locked, guard = lease, on_error = |_| None)]
    async fn skips(team: u8, ended: Ended) -> Option<()> {
        work(ended).await.and(lease.check()).ok()
    }
    #[synchronized(all("account:{from}", "account:{to}"), detach, guard = leases)]
    async fn several(from: u8, to: u8, ended: Ended) -> Done {
        assert_eq!(leases.len(), 2);
        work(ended).await
    }
    #[synchronized("team", detach, reentrant = "me", release = background)]
    async fn reentrant(team: &'static str, ended: Ended) -> Done {
        assert_eq!(team, "acme");
        work(ended).await
    }
    #[synchronized("team", detach, shared, try_only)]
    async fn reads(team: u8, ended: Ended) -> Done {
        work(ended).await
    }
    assert_finishes("team=acme", |_, ended| plain("acme", ended)).await;
    assert_finishes("team=7", |_, ended| skips(7, ended)).await;
    assert_finishes("account:2", |_, ended| several(1, 2, ended)).await;
    assert_finishes("team=acme", |_, ended| reentrant("acme", ended)).await;
    assert_finishes("team=7", |_, ended| reads(7, ended)).await;
}

#[tokio::test(start_paused = true)]
async fn with_every_kind_of_function() {
    struct Service(Locker, Ended);
    #[async_trait]
    trait Api {
        async fn call(self: Arc<Self>, team: String) -> Done;
    }
    #[async_trait]
    impl Api for Service {
        #[synchronized("team", lock = self.0, detach)]
        async fn call(self: Arc<Self>, team: String) -> Done {
            work(self.1.clone()).await
        }
    }
    impl Service {
        #[synchronized("team", lock = self.0, detach)]
        async fn method(&self, team: u8, ended: Ended) -> Done {
            work(ended).await
        }
    }
    #[synchronized("team", detach)]
    fn future(team: &str, depth: u8, ended: Ended) -> Boxed {
        if depth > 0 {
            return future(team, depth - 1, ended);
        }
        let team = team.to_owned();
        Box::pin(async move {
            assert_eq!(team, "acme");
            work(ended).await
        })
    }
    #[synchronized("team", detach)]
    fn any_future(team: u8, ended: Ended) -> impl Future<Output = Done> {
        work(ended)
    }
    assert_finishes("team=acme", |lock, ended| Arc::new(Service(lock, ended)).call("acme".into())).await;
    assert_finishes("team=7", async |lock, ended| Service(lock, ended.clone()).method(7, ended).await).await;
    for depth in 0..3 {
        assert_finishes("team=acme", |_, ended| future("acme", depth, ended)).await;
    }
    assert_finishes("team=7", |_, ended| any_future(7, ended)).await;
}

#[tokio::test(start_paused = true)]
async fn one_of_two_functions_that_call_each_other_fails() {
    #[synchronized(key = "a", detach)]
    fn first(calls: bool) -> Boxed {
        Box::pin(async move {
            sleep(Duration::from_secs(1)).await;
            if calls { second(false).await } else { Ok(()) }
        })
    }
    #[synchronized(key = "b")]
    async fn second(calls: bool) -> Done {
        sleep(Duration::from_secs(1)).await;
        if calls { first(false).await } else { Ok(()) }
    }
    let lock = Locker::builder(MemoryLock::new()).on_deadlock(OnDeadlock::Fail).build().unwrap();
    let both = scope(lock, async { tokio::join!(first(true), second(true)) });
    let outcomes = timeout(Duration::from_secs(10), both).await.unwrap();
    use LockError::Deadlock;
    assert!(matches!(outcomes, (Ok(()), Err(Deadlock { .. })) | (Err(Deadlock { .. }), Ok(()))), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_permit_stays_with_the_body() {
    struct Job {
        ended: Ended,
        _permit: Arc<()>,
    }
    #[synchronized(key = "job", detach)]
    async fn run(job: Job, _permit: Arc<()>, _name: &str, permit: std::sync::Weak<()>) -> Done {
        sleep(Duration::from_secs(2)).await;
        assert_eq!(permit.strong_count(), 2);
        work(job.ended).await
    }
    let permit = Arc::new(());
    let weak = Arc::downgrade(&permit);
    assert_finishes("job", |_, ended| run(Job { ended, _permit: permit.clone() }, permit, "unused", weak)).await;
}
