//! Benchmarks of locks in a Redis server on loopback.

mod crowd;
mod free;
mod peers;
pub(crate) mod replicas;

use std::time::Duration;

use tasklock_tests::servers::RedisServer;
use tokio::runtime::Runtime;

use self::crowd::{Crowd, Seen};
pub(crate) use self::{
    crowd::{child, round_trip, sent},
    peers::Kind,
};
use crate::{
    Plan,
    report::{Cell, Column, Part, Table},
    stats::{interleave, median, worst},
    subject::{Failure, TASKS},
};

const NOTES: &str = "\
redis-server on loopback, without persistence. A round trip is that of a GET in the same round, by the same crate, at the
same pace.
plain commands: SET NX PX and a script that compares and deletes; no fencing, no renewal, no queue. A waiter pauses for 1 ms,
doubled up to 128 ms, half of it random. rslock, redissun and distributed-lock-redis as their documentation shows; the last does not wait.
two scripts with a token: SET NX PX and INCR in one script, and the same release; no renewal, no queue.
client µs, server µs: processor time for each lock + unlock. spawned, wake-ups: tasks, and sleeps of the client's threads, likewise.
calls: the calls of a client for each acquisition, with renewals and connection checks. whole: also the commands in scripts.
From a release to the grant: measured from before the release. ideal: 64 times the hold and a round trip.
Medians over interleaved rounds; max is the worst wait of any round. Compare within one run only.";

pub(crate) fn run(runtime: &Runtime, plan: Plan, wants: impl Fn(&str) -> bool) -> Result<Part, Failure> {
    let server = RedisServer::start();
    let kinds: Vec<Kind> = Kind::ALL.into_iter().filter(|kind| wants(kind.name())).collect();
    let mut tables = free::run(runtime, plan, &kinds, &server)?;
    for hold in [Duration::ZERO, Duration::from_millis(1)] {
        tables.push(hot(runtime, plan, &kinds, &server, hold)?);
    }
    for guests in [0, 1] {
        tables.push(one_process(runtime, plan, &kinds, &server, guests)?);
    }
    for hold in [Duration::ZERO, Duration::from_millis(2)] {
        tables.push(hand_over(runtime, plan, &kinds, &server, hold)?);
    }
    Ok(Part::new(tables, NOTES))
}

/// Four processes of sixteen tasks use one key.
fn hot(runtime: &Runtime, plan: Plan, kinds: &[Kind], server: &RedisServer, hold: Duration) -> Result<Table, Failure> {
    let kinds: Vec<Kind> = kinds.iter().copied().filter(|kind| kind.waits()).collect();
    let span = if hold.is_zero() { plan.brief_span } else { plan.wait_span };
    let crowd = Crowd { processes: 4, tasks: 16, guests: 0, hold, span };
    let per_kind = interleave(kinds.len(), plan.crowd_rounds, |at| crowd.run(runtime, kinds[at], server))?;
    let rows = kinds.iter().zip(&per_kind).map(|(kind, rounds)| {
        let max = worst(rounds, |seen| seen.wait_ms(1.0));
        let cells = vec![
            Cell::of(median(rounds, Seen::rate)),
            Cell::of(median(rounds, |seen| seen.wait_ms(0.5))),
            Cell::of(median(rounds, |seen| seen.wait_ms(0.9))),
            Cell::of(median(rounds, |seen| seen.wait_ms(0.99))),
            Cell::of(max),
            Cell::ratio(median(rounds, |seen| seen.wait_ms(0.99) / seen.ideal_ms())),
            Cell::share(rounds.iter().map(|seen| (seen.least(), seen.most()))),
            Cell::ratio(median(rounds, |seen| seen.calls)),
            Cell::of(median(rounds, |seen| seen.commands)),
        ];
        (kind.name().to_owned(), cells)
    });
    Ok(Table {
        id: format!("redis_hot_key_{}_ms", hold.as_millis()),
        title: format!("Redis: one hot key, 4 processes of 16 tasks, held for {} ms", hold.as_millis()),
        columns: vec![
            Column::new("per second", "per_second"),
            Column::new("wait p50 ms", "wait_p50_ms"),
            Column::new("p90 ms", "wait_p90_ms"),
            Column::new("p99 ms", "wait_p99_ms"),
            Column::new("max ms", "wait_max_ms"),
            Column::new("p99 / ideal", "wait_p99_over_ideal"),
            Column::new("least:most", "least_over_most"),
            Column::new("calls", "calls_per_acquisition"),
            Column::new("whole", "commands_per_acquisition"),
        ],
        rows: rows.collect(),
    })
}

