//! Writes of values that wait for a connection share a statement and a commit.

use futures_util::future::join_all;
use tasklock::{
    Ttl, When,
    backend::{AsyncLock as _, StepResult, ValueChange, ValueStore as _},
    keys::Key,
    postgres::PostgresLock,
};
use tasklock_tests::{
    eventually,
    servers::postgres::{Bouncer, Pgpool, Postgres, client, own_server},
    soon,
};

use super::{batches::WAITS_FOR_THE_STANDBY, groups::logged};

const WRITTEN: &str = "SELECT FROM tasklock.value WHERE value = 'new'";

/// With one connection, all steps but the first find it busy.
async fn narrow(url: &str) -> PostgresLock {
    client(&format!("{url}&connections=1")).await
}

async fn write(store: &PostgresLock, number: usize, when: When, to: Option<&str>) -> StepResult<bool> {
    let key = Key::new(format!("job:'{number}")).unwrap();
    store.change(&key, &ValueChange::new(when, to.map(|text| (text.to_owned(), Ttl::Never)))).await
}

/// Sets ten values. The writes wait for a ping, so they are joined.
async fn set_ten(store: &PostgresLock) -> Vec<StepResult<bool>> {
    let writes = join_all((0..10).map(|number| write(store, number, When::Always, Some("new"))));
    tokio::join!(biased; store.ping(), writes).1
}

#[track_caller]
fn assert_all_set(replies: &[StepResult<bool>]) {
    assert!(replies.iter().all(|reply| matches!(reply, Ok(true))), "{replies:?}");
}

async fn commits(server: &Postgres) -> usize {
    server.count("SELECT DISTINCT xmin::text FROM tasklock.value").await
}

#[tokio::test]
async fn writes_share_a_commit_also_behind_poolers_and_at_another_isolation_level() {
    let server = own_server().await;
    let standby = server.replica();
    let (bouncer, pgpool) = (Bouncer::start(&server), Pgpool::start(&server, &standby));
    let serializable = format!("{}&options=-cdefault_transaction_isolation%3Dserializable", server.url());
    for url in [server.url(), bouncer.url(), pgpool.url(), serializable] {
        server.admin("DELETE FROM tasklock.value").await;
        assert_all_set(&set_ten(&narrow(&url).await).await);
        assert_eq!((server.count(WRITTEN).await, commits(&server).await), (10, 1), "{url}");
    }
}

#[tokio::test]
async fn each_write_gets_its_own_answer_and_one_swap_of_a_key_wins() {
    let server = own_server().await;
    let store = narrow(&server.url()).await;
    for number in [1, 4, 5] {
        write(&store, number, When::Always, Some("old")).await.unwrap();
    }
    let deletions = join_all((0..6).map(|number| write(&store, number, When::Always, None)));
    let deleted: Vec<_> = tokio::join!(biased; store.ping(), deletions).1.into_iter().map(Result::unwrap).collect();
    assert_eq!(deleted, [false, true, false, false, true, true]);

    let swaps = join_all((0..20).map(|number| write(&store, number % 2, When::Absent, Some("new"))));
    let swapped = tokio::join!(biased; store.ping(), swaps).1;
    assert_eq!(swapped.into_iter().filter(|reply| *reply.as_ref().unwrap()).count(), 2);
}

/// The service has switched off the wait for the disk, and the last write of the statement is skipped.
#[tokio::test]
async fn joined_writes_wait_for_the_standby_and_for_no_busy_key() {
    let primary = own_server().await;
    let standby = primary.synchronous_standby().await;
    primary.admin("ALTER ROLE service SET synchronous_commit = off").await;
    let (store, operator) = (narrow(&primary.url()).await, primary.client().await);
    operator.batch_execute("BEGIN; SELECT tasklock.begin_step('job:''9')").await.unwrap();
    standby.pause();
    let writing = tokio::spawn(async move { set_ten(&store).await });
    let is_decided = async || primary.count(WRITTEN).await + primary.count(WAITS_FOR_THE_STANDBY).await > 0;
    eventually("the commit", is_decided).await;
    assert_eq!(primary.count(WRITTEN).await, 0, "values that the standby does not have");
    standby.resume();
    eventually("the free keys", async || primary.count(WRITTEN).await == 9).await;
    assert_eq!(commits(&primary).await, 1);
    operator.batch_execute("COMMIT").await.unwrap();
    assert_all_set(&soon("the busy key", writing).await.unwrap());
}

