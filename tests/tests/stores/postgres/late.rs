//! Late requests. `cargo xtask stress long` runs the whole sweep.

use std::fs;

use tasklock_tests::{
    servers::postgres::{Postgres, own_server},
    shared::late,
};

/// Only the functions that a client calls on revision 4.
const OLD_GRANTS: &str = "GRANT USAGE ON SCHEMA tasklock TO service;
    GRANT EXECUTE ON FUNCTION tasklock.version, tasklock.acquire, tasklock.acquire_all, tasklock.renew, tasklock.release,
    tasklock.revoke, tasklock.inspect, tasklock.get_value, tasklock.renew_with_value TO service";

pub(super) async fn with_revision(revision: u32) -> Postgres {
    let script = fs::read_to_string(format!("{}/revisions/{revision}.sql", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let server = own_server().await;
    server.admin(&format!("DROP SCHEMA tasklock CASCADE; {script}")).await;
    server.admin(OLD_GRANTS).await;
    server
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_acquisition_harms_nobody() {
    late::a_late_acquisition_harms_nobody(&own_server().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_acquisition_harms_nobody_on_revision_4() {
    late::a_late_acquisition_harms_nobody(&with_revision(4).await).await;
}

/// A script that lists the functions of revision 4 may set up a new database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_acquisition_harms_nobody_without_the_new_functions() {
    let server = own_server().await;
    server.admin("REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock FROM service").await;
    server.admin(OLD_GRANTS).await;
    late::a_late_acquisition_harms_nobody(&server).await;
}

#[tokio::test]
async fn a_late_try_keeps_the_position_of_its_waiter() {
    let server = own_server().await;
    // Each call is for the only permit. A writer would end its try before it changes anything.
    for (name, waits) in [("holder", false), ("waiter", true), ("waiter", false)] {
        let call =
            format!("SELECT tasklock.acquire('job', md5('{name}')::uuid, 1, 60000, {waits}, NULL, '{{a,b,1,c}}')");
        server.admin(&call).await;
    }
    assert_eq!(server.count("SELECT FROM tasklock.entry WHERE token IS NULL").await, 1);
}

/// The row of a lock that is used often stays after its release.
#[tokio::test]
async fn a_late_renewal_or_transfer_revives_no_released_lease() {
    let server = own_server().await;
    let released = "SELECT tasklock.acquire('job', md5('a')::uuid, 0, 60000, false, NULL, '{a,b,1,c}');
        UPDATE tasklock.entry SET keep = true;
        SELECT tasklock.release('job', md5('a')::uuid, false)";
    server.admin(released).await;
    server.admin("SELECT tasklock.renew('{job}', ARRAY[md5('a')::uuid], '{0}', '{60000}')").await;
    server
        .admin("SELECT tasklock.transfer('job', md5('a')::uuid, NULL, md5('b')::uuid, 60000, NULL, '{a,b,1,c}')")
        .await;
    assert_eq!(server.count("SELECT FROM tasklock.entry WHERE expires = '-infinity'").await, 1);
}

#[tokio::test]
async fn a_batch_confirms_only_the_grant_with_its_token() {
    let server = own_server().await;
    server.admin("SELECT tasklock.acquire('job', md5('a')::uuid, 0, 60000, false, NULL, '{a,b,1,c}')").await;
    for (token, confirmed) in [("token - 1", 0), ("token", 1), ("NULL", 1)] {
        let batch = format!(
            "SELECT FROM tasklock.entry, unnest(tasklock.batch('{{c}}', '{{job}}', ARRAY[lease_id], '{{0}}', '{{60000}}', NULL, \
             ARRAY[({token})::text, NULL, NULL, NULL])) result WHERE result > 0"
        );
        assert_eq!(server.count(&batch).await, confirmed, "{token}");
    }
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_late_acquisition_harms_nobody_on_revisions_1_to_3() {
        for revision in 1..=3 {
            late::a_late_acquisition_harms_nobody(&with_revision(revision).await).await;
        }
    }
}
