//! The stamps by which the present code ends leases on DynamoDB, beside those of the last release.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    peer::{Version, expect, release},
    store::{Kind, Store},
};

/// The ttl of `briefly`, the 8 s until a stamp ends a lease, and the slow round trips of a busy machine.
const EXPIRED: Duration = Duration::from_secs(2 + 8 + 4);

#[tokio::test]
async fn a_stamp_on_dynamodb_ends_only_its_own_lease() {
    let present = Version::present();
    let version = Version::last_release();
    let store = Store::set_up(Kind::DynamoDb, &version).await;
    let (mut old, mut doomed) = (store.start(&version).await, store.start(&present).await);
    for key in ["released", "replaced", "abandoned"] {
        doomed.number(&format!("briefly write {key}"), "taken").await;
    }
    release(&mut doomed, "released").await;
    doomed.kill().await;
    sleep(EXPIRED).await;

    let mut new = store.start(&present).await;
    for key in ["released", "replaced"] {
        // With this ttl, a stamp that is left over would end the lease at once.
        old.number(&format!("briefly write {key}"), "taken").await;
        expect(&mut new, &format!("try write {key}"), "busy").await;
    }
    new.number("try write abandoned", "taken").await;
    expect(&mut old, "try write abandoned", "busy").await;
}