#[tokio::test]
async fn a_quarantine_stops_no_joined_write() {
    let primary = own_server().await;
    primary.set_quarantine(600).await;
    let standby = primary.replica();
    standby.promote().await;
    assert_eq!(standby.count("SELECT WHERE tasklock.quarantine_left() > 0").await, 1);
    assert_all_set(&set_ten(&narrow(&standby.url()).await).await);
    assert_eq!(commits(&standby).await, 1);
}

#[tokio::test]
async fn a_restricted_role_writes_alone_after_one_rejection() {
    for function in ["tasklock.try_step FROM service", "tasklock.mutex FROM service", "set_config FROM PUBLIC"] {
        let server = own_server().await;
        server.admin(&format!("REVOKE EXECUTE ON FUNCTION {function}")).await;
        let store = narrow(&server.url()).await;
        assert_all_set(&set_ten(&store).await);
        assert_all_set(&set_ten(&store).await);
        assert_eq!(logged(&server, "ERROR:  permission denied"), 1, "{function}");
    }
}

#[tokio::test]
async fn the_error_of_one_write_fails_no_other() {
    let server = own_server().await;
    server.admin("ALTER TABLE tasklock.value ADD CHECK (key <> 'job:''5')").await;
    let failed: Vec<_> = set_ten(&narrow(&server.url()).await).await.iter().map(Result::is_err).collect();
    assert_eq!(failed, (0..10).map(|number| number == 5).collect::<Vec<_>>());
}

/// A second write of each key could undo the write of another client.
#[tokio::test]
async fn joined_writes_with_an_unknown_outcome_are_not_repeated() {
    let server = own_server().await;
    server
        .admin(
            "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
               IF current_query() LIKE '%UNION ALL%' THEN RAISE SQLSTATE '40003'; END IF; RETURN NEW; END $$; \
             CREATE TRIGGER fail BEFORE INSERT ON tasklock.value FOR EACH ROW EXECUTE FUNCTION fail()",
        )
        .await;
    let replies = set_ten(&narrow(&server.url()).await).await;
    assert!(replies.iter().all(Result::is_err), "{replies:?}");
    assert_eq!(server.count(WRITTEN).await, 0);
}

/// A sweep deletes expired values in the order of their rows, and takes no advisory lock. Here it has deleted the last
/// value of the statement, and then needs the first one.
#[tokio::test]
async fn joined_writes_yield_to_a_sweep() {
    let server = own_server().await;
    server.set("deadlock_timeout", "10min").await;
    server.admin("INSERT INTO tasklock.value VALUES ('job:''0', 'old', now()), ('job:''9', 'old', now())").await;
    let (store, sweep) = (narrow(&server.url()).await, server.client().await);
    sweep.batch_execute("BEGIN; DELETE FROM tasklock.value WHERE key = 'job:''9'").await.unwrap();
    let rest_of_the_sweep = async {
        let waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'transactionid'";
        eventually("a write waits", async || server.count(waits).await > 0).await;
        soon("the sweep", sweep.batch_execute("SELECT tasklock.sweep(); COMMIT")).await.unwrap();
    };
    assert_all_set(&tokio::join!(set_ten(&store), rest_of_the_sweep).0);
    assert_eq!(server.count(WRITTEN).await, 10);
}

