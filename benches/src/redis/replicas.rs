//! What the setting `replicas` costs uncontended locks.

use tasklock_tests::servers::{RedisPair, Server as _};
use tokio::runtime::Runtime;

use super::{free::Round, peers::Kind};
use crate::{
    Plan,
    report::{Cell, Column, Part, Table},
    stats::{interleave, median},
    subject::{Failure, KEYS},
};

const NOTES: &str = "\
A master and one replica on loopback, without persistence. The master replicates in both rows.
Medians over interleaved rounds. Compare within one run only.";
/// The name of each row, and its setting.
const SUBJECTS: [(&str, u32); 2] = [("tasklock", 0), ("tasklock, replicas=1", 1)];

pub(crate) fn run(runtime: &Runtime, plan: Plan, wants: impl Fn(&str) -> bool) -> Result<Part, Failure> {
    let mut tables = Vec::new();
    if !SUBJECTS.iter().any(|(name, _)| wants(name)) {
        return Ok(Part::new(tables, NOTES));
    }
    let pair = runtime.block_on(RedisPair::start());
    let connect =
        |(_, replicas)| runtime.block_on(Kind::Tasklock.connect(&format!("{}?replicas={replicas}", pair.plain_url())));
    let peers = SUBJECTS.into_iter().map(connect).collect::<Result<Vec<_>, _>>()?;
    for tasks in [1, 64] {
        let per_peer = interleave(peers.len(), plan.redis_rounds, |at| {
            runtime.block_on(Round::run(peers[at].share(), &pair.master, tasks, KEYS, plan.redis_span))
        })?;
        let rate = |rounds: &[Round]| median(rounds, |round| round.rate);
        let rows = SUBJECTS.iter().zip(&per_peer).map(|((name, _), rounds)| {
            let cells = vec![
                Cell::of(rate(rounds)),
                Cell::ratio(rate(rounds) / rate(&per_peer[0])),
                Cell::of(median(rounds, |round| round.turn.p50)),
            ];
            ((*name).to_owned(), cells)
        });
        tables.push(Table {
            id: format!("replicas_{tasks}"),
            title: format!("Redis with a replica: free locks, tasks: {tasks}"),
            columns: vec![
                Column::new("per second", "per_second"),
                Column::new("of the default", "of_default"),
                Column::new("µs p50", "us_p50"),
            ],
            rows: rows.collect(),
        });
    }
    Ok(Part::new(tables, NOTES))
}
