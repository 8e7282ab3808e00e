//! Tasks of one process acquire and release locks that no other task wants.

use std::{
    fs,
    time::{Duration, Instant},
};

use tasklock_tests::servers::RedisServer;
use tokio::{runtime::Runtime, task::JoinSet};

use super::peers::{Kind, MOST_KEYS, Peer};
use crate::{
    Plan,
    delay::Delay,
    report::{Cell, Column, Table},
    stats::{Laps, Spread, interleave, median, micros, processor_time},
    subject::{Failure, KEYS},
};

/// The numbers of tasks, and of the keys that these tasks use together.
const LOADS: [(usize, usize); 5] = [(1, KEYS), (2, KEYS), (8, KEYS), (64, KEYS), (640, MOST_KEYS)];
/// The ID of each network, and the round trip that a proxy adds.
const NETWORKS: [(&str, Duration); 3] =
    [("free", Duration::ZERO), ("delayed", Duration::from_micros(500)), ("distant", Duration::from_millis(20))];

/// Returns a table for each network and load.
pub(super) fn run(runtime: &Runtime, plan: Plan, kinds: &[Kind], server: &RedisServer) -> Result<Vec<Table>, Failure> {
    let mut tables = Vec::new();
    for (id, round_trip) in NETWORKS {
        let proxy = (!round_trip.is_zero()).then(|| Delay::start(server.port(), round_trip / 2)).transpose()?;
        let url = &format!("redis://127.0.0.1:{}", proxy.as_ref().map_or(server.port(), |proxy| proxy.port));
        let network = format!("loopback plus a round trip of {round_trip:?}");
        let kinds = kinds.iter().filter(|kind| **kind != Kind::Strict);
        let peers = kinds.map(|kind| runtime.block_on(kind.connect(url))).collect::<Result<Vec<_>, _>>()?;
        for (tasks, keys) in LOADS {
            let peers: Vec<_> = peers.iter().filter(|peer| tasks == 1 || peer.kind() != Kind::RoundTrip).collect();
            let per_peer = interleave(peers.len(), plan.redis_rounds, |at| {
                runtime.block_on(Round::run(peers[at].share(), server, tasks, keys, plan.redis_span))
            })?;
            let rate = |rounds: &[Round]| median(rounds, |round| round.rate);
            let baseline = peers.iter().position(|peer| peer.kind() == Kind::WithToken);
            let baseline = baseline.map_or(f64::NAN, |at| rate(&per_peer[at]));
            let rows = peers.iter().zip(&per_peer).map(|(peer, rounds)| {
                let cells = vec![
                    Cell::of(rate(rounds)),
                    Cell::ratio(if peer.kind() == Kind::RoundTrip { f64::NAN } else { rate(rounds) / baseline }),
                    Cell::of(median(rounds, |round| round.turn.p50)),
                    Cell::of(median(rounds, |round| round.turn.p99)),
                    Cell::of(median(rounds, |round| round.client_us)),
                    Cell::of(median(rounds, |round| round.server_us)),
                    Cell::of(median(rounds, |round| round.spawned)),
                    Cell::of(median(rounds, |round| round.wake_ups)),
                ];
                (peer.name().to_owned(), cells)
            });
            tables.push(Table {
                id: format!("redis_{id}_{tasks}"),
                title: format!("Redis: free locks, {network}, tasks: {tasks}, keys: {keys}"),
                columns: vec![
                    Column::new("per second", "per_second"),
                    Column::new("of two scripts", "of_baseline"),
                    Column::new("µs p50", "us_p50"),
                    Column::new("µs p99", "us_p99"),
                    Column::new("client µs", "client_us"),
                    Column::new("server µs", "server_us"),
                    Column::new("spawned", "spawned"),
                    Column::new("wake-ups", "wake_ups"),
                ],
                rows: rows.collect(),
            });
        }
    }
    Ok(tables)
}

/// The result of one round.
pub(super) struct Round {
    pub(super) rate: f64,
    pub(super) turn: Spread,
    /// The processor time of this process per turn.
    client_us: f64,
    /// The processor time of the server per turn.
    server_us: f64,
    /// The tasks that were spawned per turn.
    spawned: f64,
    /// How often a thread of this process slept and was woken, per turn.
    wake_ups: f64,
}

impl Round {
    pub(super) async fn run(
        peer: Box<dyn Peer>,
        server: &RedisServer,
        tasks: usize,
        keys: usize,
        span: Duration,
    ) -> Result<Self, Failure> {
        let (server_before, client_before) = (server_time(server).await?, processor_time());
        let spawned_before = spawned_tasks()?;
        let wake_ups_before = wake_ups();
        let (started, mut running) = (Instant::now(), JoinSet::new());
        for task in 0..tasks {
            let peer = peer.share();
            // A single task is spawned too, as in a service. Otherwise it would not share a thread with the connection.
            running.spawn(async move {
                let mut laps = Laps::default();
                // The previous key may still be released in the background, so each turn uses another one.
                for slot in (task..keys).step_by(tasks).cycle() {
                    laps.time(peer.cycle(slot, Duration::ZERO)).await?;
                    if started.elapsed() >= span {
                        break;
                    }
                }
                Ok::<_, Failure>(laps)
            });
        }
        let per_task = running.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let (elapsed, client) = (started.elapsed(), processor_time() - client_before);
        let spawned = spawned_tasks()? - spawned_before - tasks as f64;
        let wake_ups = wake_ups() - wake_ups_before;
        let server = server_time(server).await?.saturating_sub(server_before);
        let times: Vec<f64> = per_task.into_iter().flat_map(Laps::sorted).collect();
        let turns = times.len() as f64;
        Ok(Round {
            rate: turns / elapsed.as_secs_f64(),
            turn: Laps::from(times).into(),
            client_us: micros(client) / turns,
            server_us: micros(server) / turns,
            spawned: spawned / turns,
            wake_ups: wake_ups / turns,
        })
    }
}

/// The processor time of the server since its start.
async fn server_time(server: &RedisServer) -> Result<Duration, Failure> {
    let info: String = server.try_ask(&["INFO", "cpu"]).await?;
    let seconds = |name: &str| {
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
        value.ok_or_else(|| format!("INFO has no {name}"))
    };
    Ok(Duration::from_secs_f64(seconds("used_cpu_sys:")? + seconds("used_cpu_user:")?))
}

/// The tasks of this process so far. Tokio numbers them in sequence, and its own counter is unstable.
fn spawned_tasks() -> Result<f64, Failure> {
    Ok(tokio::spawn(async {}).id().to_string().parse()?)
}

/// The voluntary context switches of all threads so far. Only Linux counts them in `/proc`.
fn wake_ups() -> f64 {
    let of_thread = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<f64>().ok())
    };
    fs::read_dir("/proc/self/task").map_or(f64::NAN, |threads| threads.flatten().filter_map(of_thread).sum())
}
