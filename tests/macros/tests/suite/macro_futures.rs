//! A future runs under its lock, on whichever path the function returns it.

use std::{
    future::{Future, ready},
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use tasklock::{LockError, Locker, MemoryLock, current, scope, synchronized};

type Held = Result<String, LockError>;
type Boxed<'a> = Pin<Box<dyn Future<Output = Held> + Send + 'a>>;

/// The key under which the caller runs.
async fn key() -> Held {
    tokio::task::yield_now().await;
    Ok(current().map_or_else(|| "no lock".to_owned(), |lease| lease.key().to_string()))
}

fn other<T: Send + 'static>(_moved: T) -> Boxed<'static> {
    Box::pin(key())
}

fn locker() -> Locker {
    Locker::new(MemoryLock::new()).unwrap()
}

/// Takes each path. The futures are made outside the scope of their locker.
async fn assert_paths<F: Future<Output = Held>>(paths: u8, expected: &str, function: impl Fn(u8) -> F) {
    for path in 0..paths {
        let (lock, future) = (locker(), function(path));
        assert_eq!(scope(lock.clone(), future).await.unwrap(), expected, "path {path}");
        assert_eq!(lock.stats().held, 0);
    }
}

#[tokio::test]
async fn early_returns() {
    #[synchronized("team")]
    fn load(team: String, path: u8) -> Pin<Box<dyn Future<Output = Held> + Send>> {
        if path == 0 {
            return Box::pin(async move {
                drop(team);
                key().await
            });
        }
        if path == 1 {
            let moved = team;
            return other(moved);
        }
        let Some(path) = path.checked_sub(3) else { return if team.is_empty() { other(()) } else { Box::pin(key()) } };
        for round in 0..2 {
            if round == path {
                return other(team);
            }
        }
        Box::pin(async move { key().await })
    }
    assert_paths(6, "team=acme", |path| load("acme".into(), path)).await;
}

#[tokio::test]
async fn returns_of_closures_blocks_and_items_stay_as_they_are() {
    #[allow(clippy::needless_return)]
    #[synchronized("team")]
    fn load(team: &'static str) -> Boxed<'static> {
        fn one() -> u8 {
            return 1;
        }
        let (two, three) = (|| return 2, async { return 3 });
        let sum = one() + two();
        Box::pin(async move {
            assert_eq!(sum + three.await, 6);
            key().await
        })
    }
    assert_paths(1, "team=acme", |_| load("acme")).await;
}

#[tokio::test]
async fn branches_at_the_end() {
    #[synchronized("team")]
    fn by_if(team: &str, path: u8) -> Pin<Box<dyn Future<Output = Held> + Send + '_>> {
        if path == 0 {
            Box::pin(async move {
                assert_eq!(team, "acme");
                key().await
            })
        } else {
            other(())
        }
    }
    #[synchronized("team")]
    fn by_match(team: String, path: u8) -> Boxed<'static> {
        match path {
            0 => Box::pin(async move { key().await }),
            1 => other(team),
            _ => {
                if team.is_empty() {
                    return Box::pin(ready(Ok(team)));
                }
                other(())
            }
        }
    }
    #[synchronized("team")]
    fn by_call(team: &mut String) -> impl Future<Output = Held> + Send {
        team.clear();
        key()
    }
    #[synchronized("team")]
    fn not_send(team: Rc<str>, path: u8) -> Pin<Box<dyn Future<Output = Held>>> {
        if path == 0 {
            return Box::pin(async move {
                let held = key().await;
                drop(team);
                held
            });
        }
        Box::pin(async move { key().await })
    }
    assert_paths(2, "team=acme", |path| by_if("acme", path)).await;
    assert_paths(3, "team=acme", |path| by_match("acme".into(), path)).await;
    assert_paths(1, "team=acme", async |_| by_call(&mut "acme".into()).await).await;
    assert_paths(2, "team=acme", |path| not_send("acme".into(), path)).await;
}

