//! Readers and permits of the present code, on stores where only the third release and later ones have them.

use crate::{
    peer::{Since, Version, expect, release},
    scenarios::{permits_are_counted, readers_share_a_lock},
    store::{Kind, Store},
};

async fn with_each_release(kind: Kind, mode: &str) {
    for version in Version::released() {
        match version.is(Since::Third) {
            true => both_versions_share_a_group(version, kind, mode).await,
            false => the_release_takes_a_group_for_one_holder(version, kind, mode).await,
        }
    }
}

async fn both_versions_share_a_group(version: Version, kind: Kind, mode: &str) {
    for [one, other] in version.with_the_present() {
        let store = Store::set_up(kind, &one).await;
        let (mut first, mut second) = (store.start(&one).await, store.start(&other).await);
        match mode {
            "read" => readers_share_a_lock(&store, &mut first, &mut second).await,
            _ => permits_are_counted(&store, &mut first, &mut second).await,
        }
    }
}

/// The release stays out of a group, keeps a group out, breaks one, and replaces a dead one.
async fn the_release_takes_a_group_for_one_holder(version: Version, kind: Kind, mode: &str) {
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

#[tokio::test]
async fn on_dynamodb() {
    for mode in ["read", "permit"] {
        with_each_release(Kind::DynamoDb, mode).await;
    }
}

#[tokio::test]
async fn on_files_and_sockets() {
    for kind in [Kind::Files, Kind::Sockets] {
        with_each_release(kind, "permit").await;
    }
}
