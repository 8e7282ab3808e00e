//! The table of load: on a healthy store, a busy key makes only its own callers wait or fail.
//!
//! A row is a kind of lock and its callers, which want about twice as much as the lock can serve (`row.rs`). A column is a
//! `Promise`. `limits.rs` lists the cells that may fail. No row may ever have more holders than permits.

mod limits;
mod row;

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tasklock::{LockError, LockerBuilder};

use self::row::Row;
use crate::{
    Scene,
    servers::{Proxy, Remote, with_parameters},
};

/// Rows mostly wait, so several run at once.
const AT_ONCE: usize = 3;
const KINDS: [Kind; 5] = [Kind::OneKey, Kind::Readers, Kind::Permits, Kind::FourSemaphores, Kind::Pool];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    OneKey,
    Readers,
    Permits,
    FourSemaphores,
    Pool,
    /// One task that holds its key for 1 s and acquires it again at once, so that no task of its locker ever waits.
    LoneLooper,
    /// 500 keys that are acquired within 10 s and then kept, with the default ttl.
    HeldKeys,
}

/// Tasks that loop, or calls that arrive at a steady rate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Callers {
    /// Each task acquires the lock again after its release.
    Loop,
    /// The calls do not wait.
    Try,
    /// The calls wait for 10 round trips.
    WaitBriefly,
    /// The calls are dropped after up to 20 round trips, while they wait or hold.
    AreCancelled,
}

impl Callers {
    /// The callers of all rows.
    pub const ALL: [Callers; 4] = [Callers::Loop, Callers::Try, Callers::WaitBriefly, Callers::AreCancelled];
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Promise {
    /// No call blames the store.
    NoBlame,
    /// No lock with a ttl of 100 round trips is lost, in the busy locker or in three others that hold the same key.
    NoLoss,
    /// 95 % of the tries end within 12 round trips. In real time, they end without an error.
    PromptTries,
    /// The busy locker acquires a free key within 20 round trips. In real time, a try gets it.
    FreeKey,
    /// A waiter of another locker gets its turn.
    Turn,
}

/// Whether the table can check how long calls take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Time {
    /// It counts round trips.
    Paused,
    /// It checks only outcomes, because a busy machine delays calls.
    Real,
}

/// The network between the lockers and their store.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    /// The time of one request.
    pub round_trip: Duration,
    /// The clock of the test.
    pub time: Time,
}

/// Runs the table on a server that is 30 ms away.
pub async fn a_busy_key_harms_no_other_lock(server: &impl Remote) {
    let network = Network { round_trip: Duration::from_millis(30), time: Time::Real };
    let (_relay, scene) = distant(server, network).await;
    run(network, &Callers::ALL, async || scene.builder_at(&scene.url).await).await;
}

/// Runs the row of many held keys at 100 ms, where the store must renew several leases in one request.
pub async fn distant_renewals_leave_room_for_other_calls(server: &impl Remote) {
    let network = Network { round_trip: Duration::from_millis(100), time: Time::Real };
    let (_relay, scene) = distant(server, network).await;
    let row = Row { kind: Kind::HeldKeys, callers: Callers::Loop, network, is_emulated: false };
    run_rows("any", [row].into_iter(), 1, &async || scene.builder_at(&scene.url).await).await;
}

async fn distant(server: &impl Remote, network: Network) -> (Proxy, Scene<'_>) {
    let relay = Proxy::distant(server.port(), move || network.round_trip).await;
    let scene = Scene::on(server).at(with_parameters(&server.url_at(relay.port()), server.parameters()));
    (relay, scene)
}

/// Runs the rows with these callers. Each call of `connect` must return a new client of one store.
pub async fn run(network: Network, callers: &[Callers], connect: impl AsyncFn() -> LockerBuilder) {
    let lock = connect().await.build().expect("a locker");
    let store = lock.capabilities().backend;
    let is_emulated = store == "dynamodb";
    let has_pools = !matches!(lock.pool("any").len().await, Err(LockError::Unsupported { .. }));
    let kinds = KINDS.into_iter().filter(|kind| *kind != Kind::Pool || has_pools);
    let rows = kinds.flat_map(|kind| callers.iter().map(move |&callers| Row { kind, callers, network, is_emulated }));
    let special =
        [Kind::HeldKeys, Kind::LoneLooper].map(|kind| Row { kind, callers: Callers::Loop, network, is_emulated });
    let special = special.into_iter().filter(|row| callers.contains(&row.callers));
    // One row can keep most of a processor busy in the SDK and the emulator.
    let at_once = if is_emulated { 1 } else { AT_ONCE };
    run_rows(store, special.chain(rows), at_once, &connect).await;
}

async fn run_rows(
    store: &str,
    rows: impl Iterator<Item = Row>,
    at_once: usize,
    connect: &impl AsyncFn() -> LockerBuilder,
) {
    let runs = stream::iter(rows).map(async |row| {
        let mut failures = row.run(connect).await;
        println!("{:?}, {:?}: {failures:?}", row.kind, row.callers);
        failures.retain(|promise, _| !limits::may_fail(store, row, *promise));
        failures.iter().map(|(promise, why)| format!("{:?}, {:?}, {promise:?}: {why}", row.kind, row.callers)).collect()
    });
    let failures: Vec<Vec<_>> = runs.buffered(at_once).collect().await;
    let failures = failures.concat();
    assert!(failures.is_empty(), "{} cells fail:\n{}", failures.len(), failures.join("\n"));
}
