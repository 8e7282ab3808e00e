//! Each release writes every kind of data that it has, and exits. The present code then reads that data.
//!
//! A *writer* exits in order, and a *victim* is killed while it holds its locks.

use futures_util::{StreamExt as _, stream};
use tasklock_tests::processes::Worker;

use crate::{
    peer::{Since, Version, expect, release},
    scenarios::{keys, text},
    store::{Kind, Store},
};

/// Each release starts processes and servers of its own, so only a few run concurrently.
const CONCURRENT_RELEASES: usize = 3;

/// What happens to PostgreSQL's schema between the release's exit and the start of the present code.
#[derive(Clone, Copy)]
enum Schema {
    Unchanged,
    Migrated,
}

/// One release on one store.
struct Case {
    store: Store,
    release: Version,
}

/// What the writer has left at the store.
struct Written {
    pid: u32,
    /// The last token of each of the [`keys`].
    tokens: Vec<u64>,
    /// The ticket and the token of the lock `parked`.
    parked: Option<(String, u64)>,
    /// The answer to the tenant `acme`, when it acquired a member of the pool.
    member: Option<String>,
}

/// What the victim has left at the store.
struct Abandoned {
    pid: u32,
    /// The token of the lock `held`, whose lease outlasts the check.
    held: u64,
    /// The keys whose leases end after 2 s, each with its last token.
    expiring: Vec<(&'static str, u64)>,
    /// The lowest token of the shards `outbox`.
    shards: Option<u64>,
}

async fn data_opens(kind: Kind, since: Since, schema: Schema) {
    let releases = Version::released().into_iter().filter(|release| release.is(since));
    let check = async |release: Version| {
        let case = Case { store: Store::set_up(kind, &release).await, release };
        let written = case.write().await;
        let abandoned = case.abandon().await;
        if let (Schema::Migrated, Some(database)) = (schema, &case.store.database) {
            database.migrate(&Version::present()).await.finish().await;
        }
        let mut reader = case.store.start(&Version::present()).await;
        case.respect_leases(&mut reader, &abandoned).await;
        case.read(&mut reader, written).await;
        case.replace_victim(&mut reader, abandoned).await;
        reader.finish().await;
        println!("the data of {:?} opens", case.release);
    };
    stream::iter(releases).for_each_concurrent(CONCURRENT_RELEASES, check).await;
}

impl Case {
    /// Whether the store has values, and so jobs and shards, and the release is new enough.
    fn has_values(&self, since: Since) -> bool {
        self.store.kind.has_values() && self.release.is(since)
    }

    /// The kinds of groups that the release has on this store.
    fn groups(&self) -> &'static [&'static str] {
        match (self.store.kind, self.release.is(Since::Shards)) {
            (Kind::Quorum | Kind::RabbitMq, _) | (Kind::DynamoDb, false) => &[],
            (Kind::Files | Kind::Sockets, false) => &["read"],
            _ => &["read", "permit"],
        }
    }

    async fn write(&self) -> Written {
        let mut writer = self.store.start(&self.release).await;
        let mut written = Written { pid: writer.pid(), tokens: Vec::new(), parked: None, member: None };
        for key in keys() {
            written.tokens.push(writer.take(&key).await);
            release(&mut writer, &key).await;
        }
        if self.has_values(Since::First) {
            for key in keys() {
                expect(&mut writer, &format!("set {key} {}", text()), "set").await;
            }
            // A swap stores the value without a time limit.
            expect(&mut writer, "set endless old", "set").await;
            expect(&mut writer, "swap endless old new", "true").await;
            for job in ["report 1000", "report 3000", "Zoë 2000"] {
                expect(&mut writer, &format!("once {job}"), "ran").await;
            }
        }
        if self.has_values(Since::Shards) {
            expect(&mut writer, "fail failing 4000", "failed").await;
            expect(&mut writer, "schedule zoned", "ran").await;
        }
        if self.has_values(Since::Pauses) {
            expect(&mut writer, "once paused 1000", "ran").await;
            expect(&mut writer, "fail paused 2000", "failed").await;
            expect(&mut writer, "pause paused first", "paused").await;
            expect(&mut writer, "unpause paused", "true").await;
            expect(&mut writer, "pause paused Zoë", "paused").await;
        }
        if self.store.kind.has_tickets() && self.release.is(Since::Tickets) {
            let token = writer.take("parked").await;
            written.parked = Some((writer.ask("park parked").await, token));
        }
        if self.store.kind == Kind::Redis {
            expect(&mut writer, "assign licences CAD-1 CAD-2 Zoë:{3}", "assigned").await;
            written.member = Some(writer.ask("member licences acme").await);
            release(&mut writer, "licences").await;
        }
        writer.finish().await;
        written
    }

