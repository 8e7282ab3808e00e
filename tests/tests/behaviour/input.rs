//! Invalid input returns a typed error that names the value and the limit.

use std::{assert_matches, time::Duration};

use tasklock::{
    Demand, Fencing, LockError, Locker, LockerBuilder, MemoryLock, Reach, Renew, RetryPolicy, Ttl, Wait,
    backend::register_scheme, blocking, connect, default_locker, errors::InvalidKey,
};

fn builder() -> LockerBuilder {
    Locker::builder(MemoryLock::new())
}

#[tokio::test]
async fn keys() {
    let store = MemoryLock::new();
    let lock = Locker::new(store.clone()).unwrap();
    for (key, says) in [
        (String::new(), "1 to 512 bytes"),
        ("x".repeat(513), "513 bytes long; the limit is 512"),
        ("a\nb".to_owned(), "control character '\\n' at byte 1"),
        ("a\0".to_owned(), "control character '\\0'"),
        ("\u{9b}31m".to_owned(), "control character"),
    ] {
        let outcomes = [
            lock.acquire(&key).await.map(drop),
            lock.acquire_if_free(&key).await.map(drop),
            lock.synchronized(&key, async {}).await,
            lock.key(&key).acquire().await.map(drop),
            lock.inspect(&key).await.map(drop),
            lock.break_lock(&key).await.map(drop),
        ];
        for outcome in outcomes {
            let error = outcome.unwrap_err();
            assert_matches!(error, LockError::InvalidKey(_), "{key:?}: {error:?}");
            assert!(error.to_string().contains(says), "{key:?}: {error}");
            assert!(!error.is_retryable() && !error.is_contended());
        }
    }
    assert!(store.is_empty());
    // A key of the maximum length leaves room for the prefix.
    drop(lock.acquire("x".repeat(512)).await.unwrap());
}

#[tokio::test]
async fn times() {
    let lock = builder().build().unwrap();
    let ms = Duration::from_millis;
    for ttl in [Duration::ZERO, ms(49), Duration::from_secs(86_401), Duration::MAX] {
        let error = lock.key("job").ttl(ttl).acquire().await.unwrap_err();
        assert!(
            error.to_string().contains("between 50 ms and 24 h") && error.to_string().contains(&format!("{ttl:?}")),
            "{error}"
        );
        assert_matches!(builder().ttl(ttl).build(), Err(LockError::InvalidOption(_)));
    }
    for ttl in [ms(50), Duration::from_secs(86_400)] {
        drop(lock.key("job").ttl(ttl).acquire().await.unwrap());
    }
    let error = lock.key("job").wait(Duration::MAX).acquire().await.unwrap_err();
    assert!(error.to_string().contains("30 days"), "{error}");
    let error = lock.key("job").renew(Renew::Every(Duration::from_secs(30))).acquire_if_free().await.unwrap_err();
    assert!(error.to_string().contains("two thirds of the ttl of 30s"), "{error}");
    for wrong in [
        builder().max_hold(ms(1)),
        builder().patience(Duration::MAX),
        builder().warn_after(Duration::ZERO),
        builder().retry(RetryPolicy::fixed(Duration::ZERO)),
        builder().retry(RetryPolicy::default().factor(0.5)),
        builder().retry(RetryPolicy::default().max_attempts(0)),
    ] {
        assert_matches!(wrong.build(), Err(LockError::InvalidOption(_)));
    }
    assert!(lock.inspect("job").await.unwrap().is_free());
}

#[tokio::test]
async fn prefixes() {
    for prefix in ["a:b", "a b", "ä", &"x".repeat(65), "a\n"] {
        let error = builder().prefix(prefix).build().unwrap_err();
        assert_matches!(error, LockError::InvalidKey(InvalidKey::Prefix { .. }));
    }
    let store = MemoryLock::new();
    let with = |prefix: &str| Locker::builder(store.clone()).prefix(prefix).build().unwrap();
    let _a = with("a").acquire("b:c").await.unwrap();
    assert!(with("a").acquire_if_free("b:c").await.unwrap().is_none());
    assert!(with("b").acquire_if_free("b:c").await.unwrap().is_some());
    // Without a prefix, a key can equal the prefix and key of another locker.
    assert!(with("").acquire_if_free("a:b:c").await.unwrap().is_none());
}

