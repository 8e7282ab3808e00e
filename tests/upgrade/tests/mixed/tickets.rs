//! The last release waits for, shows and breaks a lock that the present command has parked.

use crate::{
    peer::{Version, expect, release, until_at_least},
    store::{Kind, Store},
};

async fn the_release_respects_a_parked_lock(kind: Kind) {
    let present = Version::present();
    let store = Store::set_up(kind, &present).await;
    let mut old = store.start(&Version::last_release()).await;
    for ttl in ["1h", "never"] {
        let (acquired, ticket) = store.tasklock(&format!("acquire job --ttl {ttl}")).await;
        assert_eq!(acquired, 0);
        let with_ticket = async |verb, rest| store.tasklock(&format!("{verb} job --ticket {ticket}{rest}")).await;
        expect(&mut old, "try write job", "busy").await;
        expect(&mut old, "list job", "job").await;
        assert_ne!(old.ask("holder job").await, "free");
        if ttl == "never" {
            expect(&mut old, "break job", "true").await;
            assert_eq!(with_ticket("renew", "").await.0, 79);
            continue;
        }
        expect(&mut old, "wait job", "waiting").await;
        if kind.counts_waiters() {
            until_at_least(&mut store.start(&present).await, "waiters job", 1).await;
        }
        let (ran, token) = with_ticket("run", " -- /usr/bin/printenv TASKLOCK_TOKEN").await;
        assert_eq!((ran, with_ticket("renew", "").await.0, with_ticket("release", "").await.0), (0, 0, 0));
        assert!(old.taken().await > token.parse().unwrap());
        release(&mut old, "job").await;
    }
    old.finish().await;
}

macro_rules! on {
    ($($name:ident: $kind:ident;)+) => {$(
        #[tokio::test]
        async fn $name() {
            the_release_respects_a_parked_lock(Kind::$kind).await;
        }
    )+};
}

on! {
    redis: Redis;
    postgres: Postgres;
    dynamodb: DynamoDb;
    kubernetes: Kubernetes;
    s3: S3;
    mysql: MySql;
    etcd: Etcd;
}