#[tokio::test]
async fn a_return_inside_another_macro() {
    macro_rules! return_if {
        ($condition:expr, $moved:expr) => {
            if $condition {
                return other($moved);
            }
        };
    }
    #[synchronized("team", guard = lease)]
    fn load<'a>(team: &str, path: u8, calls: &'a mut u8) -> Boxed<'a> {
        return_if!(path == 0, ());
        let team = team.to_owned();
        return_if!(path == 1, team);
        if path == 2 {
            return Box::pin(async move { Ok(lease.key().to_string()) });
        }
        Box::pin(async move {
            *calls += 1;
            Ok(lease.key().to_string())
        })
    }
    assert_paths(4, "team=acme", async |path| load("acme", path, &mut 0).await).await;
}

struct Service {
    locker: Locker,
    name: String,
}

impl Service {
    #[synchronized("team", lock = locker, ttl = ttl, reentrant = owner, on_error = |error| Ok(format!("{label}: {error}")), try_only)]
    fn with_variables(&self, team: &str, path: u8) -> Boxed<'static> {
        let (locker, ttl, owner) = (self.locker.clone(), Duration::from_secs(5), self.name.clone());
        let (label, team) = (format!("load {path}"), team.to_lowercase());
        if path == 0 {
            return other(team);
        }
        Box::pin(async move { key().await })
    }

    #[synchronized(key = name_of(team), lock = self.locker, permits = 2)]
    fn with_moved_key(&self, team: String, path: u8) -> Boxed<'_> {
        if path == 0 {
            return other(());
        }
        Box::pin(async move { key().await })
    }

    #[synchronized(all("account:{from}", "account:{to}"), lock = self.locker, guard = leases)]
    fn with_leases(&self, from: u8, to: u8) -> Boxed<'_> {
        match from {
            0 => Box::pin(async move { Ok(leases[0].key().to_string()) }),
            _ => Box::pin(async move { Ok(format!("{} leases for {to}", leases.len())) }),
        }
    }

    #[synchronized("team", lock = self.locker, blocking, on_error = |error| Box::pin(ready(Err(error))), try_only)]
    fn blocking(&self, team: &str) -> Pin<Box<dyn Future<Output = Held> + Send>> {
        if current().is_some() { other(()) } else { Box::pin(ready(Ok("made without the lock".into()))) }
    }
}

fn name_of(team: String) -> String {
    format!("team={team}")
}

#[tokio::test]
async fn options_apply_on_every_path() {
    let service = Service { locker: locker(), name: "worker".into() };
    assert_paths(2, "team=acme", |path| service.with_variables("ACME", path)).await;
    assert_paths(2, "team=acme", |path| service.with_moved_key("acme".into(), path)).await;
    assert_eq!(service.with_leases(0, 1).await.unwrap(), "account:0");
    assert_eq!(service.with_leases(2, 1).await.unwrap(), "2 leases for 1");
    let _held = service.locker.acquire("team=acme").await.unwrap();
    let refused = service.with_variables("ACME", 0).await.unwrap();
    assert!(refused.starts_with("load 0: \"team=acme\" is held"), "{refused}");
}

#[tokio::test]
async fn the_future_of_a_blocking_function() {
    let service = Service { locker: locker(), name: String::new() };
    let lock = service.locker.clone();
    let make = move || [service.blocking("acme"), service.blocking("acme")];
    let [first, second] = tokio::task::spawn_blocking(make).await.unwrap();
    assert_eq!(first.await.unwrap(), "team=acme");
    let _held = lock.acquire("team=acme").await.unwrap();
    assert!(second.await.unwrap_err().is_contended());
}

