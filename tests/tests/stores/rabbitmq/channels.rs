//! The channels of a client, and the broker's limits.

use std::{error::Error as _, time::Duration};

use tasklock::{LockError, errors::ChannelsInUse};
use tasklock_tests::{
    name,
    servers::{
        Server as _,
        rabbitmq::{Broker, locker},
    },
};

/// Creates a user with all permissions, and returns its address.
async fn add_user(broker: &Broker, user: &str) -> String {
    let add = format!(
        r#"rabbit_auth_backend_internal:add_user(<<"{user}">>, <<"p">>, <<"test">>),
        rabbit_auth_backend_internal:set_permissions(<<"{user}">>, <<"/">>, <<".*">>, <<".*">>, <<".*">>, <<"test">>)."#
    );
    broker.control(&["eval", &add]).await;
    broker.url().replace("//", &format!("//{user}:p@"))
}

/// Each held lock needs a channel. If all channels are in use, the error says so by its type. After a release, the next
/// acquisition succeeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_locks_than_channels() {
    let url = format!("{}&channels=3", Broker::shared().await.url());
    let lock = locker(&url).await;
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(lock.acquire(name("channel")).await.unwrap());
    }
    let error = lock.key(name("channel")).patience(Duration::ZERO).acquire().await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    assert!(error.to_string().contains("all 3 channels"), "{error}");
    let LockError::Backend(backend) = &error else { panic!("{error:?}") };
    let source = backend.source().and_then(|source| source.downcast_ref::<ChannelsInUse>());
    assert_eq!(source.map(|source| source.limit), Some(3));
    held.pop().unwrap().release().await.unwrap();
    // With patience, a retry would hide a channel that becomes free too late.
    drop(lock.key(name("channel")).patience(Duration::ZERO).acquire().await.unwrap());
    assert!(held.iter().all(|guard| guard.is_held()));
}

/// The broker has one code for a limit and for a missing virtual host, but only a limit passes by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_of_the_user_is_named_and_can_be_retried() {
    let broker = Broker::shared().await;
    let url = add_user(broker, "limited").await;
    for (limits, words) in
        [(r#"{"max-channels": 0}"#, "channels opened"), (r#"{"max-connections": 0}"#, "connection limit")]
    {
        broker.control(&["set_user_limits", "limited", limits]).await;
        let error = tasklock::connect(&url).await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains(words), "{limits}: {error}");
    }
}

/// The broker's message has the queue's name before the limit, and is cut off after 255 bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_the_limit_of_queues_only_new_keys_fail() {
    let broker = Broker::shared().await;
    let set_limit =
        |limit: u8| format!(r#"rabbit_vhost_limit:set(<<"few">>, [{{<<"max-queues">>, {limit}}}], <<"test">>)."#);
    let add = r#"rabbit_vhost:add(<<"few">>, <<"test">>),
        rabbit_auth_backend_internal:set_permissions(<<"guest">>, <<"few">>, <<".*">>, <<".*">>, <<".*">>, <<"test">>),"#;
    broker.control(&["eval", &format!("{add} {}", set_limit(2))]).await;
    let lock = locker(&broker.url().replacen('?', "/few?", 1)).await;
    let held = lock.acquire("held").await.unwrap();
    lock.synchronized("known", async {}).await.unwrap();

    for key in ["new".to_owned(), "long".repeat(100)] {
        let text = lock.key(key).patience(Duration::ZERO).acquire().await.unwrap_err().to_string();
        assert!(text.contains("`max-queues`") && !text.contains("delete"), "{text}");
    }

    // A key that was refused works as soon as it has a queue, although others are still refused.
    broker.control(&["eval", &set_limit(3)]).await;
    lock.synchronized("new", async {}).await.unwrap();
    for number in 0..8 {
        let refused = lock.key(format!("new-{number}")).patience(Duration::ZERO).acquire().await.unwrap_err();
        for key in ["known", "new"] {
            lock.key(key).patience(Duration::ZERO).synchronized(async {}).await.unwrap();
        }
        assert!(!refused.is_retryable(), "{refused}");
    }
    assert!(held.is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_without_a_consumer_is_used_again() {
    let broker = Broker::shared().await;
    let key = name("inspected");
    let _held = locker(&broker.url()).await.acquire(&key).await.unwrap();
    let inspector = locker(&add_user(broker, "inspector").await).await;
    let channels_after_inspecting = async || {
        assert!(!inspector.inspect(&key).await.unwrap().is_free());
        let all = broker.control(&["list_channels", "user", "pid"]).await;
        all.lines().filter(|line| line.starts_with("inspector")).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = channels_after_inspecting().await;
    let after = channels_after_inspecting().await;
    assert!(before.len() >= 2 && after.iter().all(|channel| before.contains(channel)), "{before:?} {after:?}");
}

#[cfg(feature = "stress")]
mod long {
    use futures_util::future::join_all;
    use tasklock_tests::servers::rabbitmq::builder;

    use super::*;

    /// The manual promises this number of channels.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_lock_is_lost_within_the_headroom() {
        let broker = Broker::shared().await;
        for (busy_tasks, rounds) in [(1, 1200), (8, 300)] {
            let user = format!("headroom-{busy_tasks}");
            let url = add_user(broker, &user).await;
            let locks = busy_tasks + 1;
            broker.control(&["set_user_limits", &user, &format!(r#"{{"max-channels": {}}}"#, 2 * (locks + 3))]).await;
            let lock = builder(&url).await.patience(Duration::ZERO).build().unwrap();
            let held = lock.acquire(name("held")).await.unwrap();
            let churn = async |key: String| {
                for _ in 0..rounds {
                    lock.acquire(&key).await.unwrap().release().await.unwrap();
                }
            };
            join_all((0..busy_tasks).map(|_| churn(name("busy")))).await;
            assert!(held.is_held());
        }
    }
}
