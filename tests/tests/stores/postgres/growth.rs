//! What the database keeps of many locks, and what it reads for a lock with many holders.

use std::time::Duration;

use tasklock::postgres::CheckIn as _;
use tasklock_tests::servers::postgres::{Postgres, Settings, locker, own_server, prepare, shared};

/// After a `VACUUM`, PostgreSQL knows that the table is small. It then chose a plan that read all rows of a lock for each of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_step_reads_every_holder_a_few_times_at_most() {
    let server = own_server().await;
    server.admin("SELECT tasklock.acquire('first', gen_random_uuid(), 0, 300000, false, NULL, '{a,b,1,c}')").await;
    server.admin("VACUUM ANALYZE tasklock.entry").await;
    let readers_and_a_writer = "DO $$
        DECLARE
            ids  uuid[] := ARRAY(SELECT gen_random_uuid() FROM generate_series(1, 200));
            read bigint;
        BEGIN
            FOR i IN 1..200 LOOP
                ASSERT (tasklock.acquire('job', ids[i], -1, 300000, false, NULL, '{a,b,1,c}')).token > 0;
            END LOOP;
            PERFORM tasklock.acquire('job', gen_random_uuid(), 0, 300000, true, NULL, '{a,b,1,c}');
            FOR i IN 1..200 LOOP
                ASSERT tasklock.release('job', ids[i], false);
            END LOOP;
            SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) INTO read
              FROM pg_index WHERE indrelid = 'tasklock.entry'::regclass;
            ASSERT read < 400 * 200 * 4, 'the steps have read ' || read || ' rows';
        END $$";
    server.admin(readers_and_a_writer).await;
}

/// Its row stays until the waiters before it have had their turns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_has_lost_its_position_does_not_count() {
    let three_waiters = "DO $$
        DECLARE
            ids uuid[] := ARRAY(SELECT gen_random_uuid() FROM generate_series(1, 4));
        BEGIN
            ASSERT (tasklock.acquire('lost position', ids[1], 0, 300000, true, NULL, '{a,b,1,c}')).token > 0;
            ASSERT (tasklock.acquire('lost position', ids[2], 0, 300000, true, NULL, '{a,b,1,c}')).ahead = 0;
            ASSERT (tasklock.acquire('lost position', ids[3], 0, 300000, true, NULL, '{a,b,1,c}')).ahead = 1;
            UPDATE tasklock.entry SET expires = now() - interval '1 s' WHERE lease_id = ids[3];
            ASSERT (tasklock.acquire('lost position', ids[4], 0, 300000, true, NULL, '{a,b,1,c}')).ahead = 1;
        END $$";
    shared().await.admin(three_waiters).await;
}

/// The snapshot keeps the rows of all former readers in the index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_reader_and_an_old_snapshot_do_not_slow_other_readers() {
    let server = Postgres::start(Settings { configuration: vec!["fsync = off".to_owned()], ..Settings::default() });
    prepare(&server).await;
    let (lock, other, backup) = (locker(&server.url()).await, locker(&server.url()).await, server.client().await);
    backup.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM tasklock.entry").await.unwrap();
    let long = lock.rw("job").ttl(Duration::from_secs(600)).read().await.unwrap();
    let reads = |times: u32, most_rows: u32| {
        format!(
            "DO $$
            DECLARE
                id   uuid;
                read bigint;
            BEGIN
                FOR i IN 1..{times} LOOP
                    id := gen_random_uuid();
                    read := pg_stat_get_xact_tuples_returned('tasklock.entry_pkey'::regclass);
                    ASSERT (tasklock.acquire('job', id, -1, 300000, false, NULL, '{{a,b,1,c}}')).token > 0;
                    ASSERT tasklock.release('job', id, false);
                    read := pg_stat_get_xact_tuples_returned('tasklock.entry_pkey'::regclass) - read;
                    ASSERT read < {most_rows}, 'reader ' || i || ' has read ' || read || ' rows';
                    COMMIT;
                END LOOP;
            END $$"
        )
    };
    server.admin(&reads(2000, 2000)).await;

    // A transaction that has checked its token keeps its protection.
    let mut writer = server.client().await;
    let transaction = writer.transaction().await.unwrap();
    long.check_in(&transaction).await.unwrap();
    server.admin(&reads(300, u32::MAX)).await;
    long.extend(Duration::from_secs(600)).await.unwrap();
    assert!(other.acquire_if_free("job").await.unwrap().is_none(), "a writer beside a reader");
    long.release().await.unwrap();
    assert!(other.acquire_if_free("job").await.unwrap().is_none(), "a writer beside a checked transaction");
    transaction.commit().await.unwrap();
    assert!(other.acquire_if_free("job").await.unwrap().is_some());
}

/// The snapshot keeps a row of each earlier use in the index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_snapshot_slows_neither_the_renewal_of_a_reader_nor_an_inspection() {
    let server = Postgres::start(Settings { configuration: vec!["fsync = off".to_owned()], ..Settings::default() });
    prepare(&server).await;
    let backup = server.client().await;
    backup.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM tasklock.entry").await.unwrap();
    let uses = "DO $$
        DECLARE
            id   uuid;
            read bigint;
        BEGIN
            FOR i IN 1..1000 LOOP
                id := gen_random_uuid();
                ASSERT (tasklock.acquire('job', id, -1, 300000, false, NULL, '{a,b,1,c}')).token > 0;
                read := pg_stat_get_xact_tuples_returned('tasklock.entry_pkey'::regclass);
                ASSERT (tasklock.renew_grants('{job}', ARRAY[id], '{-1}', '{300000}', NULL))[1] > 0;
                ASSERT (SELECT count(*) FROM tasklock.inspect('job')) = 1;
                read := pg_stat_get_xact_tuples_returned('tasklock.entry_pkey'::regclass) - read;
                ASSERT read < 30, 'use ' || i || ' has read ' || read || ' rows';
                ASSERT tasklock.release('job', id, false);
                COMMIT;
            END LOOP;
        END $$";
    server.admin(uses).await;
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn keys_that_are_used_once_leave_nothing() {
        // With `fsync`, each cycle would wait for the disk.
        let server = Postgres::start(Settings { configuration: vec!["fsync = off".to_owned()], ..Settings::default() });
        prepare(&server).await;
        let client = server.client().await;
        // The calls of the backend, without their round trips. Each commits by itself.
        let cycles = "DO $$
        DECLARE
            id uuid;
        BEGIN
            FOR job IN 1..50000 LOOP
                id := gen_random_uuid();
                ASSERT (tasklock.acquire('job:' || job, id, 0, 30000, false, NULL, '{a,b,1,c}')).token > 0;
                COMMIT;
                ASSERT tasklock.release('job:' || job, id, false);
                COMMIT;
            END LOOP;
        END $$";
        server.admin(cycles).await;
        let rows =
            async || client.query_one("SELECT count(*) FROM tasklock.entry", &[]).await.unwrap().get::<_, i64>(0);
        assert!(rows().await < 50_000 / 8, "{} rows", rows().await);
        // Makes the rows look older, so that `sweep` deletes them.
        server.admin("UPDATE tasklock.entry SET since = since - interval '2 min'").await;
        while client.query_one("SELECT tasklock.sweep()", &[]).await.unwrap().get::<_, i32>(0) == 500 {}
        assert_eq!(rows().await, 0);
    }
}