#[cfg(feature = "stress")]
mod long {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
        time::Duration,
    };

    use tasklock::postgres::SCHEMA_REVISION;
    use tasklock_tests::servers::postgres::builder;
    use tokio::task::JoinSet;

    use super::*;
    use crate::late::with_revision;

    #[tokio::test]
    async fn writes_are_joined_from_revision_4_on() {
        for revision in 1..SCHEMA_REVISION {
            let server = with_revision(revision).await;
            server.admin("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service").await;
            assert_all_set(&set_ten(&narrow(&server.url()).await).await);
            assert_eq!(commits(&server).await, if revision < 4 { 10 } else { 1 }, "revision {revision}");
        }
    }

    /// Lets each of 200 tasks set a value twice. Returns the errors.
    async fn errors_of_200_writers(server: &Postgres, key: fn(usize) -> String) -> Vec<String> {
        let lock = tasklock::connect(server.plain_url()).await.unwrap();
        let set_twice = async |number| {
            let value = lock.value(key(number));
            value.set("old", Ttl::Never).await?;
            value.set("new", Ttl::Never).await
        };
        let errors = join_all((0..200).map(set_twice)).await.into_iter().filter_map(Result::err);
        errors.map(|error| error.to_string()).collect()
    }

    /// Most writes of one key go alone. With more of them in flight, they would time out while they wait for a connection.
    #[tokio::test]
    async fn an_overload_of_one_value_fails_no_write() {
        let server = own_server().await;
        server.reconfigure(&["commit_delay = 50000", "commit_siblings = 0"], &[]);
        assert_eq!(errors_of_200_writers(&server, |_| "hot".to_owned()).await, [""; 0]);
    }

    #[tokio::test]
    async fn writes_that_become_slow_do_not_exceed_the_timeout_together() {
        let server = own_server().await;
        server
            .admin(
                "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.1); RETURN NEW; END $$; \
                 CREATE TRIGGER slow BEFORE UPDATE ON tasklock.value FOR EACH ROW EXECUTE FUNCTION slow()",
            )
            .await;
        assert_eq!(errors_of_200_writers(&server, |number| format!("job:{number}")).await, [""; 0]);
    }

    /// The test measures time in the commits of another connection, so that a busy machine does not matter.
    #[tokio::test]
    async fn no_renewal_queues_behind_640_writers_whose_commits_take_100_ms() {
        const TTL: Duration = Duration::from_secs(600);
        let server = own_server().await;
        server.reconfigure(&["commit_delay = 100000", "commit_siblings = 0"], &[]);
        let lock = builder(&server.url()).await.ttl(TTL).build().unwrap();
        let guard = lock.acquire("held").await.unwrap();
        let [commits, writes] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));

        let mut tasks = JoinSet::new();
        let (clock, ticks) = (server.client().await, commits.clone());
        tasks.spawn(async move {
            while clock.batch_execute("SELECT pg_logical_emit_message(true, '', '')").await.is_ok() {
                ticks.fetch_add(1, Relaxed);
            }
        });
        for number in 0..640 {
            let (lock, writes, key) = (lock.clone(), writes.clone(), format!("job:{number}"));
            // A write under a lock may also take the connection that new calls leave free.
            tasks.spawn(async move {
                let value = lock.value(&key);
                while let Ok(Ok(())) = lock.synchronized(&key, value.set("text", Ttl::Never)).await {
                    writes.fetch_add(1, Relaxed);
                }
            });
        }
        eventually("the writers", async || writes.load(Relaxed) >= 20).await;

        let mut waits = Vec::new();
        for _ in 0..20 {
            let before = commits.load(Relaxed);
            guard.extend(TTL).await.unwrap();
            waits.push(commits.load(Relaxed) - before);
        }
        // A renewal takes up to three commits if all writes go alone. Ten more are one second.
        assert!(waits.iter().all(|commits| *commits <= 3 + 10), "{waits:?}");
    }
}
