//! Each release waits for, shows and breaks a lock that the present command has parked.

use tasklock_tests::{servers::built, status, text};

use crate::{
    peer::{Since, Version, expect, isolated, release, until_at_least},
    store::{Kind, Store},
};

/// Returns the exit status and the output of the present command.
async fn tasklock(store: &Store, words: &str) -> (i32, String) {
    let mut command = isolated(&built("tasklock"));
    let output = command.env("TASKLOCK_URL", &store.url).args(words.split(' ')).output().await.unwrap();
    (status(&output), text(&output.stdout).trim_end().to_owned())
}

async fn a_release_respects_a_parked_lock(kind: Kind, since: Since) {
    for [old, present] in Version::pairs(since).into_iter().step_by(2) {
        println!("{old:?}");
        let store = Store::set_up(kind, &present).await;
        let mut old = store.start(&old).await;
        for ttl in ["1h", "never"] {
            let (acquired, ticket) = tasklock(&store, &format!("acquire job --ttl {ttl}")).await;
            assert_eq!(acquired, 0);
            let with_ticket = async |verb, rest| tasklock(&store, &format!("{verb} job --ticket {ticket}{rest}")).await;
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
}

macro_rules! on {
    ($($name:ident: $kind:ident since $since:ident;)+) => {$(
        #[tokio::test]
        async fn $name() {
            a_release_respects_a_parked_lock(Kind::$kind, Since::$since).await;
        }
    )+};
}

on! {
    redis: Redis since First;
    postgres: Postgres since First;
    dynamodb: DynamoDb since First;
    kubernetes: Kubernetes since Second;
    s3: S3 since Second;
    mysql: MySql since Second;
    etcd: Etcd since Second;
}
