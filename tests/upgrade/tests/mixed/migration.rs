//! The present code migrates a PostgreSQL database that a release has set up, while the last release uses it.

use std::collections::HashSet;

use tasklock_tests::{processes::Journal, servers::Folder};
use tokio::join;

use crate::{
    peer::{Since, Version, expect, more_rounds, release, start_load, until_at_least},
    store::Database,
};

/// The functions, columns and indexes of the schema, and whether the service may call each function.
const SCHEMA: &str = "
    SELECT pg_get_functiondef(oid) || has_function_privilege('service', oid, 'EXECUTE')
      FROM pg_proc WHERE pronamespace = 'tasklock'::regnamespace
    UNION ALL SELECT concat_ws(' ', table_name, column_name, data_type, is_nullable, column_default)
      FROM information_schema.columns WHERE table_schema = 'tasklock'
    UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'tasklock'
    ORDER BY 1";

#[tokio::test]
async fn a_database_in_use_is_migrated_with_nothing_lost() {
    let present = Database::set_up(&Version::present()).await.query(SCHEMA).await;
    for creator in Version::released() {
        println!("{creator:?}");
        let database = Database::set_up(&creator).await;
        let is_older = database.query(SCHEMA).await != present;
        assert!(
            is_older || creator.is(Since::Tickets),
            "the schema of this release must be older, or nothing is migrated"
        );
        migrate_in_use(&database, &Version::last_release(), &present).await;
    }
}

async fn migrate_in_use(database: &Database, old: &Version, present_schema: &[String]) {
    let (new, url, folder) = (&Version::present(), database.url("service"), Folder::new());
    let start = async |version: &Version| version.start(&url).await;

    // The release has leases of each mode, a value and a tick. Both versions have waiters.
    let mut holder = start(old).await;
    let token = holder.take("held").await;
    let reader = holder.number("try read page", "taken").await;
    holder.number("try permit exports", "taken").await;
    let permit = holder.number("try permit exports", "taken").await;
    expect(&mut holder, "set progress 7 of 9", "set").await;
    expect(&mut holder, "once report 1000", "ran").await;
    let mut waiters = [start(old).await, start(new).await, start(old).await];
    for (position, waiter) in (1..).zip(&mut waiters) {
        expect(waiter, "wait held", "waiting").await;
        until_at_least(&mut holder, "waiters held", position).await;
    }

    // Each round of the load acquires, renews and releases a lock, changes a value, and runs a tick. An error ends it.
    let journal = Journal::at(folder.file("journal"));
    let mut busy = [start(old).await, start(old).await, start(new).await];
    for peer in &mut busy {
        start_load(peer, "count", 3, &journal).await;
    }
    for peer in &mut busy {
        more_rounds(peer, 20).await;
    }

    // Several instances start at once, as in a rolling upgrade. One of them still has the release.
    let (mut upgraded, other, late) = join!(database.migrate(new), database.migrate(new), database.migrate(old));
    assert_eq!(database.query(SCHEMA).await, present_schema, "a migrated schema differs from a new one");

    for peer in &mut busy {
        more_rounds(peer, 20).await;
    }
    let mut rounds = 0;
    for peer in &mut busy {
        rounds += peer.number("stop", "").await;
    }
    assert_eq!(journal.check(&HashSet::new()) as u64, rounds);

    let mut restarted = start(old).await;
    for peer in [&mut upgraded, &mut restarted] {
        expect(peer, "get load", &rounds.to_string()).await;
        expect(peer, "get progress", "7 of 9").await;
        expect(peer, "once report 1000", "done").await;
        expect(peer, "holder held", &format!("{} {token}", holder.pid())).await;
        expect(peer, "waiters held", "3").await;
        for attempt in ["try write held", "try write page", "try permit exports"] {
            expect(peer, attempt, "busy").await;
        }
    }
    for (key, token) in [("held", token), ("page", reader), ("exports", permit)] {
        expect(&mut holder, &format!("extend {key}"), &format!("extended {token}")).await;
        release(&mut holder, key).await;
    }

    // A waiter that has lost its position would wait for a later one, which releases only when its turn comes.
    let mut last = token;
    for waiter in &mut waiters {
        let token = waiter.taken().await;
        assert!(token > last, "token {token} follows {last}");
        last = token;
        release(waiter, "held").await;
    }
    for peer in [holder, upgraded, other, late, restarted].into_iter().chain(waiters).chain(busy) {
        peer.finish().await;
    }
}