/// One process of many tasks uses one key, alone or with another process of one task.
fn one_process(
    runtime: &Runtime,
    plan: Plan,
    kinds: &[Kind],
    server: &RedisServer,
    guests: usize,
) -> Result<Table, Failure> {
    let kinds: Vec<Kind> = kinds.iter().copied().filter(|kind| kind.waits()).collect();
    let crowd = Crowd { processes: 1, tasks: TASKS, guests, hold: Duration::ZERO, span: plan.brief_span };
    let per_kind = interleave(kinds.len(), plan.crowd_rounds, |at| crowd.run(runtime, kinds[at], server))?;
    let rows = kinds.iter().zip(&per_kind).map(|(kind, rounds)| {
        let max = worst(rounds, |seen| seen.guest_wait_ms(1.0));
        let cells = vec![
            Cell::of(median(rounds, Seen::rate)),
            Cell::of(median(rounds, |seen| seen.wait_ms(0.5))),
            Cell::of(median(rounds, |seen| seen.wait_ms(0.99))),
            Cell::of(median(rounds, |seen| seen.guest_wait_ms(0.5))),
            Cell::of(median(rounds, |seen| seen.guest_wait_ms(0.99))),
            Cell::of(max),
            Cell::ratio(median(rounds, |seen| seen.calls)),
        ];
        (kind.name().to_owned(), cells)
    });
    Ok(Table {
        id: format!("redis_one_process_{guests}_guests"),
        title: format!("Redis: one hot key, one process of {TASKS} tasks, no hold, and another of {guests}"),
        columns: vec![
            Column::new("per second", "per_second"),
            Column::new("wait p50 ms", "wait_p50_ms"),
            Column::new("p99 ms", "wait_p99_ms"),
            Column::new("other p50 ms", "other_p50_ms"),
            Column::new("p99 ms", "other_p99_ms"),
            Column::new("max ms", "other_max_ms"),
            Column::new("calls", "calls_per_acquisition"),
        ],
        rows: rows.collect(),
    })
}

/// Two processes acquire one key in turn. With one task in each, `Fairness` makes no difference.
fn hand_over(
    runtime: &Runtime,
    plan: Plan,
    kinds: &[Kind],
    server: &RedisServer,
    hold: Duration,
) -> Result<Table, Failure> {
    let kinds: Vec<Kind> = kinds.iter().copied().filter(|kind| kind.waits() && *kind != Kind::Strict).collect();
    let crowd = Crowd { processes: 2, tasks: 1, guests: 0, hold, span: plan.brief_span };
    let per_kind = interleave(kinds.len(), plan.crowd_rounds, |at| crowd.run(runtime, kinds[at], server))?;
    let rows = kinds.iter().zip(&per_kind).map(|(kind, rounds)| {
        let cells = vec![
            Cell::of(median(rounds, |seen| seen.hand_over_us(0.5))),
            Cell::of(median(rounds, |seen| seen.hand_over_us(0.99))),
            Cell::of(median(rounds, |seen| seen.round_trip_us)),
            Cell::ratio(median(rounds, |seen| seen.hand_over_us(0.5) / seen.round_trip_us)),
        ];
        (kind.name().to_owned(), cells)
    });
    Ok(Table {
        id: format!("redis_hand_over_{}_ms", hold.as_millis()),
        title: format!(
            "Redis: from a release to the grant in another process, 2 processes of one task, held for {} ms",
            hold.as_millis()
        ),
        columns: vec![
            Column::new("µs p50", "us_p50"),
            Column::new("µs p99", "us_p99"),
            Column::new("GET µs", "round_trip_us"),
            Column::new("round trips", "round_trips"),
        ],
        rows: rows.collect(),
    })
}