#[tokio::test]
async fn demands() {
    let error = builder().demand(Demand::new().reach(Reach::Cluster)).build().unwrap_err();
    assert_matches!(error, LockError::Unsupported { backend: "memory", .. });
    assert!(error.to_string().contains("Cluster") && error.to_string().contains("Process"), "{error}");
    assert!(builder().demand(Demand::new().fencing(Fencing::Strong).notifies().fair().server_expiry()).build().is_ok());
}

#[tokio::test]
async fn addresses() {
    for (url, says) in [
        ("memory://host", "write `memory:` or `memory:name`"),
        ("file:relative", "write an absolute path, `file:///"),
        ("socket:relative", "write an absolute path, `socket:///"),
        ("file://127.0.0.1/directory", if cfg!(windows) { "`network=allow`" } else { "write an absolute path" }),
        ("file:///directory#part", "write an absolute path"),
        ("file:///C:/directory?network=perhaps", "write `allow` or `refuse`"),
        ("file:///C:/directory?netwrok=allow", "did you mean `network`?"),
        ("mermory:", "did you mean `memory`?"),
        ("memory:?tls=true", "unknown parameter `tls`, for TLS write `rediss://`"),
        ("memory:?tll=5s", "unknown parameter `tll`, did you mean `ttl`?"),
        ("memory:?ttl=5s&ttl=6s", "` twice"),
        ("memory:?ttl=5", "`ttl=5` is not a duration"),
        ("memory:?ttl=1ms", "between 50 ms and 24 h"),
        ("memory:?wait=soon", "`wait=soon` is not a duration"),
        ("memory:?prefix=a%3Ab", "A-Z a-z 0-9"),
    ] {
        let error = connect(url).await.unwrap_err();
        assert!(error.to_string().contains(says), "{url}: {error}");
        assert!(!error.is_retryable(), "{url}");
    }
    for url in [
        "memory:",
        "memory:jobs",
        " memory:?ttl=never&wait=forever ",
        "memory:?wait=0s&prefix=a&ttl=1m%2030s&shutdown_timeout=5s",
    ] {
        connect(url).await.unwrap_or_else(|e| panic!("{url}: {e}"));
    }
    let one = connect("memory:shared-by-name").await.unwrap();
    let _guard = one.acquire("job").await.unwrap();
    assert!(connect("memory:shared-by-name").await.unwrap().acquire_if_free("job").await.unwrap().is_none());
    assert!(connect("memory:").await.unwrap().acquire_if_free("job").await.unwrap().is_some());
    let impatient = connect("memory:shared-by-name?wait=0s").await.unwrap();
    assert!(impatient.acquire("job").await.unwrap_err().is_contended());
}

/// The error message shows a valid address.
#[tokio::test]
async fn the_error_for_an_invalid_address_shows_a_valid_one() {
    for (text, says) in [
        ("", "the address is empty: write for example `redis://localhost:6379`, `file:///directory` or `memory:`"),
        ("memory", "write `memory:`"),
        ("redis", "write `redis://localhost`"),
        ("localhost", "write `redis://localhost`"),
        ("localhost:6379", "`localhost:6379`: does not say which kind of store it is: write `redis://localhost:6379`"),
        ("127.0.0.1:6379/2", "write `redis://127.0.0.1:6379/2`"),
        ("queue.internal:5672", "write `amqp://queue.internal:5672`"),
        ("redis:localhost", "write `redis://localhost`"),
        ("redis:/localhost:6379", "write `redis://localhost:6379`"),
        ("redis:user:hunter2@localhost", "write `redis://localhost`"),
        ("dynamodb:locks", "write `dynamodb://locks`"),
        ("reids://localhost", "unknown scheme `reids`, did you mean `redis`?"),
        ("rabbitmq://localhost", "did you mean `amqp`?"),
        ("mongodb://localhost", "unknown scheme `mongodb`; write for example `redis://localhost:6379`"),
        ("/var/lock/app", "write `file:///var/lock/app`"),
        ("./locks", "is a relative path: write `file:///absolute/directory`"),
        ("~/locks", "is a relative path: write `file:///absolute/directory`"),
        ("/run/redis.sock", "write `redis+unix:///run/redis.sock`"),
        (r"C:\locks", "write `file:///C:/locks`"),
        ("'redis://localhost'", "write it without them"),
    ] {
        let error = connect(text).await.unwrap_err();
        assert_matches!(error, LockError::InvalidUrl(_), "{text}: {error:?}");
        let error = error.to_string();
        assert!(error.contains(says) && error.len() < 135, "{text}: {error}");
    }
}