#[tokio::test]
async fn a_returned_future_may_have_the_same_lock() {
    #[synchronized("team")]
    fn load(team: &'static str, depth: u8) -> Boxed<'static> {
        if depth > 0 {
            return load(team, depth - 1);
        }
        Box::pin(async move { key().await })
    }
    #[synchronized("team")]
    fn twice(team: &'static str) -> impl Future<Output = Held> {
        let both = async move { tokio::join!(load(team, 0), load(team, 0)) };
        Box::pin(async move { Ok(format!("{:?}", both.await.1.unwrap_err())) })
    }
    #[synchronized("team")]
    fn twice_early(team: &'static str, is_early: bool) -> Boxed<'static> {
        if is_early {
            return Box::pin(
                async move { Ok(format!("{:?}", tokio::join!(load(team, 0), load(team, 0)).1.unwrap_err())) },
            );
        }
        Box::pin(async move { key().await })
    }
    assert_paths(3, "team=acme", |depth| load("acme", depth)).await;
    for refused in [scope(locker(), twice("acme")).await, scope(locker(), twice_early("acme", true)).await] {
        assert!(refused.unwrap().starts_with("WouldDeadlock"), "two calls have shared the lock at once");
    }
}

#[tokio::test]
async fn a_return_before_the_key_or_an_option_exists() {
    #[synchronized("team", early_return = unlocked)]
    fn checked(team: Option<&str>) -> Boxed<'static> {
        let Some(team) = team else { return other(()) };
        let team = team.to_owned();
        Box::pin(async move { key().await })
    }
    #[synchronized(key = name, early_return = unlocked)]
    fn named_later(path: u8) -> Boxed<'static> {
        if path == 0 {
            return other(());
        }
        let name = "team=acme";
        Box::pin(async move { key().await })
    }
    #[synchronized("team", ttl = ttl)]
    fn ttl_later(team: Box<str>, path: u8) -> Boxed<'static> {
        if path == 0 {
            return other(team);
        }
        let (ttl, team) = (Duration::from_secs(5), team.into_string());
        Box::pin(async move { key().await })
    }
    assert_paths(1, "no lock", |_| checked(None)).await;
    assert_paths(1, "no lock", named_later).await;
    assert_paths(1, "team=acme", |_| checked(Some("acme"))).await;
    assert_paths(1, "team=acme", |_| named_later(1)).await;
    assert_paths(2, "team=acme", |path| ttl_later("acme".into(), path)).await;
}

#[tokio::test]
async fn an_early_future_may_move_what_the_options_use() {
    #[synchronized(key = format!("team={team}"), lock = lock, on_error = |error| Ok(format!("{team}: {error}")))]
    fn load(team: String, lock: Locker, path: u8) -> Boxed<'static> {
        if path == 0 {
            let moved = (team, lock);
            return other(moved);
        }
        Box::pin(async move { key().await })
    }
    assert_paths(2, "team=acme", |path| load("acme".into(), locker(), path)).await;
}

#[tokio::test]
async fn an_earlier_statement_may_move_a_value_that_is_declared_again() {
    fn normalise(team: String) -> Option<String> {
        Some(team.trim().to_owned()).filter(|team| team != "nobody")
    }
    macro_rules! or_return {
        ($value:expr) => {
            match $value {
                Some(value) => value,
                None => return other(()),
            }
        };
    }
    #[synchronized("team")]
    fn by_else(team: String) -> Boxed<'static> {
        let parsed = normalise(team);
        let Some(team) = parsed else { return other(()) };
        Box::pin(async move { key().await })
    }
    #[synchronized(key = format!("team={team}"))]
    fn by_if(team: String) -> Boxed<'static> {
        let parsed = normalise(team);
        let is_missing = parsed.is_none();
        if is_missing {
            return other(parsed);
        }
        let team = parsed.unwrap_or_default();
        Box::pin(async move { key().await })
    }
    #[synchronized("team")]
    fn by_macro(team: String) -> Boxed<'static> {
        let parsed = normalise(team);
        let team = or_return!(parsed);
        Box::pin(async move { key().await })
    }
    #[synchronized("team")]
    fn changed(mut team: String) -> Boxed<'static> {
        let length = team.len();
        team.retain(|character| character != ' ');
        if length > 4 {
            return other(());
        }
        let team = team.into_boxed_str();
        Box::pin(async move { key().await })
    }
    for function in [by_else, by_if, by_macro, changed] {
        assert_paths(1, "team=acme", |_| function(" acme".into())).await;
        assert_paths(1, "team=nobody", |_| function("nobody".into())).await;
    }
}