    async fn abandon(&self) -> Abandoned {
        let mut victim = self.store.start(&self.release).await;
        let mut shards = None;
        if self.has_values(Since::Shards) {
            shards = Some(victim.number("shards outbox 3", "").await);
            victim.number("shards listed 30", "").await;
        }
        if self.has_values(Since::First) {
            expect(&mut victim, "begin-job begun 5000", "running").await;
        }
        let mut expiring = vec![("write", victim.number("briefly write write", "taken").await)];
        for &mode in self.groups() {
            victim.number(&format!("try {mode} held-{mode}"), "taken").await;
            victim.number(&format!("briefly {mode} {mode}"), "taken").await;
            expiring.push((mode, victim.number(&format!("briefly {mode} {mode}"), "taken").await));
        }
        if self.store.kind == Kind::Redis {
            expect(&mut victim, "assign single only", "assigned").await;
            assert_ne!(victim.ask("member single acme").await, "busy");
        }
        let abandoned = Abandoned { pid: victim.pid(), held: victim.take("held").await, expiring, shards };
        victim.kill().await;
        abandoned
    }

    /// The victim's leases of 30 s still exclude the reader, which shows their holder.
    async fn respect_leases(&self, reader: &mut Worker, Abandoned { pid, held, shards, .. }: &Abandoned) {
        if !self.store.kind.has_ttl() {
            return;
        }
        expect(reader, "try write held", "busy").await;
        expect(reader, "holder held", &format!("{pid} {held}")).await;
        for mode in self.groups() {
            expect(reader, &format!("try write held-{mode}"), "busy").await;
            reader.number(&format!("try {mode} held-{mode}"), "taken").await;
        }
        if self.groups().contains(&"permit") {
            expect(reader, "try permit held-permit", "busy").await;
        }
        if self.store.kind == Kind::Redis {
            expect(reader, "member single other", "busy").await;
        }
        if shards.is_some() {
            let (_, fleet) = self.store.tasklock("fleet listed --count 2 --json").await;
            // The victim is the only instance, and it owns both shards.
            assert_eq!(fleet.matches(&format!("\"pid\":{pid},")).count(), 3, "{fleet}");
            assert!(fleet.contains("\"shards\":[0,1]"), "{fleet}");
        }
    }

    async fn read(&self, reader: &mut Worker, Written { pid, tokens, parked, member }: Written) {
        for (key, last) in keys().iter().zip(tokens) {
            let token = reader.take(key).await;
            assert!(token > last, "{key}: token {token} follows {last}");
        }
        if self.has_values(Since::Records) {
            let jobs = reader.ask("jobs").await;
            assert!(
                jobs.contains(&format!("Zoë:2000:{pid} ")) && jobs.contains(&format!("report:3000:{pid}")),
                "{jobs}"
            );
        }
        if self.has_values(Since::Shards) {
            expect(reader, "status failing", &format!("error:4000:{pid}")).await;
            expect(reader, "status zoned", "* * * * * * Europe/Berlin").await;
        }
        if self.has_values(Since::First) {
            for key in keys() {
                expect(reader, &format!("get {key}"), &text()).await;
            }
            expect(reader, "get endless", "new").await;
            for job in ["report 1000", "report 3000", "Zoë 2000", "begun 5000"] {
                expect(reader, &format!("once {job}"), "done").await;
            }
            expect(reader, "once report 4000", "ran").await;
        }
        if self.has_values(Since::Pauses) {
            expect(reader, "past paused", r#"Some("Zoë") true 1000:Ok(()) 2000:Err(Error)"#).await;
            expect(reader, "unpause paused", "true").await;
            expect(reader, "once paused 3000", "ran").await;
        }
        if let Some((ticket, token)) = parked {
            expect(reader, "try write parked", "busy").await;
            assert!(reader.number(&format!("end-ticket parked {ticket}"), "ended").await >= token);
            assert!(reader.number("try write parked", "taken").await > token);
        }
        if let Some(earlier) = member {
            expect(reader, "members licences", "CAD-1 CAD-2 Zoë:{3}").await;
            // The other members have been free for longer, so only the stored affinity selects this one.
            let again = reader.ask("member licences acme").await;
            let [earlier, again] = [&earlier, &again].map(|answer| answer.split_once(' ').unwrap());
            assert_eq!(again.0, earlier.0);
            assert!(again.1.parse::<u64>().unwrap() > earlier.1.parse().unwrap());
        }
    }

    /// The victim's short leases end, and the tokens of their successors are higher.
    async fn replace_victim(&self, reader: &mut Worker, Abandoned { expiring, shards, .. }: Abandoned) {
        for (key, last) in expiring {
            let token = reader.take(key).await;
            assert!(token > last, "{key}: token {token} follows {last}");
        }
        if let Some(last) = shards {
            assert!(reader.number("shards outbox 3", "").await > last);
        }
    }
}

macro_rules! on {
    ($($name:ident: $kind:ident, $since:ident, $schema:ident;)+) => {$(
        #[tokio::test]
        async fn $name() {
            data_opens(Kind::$kind, Since::$since, Schema::$schema).await;
        }
    )+};
}

on! {
    files: Files, First, Unchanged;
    sockets: Sockets, First, Unchanged;
    redis: Redis, First, Unchanged;
    quorum: Quorum, First, Unchanged;
    postgres: Postgres, First, Unchanged;
    postgres_after_a_migration: Postgres, First, Migrated;
    dynamodb: DynamoDb, First, Unchanged;
    rabbitmq: RabbitMq, First, Unchanged;
    kubernetes: Kubernetes, Records, Unchanged;
    s3: S3, Records, Unchanged;
    mysql: MySql, Records, Unchanged;
    etcd: Etcd, Records, Unchanged;
}