#[tokio::test]
async fn secrets_in_addresses_are_not_shown() {
    for url in [
        "redis://user:hunter2@localhost/0",
        "redis:user:hunter2@localhost",
        "user:hunter2@localhost:6379",
        "'redis://:hunter2@localhost'",
        "zk://:hunter2@h?password=hunter2",
        "memory:?hunter=hunter2",
        "://hunter2",
    ] {
        let error = connect(url).await.unwrap_err();
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
    }
}

#[tokio::test]
async fn schemes_of_third_parties() {
    let make = |address: &mut tasklock::backend::Address| {
        let shards = address.take("shards");
        assert!(!format!("{address} {address:?}").contains("hunter2"));
        async move {
            assert_eq!(shards.as_deref(), Some("4"));
            Ok(builder())
        }
    };
    register_scheme("third-party", make).unwrap();
    drop(connect("third-party://u:hunter2@host/path?shards=4&ttl=5s").await.unwrap().acquire("job").await.unwrap());
    let error = connect("third-party://host?shard=4").await.unwrap_err();
    assert!(error.to_string().contains("did you mean `shards`?"), "{error}");
    for (scheme, says) in [
        ("third-party", "already registered"),
        ("memory", "belongs to tasklock"),
        ("redis", "belongs to tasklock"),
        ("Upper", "lower-case"),
        ("", "lower-case"),
        ("a:b", "lower-case"),
    ] {
        let error = register_scheme(scheme, |_| async { Ok(builder()) }).unwrap_err();
        assert!(error.to_string().contains(says), "{scheme}: {error}");
    }
}

/// Released programs could register these schemes, with addresses that tasklock's own backends refuse.
#[tokio::test]
async fn a_program_keeps_a_scheme_that_tasklock_has_gained() {
    for scheme in ["kubernetes", "s3", "mysql", "mariadb", "etcd", "etcds"] {
        register_scheme(scheme, |_| async { Ok(builder()) }).unwrap();
        for rest in ["//host/path", "name", "", "//host:12/team@prod/x"] {
            assert_eq!(connect(format!("{scheme}:{rest}")).await.unwrap().capabilities().backend, "memory");
        }
    }
}

#[tokio::test]
async fn no_locker() {
    assert_matches!(default_locker(), Err(LockError::NoLocker));
    let inside = tasklock::scope(builder().build().unwrap(), async { default_locker().is_ok() }).await;
    assert!(inside);
    assert!(default_locker().unwrap_err().to_string().contains("install_default"));
}

#[tokio::test]
async fn blocking_calls_inside_a_runtime() {
    let lock = builder().build().unwrap();
    let view = lock.blocking();
    for (error, instead) in [
        (view.acquire("job").map(drop).unwrap_err(), "locker.acquire(key)"),
        (view.acquire_if_free("job").map(drop).unwrap_err(), "locker.acquire_if_free(key)"),
        (view.synchronized("job", || ()).unwrap_err(), "locker.synchronized(key, body)"),
        (view.key("job").acquire().map(drop).unwrap_err(), "locker.key(key).acquire()"),
        (view.all(["job"]).acquire_if_free().map(drop).unwrap_err(), "locker.all(keys).acquire_if_free()"),
        (view.value("job").get().map(drop).unwrap_err(), "locker.value(key)"),
        (blocking::connect("memory:").map(drop).unwrap_err(), "connect(url)"),
        (view.shutdown().map(drop).unwrap_err(), "locker.shutdown()"),
    ] {
        assert!(matches!(error, LockError::BlockingInAsync { .. }) && error.to_string().contains(instead), "{error}");
    }
}

#[test]
fn permanent_is_explicit() {
    assert_eq!(Ttl::from(Duration::from_secs(1)), Ttl::For(Duration::from_secs(1)));
    assert_eq!(Wait::from(Duration::from_secs(1)), Wait::For(Duration::from_secs(1)));
}
