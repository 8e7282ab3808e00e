//! A reader or a permit joins other holders while nobody waits.

use tasklock_tests::servers::postgres::{Postgres, locker, own_server};

const WRITER: i32 = 0;
const READER: i32 = -1;

async fn is_granted(server: &Postgres, name: &str, mode: i32, waits: bool) -> bool {
    let lease_id = format!("md5('{name}')::uuid");
    server
        .admin(&format!("SELECT tasklock.acquire('job', {lease_id}, {mode}, 600000, {waits}, NULL, '{{a,b,1,c}}')"))
        .await;
    server.count(&format!("SELECT FROM tasklock.entry WHERE lease_id = {lease_id} AND token IS NOT NULL")).await == 1
}

async fn expire(server: &Postgres, name: &str) {
    server.admin(&format!("UPDATE tasklock.entry SET expires = now() WHERE lease_id = md5('{name}')::uuid")).await;
}

#[tokio::test]
async fn permits_are_counted_and_a_repeated_call_takes_no_second_one() {
    let server = own_server().await;
    for name in ["a", "b", "b", "c"] {
        assert!(is_granted(&server, name, 3, false).await, "{name}");
    }
    assert!(!is_granted(&server, "d", 3, false).await);
    expire(&server, "a").await;
    assert!(!is_granted(&server, "reader", READER, false).await);
    expire(&server, "c").await;
    assert!(is_granted(&server, "d", 2, false).await);
}

#[tokio::test]
async fn expired_readers_go_and_no_reader_passes_a_writer() {
    let server = own_server().await;
    assert!(is_granted(&server, "oldest", READER, false).await);
    for name in ["a", "b", "c"] {
        assert!(is_granted(&server, name, READER, false).await);
        assert_eq!(server.count("SELECT FROM tasklock.entry").await, 2);
        expire(&server, name).await;
    }
    for (name, mode) in [("writer", WRITER), ("late", READER), ("later", READER)] {
        assert!(!is_granted(&server, name, mode, true).await, "{name}");
        server.admin("UPDATE tasklock.entry SET expires = 'infinity'").await;
    }
}

#[tokio::test]
async fn revision_5_admits_several_readers() {
    let server = super::late::with_revision(5).await;
    let readers = locker(&server.url()).await.rw("job");
    let _both = (readers.read().await.unwrap(), readers.read().await.unwrap());
}
