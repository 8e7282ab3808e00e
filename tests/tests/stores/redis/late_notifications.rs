//! The notification of a grant arrives after its waiter has got the lock by a poll.

use std::pin::pin;

use tasklock::{
    backend::{AcquireReply, AsyncLock as _, Claim, Intent, LeaseId, ReleaseReply},
    redis::Value,
};
use tasklock_tests::{eventually, poll_once, servers::RedisServer};

use super::calls::request;

const OWNER: &str = "{job}:1:owner";

#[tokio::test]
async fn a_notification_during_the_release_causes_no_false_loss() {
    let server = RedisServer::start();
    let store = server.client().await;
    let first = request("job", Intent::Try);
    let waiter = request("job", Intent::Wait);
    store.try_acquire(&first).await.unwrap();
    store.try_acquire(&waiter).await.unwrap();
    store.release(&Claim::of(&first)).await.unwrap();
    let AcquireReply::Granted(grant) = store.try_acquire(&waiter).await.unwrap() else { panic!("the lock is held") };
    let mut claim = Claim::of(&waiter);
    claim.token = grant.token;
    let record: String = server.ask(&["GET", OWNER]).await;
    let (client, _) = record.split_once('.').unwrap();

    // The release must send the whole script after its first answer. Until then, another step can overtake it, as under overload.
    let _: Value = server.ask(&["SCRIPT", "FLUSH"]).await;
    server.reset_counts().await;
    let mut release = pin!(store.release(&claim));
    assert!(!poll_once(release.as_mut()));
    // The second grant is really unwanted. Its release shows that the client has handled both notifications.
    for lease_id in [waiter.lease_id, LeaseId::fresh()] {
        let message = format!("granted {client}.{lease_id} {} 0 1000 {OWNER}", grant.token.unwrap());
        assert_eq!(server.ask::<u8>(&["PUBLISH", &format!("tasklock:1:inbox:{client}"), &message]).await, 1);
    }
    eventually("the client releases a grant", async || server.counts().await.contains_key("eval")).await;
    assert_eq!(release.await.unwrap(), ReleaseReply::Released);
}
