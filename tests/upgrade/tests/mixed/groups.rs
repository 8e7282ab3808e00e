//! Readers and permits of the present code, on stores where the releases have none.

use crate::{
    peer::{Version, expect, release},
    store::{Kind, Store},
};

/// A release stays out of a group, keeps a group out, breaks one, and replaces a dead one.
async fn a_release_takes_a_group_for_one_holder(kind: Kind, mode: &str) {
    for version in Version::released() {
        let store = Store::set_up(kind, &version).await;
        let (mut old, mut new) = (store.start(&version).await, store.start(&Version::present()).await);
        let join = format!("try {mode} exports");
        let earlier = old.take("exports").await;
        expect(&mut new, &join, "busy").await;
        release(&mut old, "exports").await;

        assert!(new.number(&join, "taken").await > earlier);
        let last = new.number(&join, "taken").await;
        expect(&mut old, "holder exports", &format!("{} {last}", new.pid())).await;
        for _ in 0..2 {
            expect(&mut old, "try write exports", "busy").await;
            if kind != Kind::DynamoDb {
                expect(&mut old, "try read exports", "busy").await;
            }
            release(&mut new, "exports").await;
        }

        new.number(&join, "taken").await;
        expect(&mut old, "break exports", "true").await;
        expect(&mut new, "lost exports", "lost").await;

        let last = new.number(&format!("briefly {mode} exports"), "taken").await;
        new.kill().await;
        assert!(old.take("exports").await > last);
        old.finish().await;
    }
}

#[tokio::test]
async fn on_dynamodb() {
    for mode in ["read", "permit"] {
        a_release_takes_a_group_for_one_holder(Kind::DynamoDb, mode).await;
    }
}

#[tokio::test]
async fn on_files_and_sockets() {
    for kind in [Kind::Files, Kind::Sockets] {
        a_release_takes_a_group_for_one_holder(kind, "permit").await;
    }
}