#[tokio::test]
async fn the_key_and_an_early_future_may_both_move_a_parameter() {
    #[synchronized(key = name_of(team))]
    fn load(team: String, path: u8) -> Boxed<'static> {
        if path == 0 {
            return Box::pin(async move { other(team).await });
        }
        Box::pin(async move { key().await })
    }
    assert_paths(2, "team=acme", |path| load("acme".into(), path)).await;
}

#[tokio::test]
async fn early_returns_can_run_without_the_lock() {
    #[synchronized(key = format!("order:{}", ids[0]), early_return = unlocked)]
    fn first(ids: Vec<u8>) -> Boxed<'static> {
        if ids.is_empty() {
            return other(());
        }
        Box::pin(async move { key().await })
    }
    #[synchronized("team", lock = locker, early_return = unlocked)]
    fn optional(team: &'static str, locker: Option<Locker>) -> Boxed<'static> {
        if locker.is_none() {
            return other(team);
        }
        Box::pin(async move { key().await })
    }
    #[synchronized("account:{a}", lock = lock, early_return = unlocked, guard = lease)]
    fn pair(lock: Locker, a: u8, b: u8) -> Boxed<'static> {
        if a > b {
            return pair(lock, b, a);
        }
        let inner = lock.key(format!("account:{b}"));
        Box::pin(async move { Ok(format!("{} {}", lease.key(), inner.synchronized(key()).await??)) })
    }
    #[synchronized("team", early_return = unlocked)]
    fn checked(team: Option<&'static str>) -> Boxed<'static> {
        let Some(team) = team else { return other(()) };
        Box::pin(async move { key().await })
    }
    assert_paths(1, "no lock", |_| first(vec![])).await;
    assert_paths(1, "order:7", |_| first(vec![7])).await;
    assert_paths(1, "no lock", |_| optional("acme", None)).await;
    assert_paths(1, "team=acme", |_| optional("acme", Some(locker()))).await;
    assert_paths(2, "account:0 account:1", |path| pair(locker(), path, 1 - path)).await;
    assert_paths(1, "no lock", |_| checked(None)).await;
}

#[tokio::test]
async fn boxes_behind_impl_future() {
    macro_rules! error {
        ($condition:expr) => {
            if $condition {
                return other(());
            }
        };
    }
    #[synchronized("team")]
    fn load(team: String, path: u8) -> impl Future<Output = Held> {
        let team = team.to_lowercase();
        if path == 0 {
            return other(team);
        }
        error!(path == 1);
        Box::pin(async move { key().await })
    }
    assert_paths(3, "team=acme", |path| load("ACME".into(), path)).await;
}

#[tokio::test]
async fn a_reference_may_be_copied_before_the_future() {
    #[synchronized("doc:{id}")]
    fn boxed(id: &u64, path: u8) -> Boxed<'static> {
        if path == 0 {
            return other(*id);
        }
        let id = *id;
        Box::pin(async move { other(id).await })
    }
    #[synchronized("doc:{id}")]
    fn generic<T: std::fmt::Display + Copy + Send + 'static>(id: &&T) -> Boxed<'static> {
        let id = **id;
        Box::pin(async move { other(id).await })
    }
    assert_paths(2, "doc:7", |path| boxed(&7, path)).await;
    assert_paths(1, "doc:7", |_| generic(&&7)).await;
}
