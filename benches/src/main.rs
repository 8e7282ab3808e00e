//! Benchmarks of tasklock and of similar crates (*peers*).
//!
//! `cargo xtask bench` builds this program in the bench profile, and runs it. Every round runs every subject once, in
//! rotating order. So other load on the machine affects all subjects alike. Figures are medians over the rounds.
//! Compare them within one run only. Nothing is asserted.

#[cfg(feature = "dynamodb")]
mod dynamodb;
mod held;
mod hot;
mod jobs;
mod local;
mod locking;
mod memory;
mod network;
mod ours;
mod peers;
mod pools;
mod postgres;
mod python;
mod rabbitmq;
#[cfg(feature = "records")]
mod records;
mod redis;
mod shared;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    time::Duration,
};

use tasklock_measuring::{apart, crew, delay, page, record, report, room, stats, subject, targets};
use tokio::runtime::Runtime;

use crate::{record::Record, report::Part, subject::Failure};

const USAGE: &str = "\
usage: tasklock-benches [--quick] [--rounds N] [--part NAME] [--only TEXT] [--names N]
                        [--json FOLDER] [--render DOCUMENT] [--dynamodb-lock PATH] [--postgres-lock PATH]
                        [--record-peers PATH] [--dlock PATH]

  --quick       few short rounds: does it run, not what it measures
  --rounds N    rounds per table
  --part NAME   only this part (may be repeated): memory, local, redis, replicas, shared, pools,
                held, postgres, network, rabbitmq, jobs, dynamodb, records; the default is all but the last three
  --only TEXT   only subjects whose name contains TEXT (may be repeated)
  --names N     number of new keys for RabbitMQ

  --json FOLDER         also keep the figures there, in a file for each part; not with --only
  --render DOCUMENT     measure nothing: write the figures that are kept into this document
                        and into ../README.md, and draw waits.svg beside the document
  --dynamodb-lock PATH  the program built from benches/dynamodb-lock, a peer
  --dlock PATH          the program built from benches/dlock, a peer
  --postgres-lock PATH  the program built from benches/postgres-lock, a peer
  --record-peers PATH   the program built from benches/record-peers";

/// The parts, in the order in which they run.
const PARTS: [&str; 13] = [
    "memory", "local", "redis", "replicas", "shared", "pools", "held", "postgres", "network", "rabbitmq", "jobs",
    "dynamodb", "records",
];
/// The parts that run only on request. The last two need a feature.
const ON_REQUEST: [&str; 3] = ["jobs", "dynamodb", "records"];

/// The length of a run.
#[derive(Debug, Clone, Copy)]
struct Plan {
    rounds: usize,
    /// Cycles of lock and unlock, per thread and round.
    cycles: usize,
    /// The length of a round on the hot key.
    hot: Duration,
    redis_rounds: usize,
    redis_cycles: usize,
    /// The length of a round on free locks.
    redis_span: Duration,
    /// Less than for Redis, because each cycle of a peer sends three requests to an emulator in this process.
    #[cfg_attr(not(feature = "dynamodb"), allow(dead_code))]
    dynamodb_cycles: usize,
    /// The length of each load on a busy lock.
    #[cfg_attr(not(feature = "dynamodb"), allow(dead_code))]
    dynamodb_span: Duration,
    crowd_rounds: usize,
    /// The length of a round with several processes or many tasks, if it measures only throughput.
    crowd_span: Duration,
    /// The length of a round that measures long waits. The end of a round cuts off each wait, so it must be far longer than they are.
    wait_span: Duration,
    /// The length of such a round in Redis if all waits are short.
    brief_span: Duration,
    /// The length of the one round of each workload across a network.
    network_span: Duration,
    rabbit_rounds: usize,
    rabbit_cycles: usize,
    /// New keys for RabbitMQ. Each one creates a queue.
    rabbit_names: usize,
    /// The turns of all processes together in a round on a store of records.
    #[cfg_attr(not(feature = "records"), allow(dead_code))]
    record_turns: usize,
    /// Members that are assigned to a pool at once.
    pool_members: usize,
    /// Leases held at once.
    held: usize,
    held_span: Duration,
    /// Jobs that are due at once.
    jobs: usize,
}

impl Plan {
    const FULL: Self = Self {
        rounds: 9,
        cycles: 65_536,
        hot: Duration::from_millis(200),
        redis_rounds: 9,
        redis_cycles: 1_000,
        redis_span: Duration::from_millis(250),
        dynamodb_cycles: 500,
        dynamodb_span: Duration::from_secs(60),
        crowd_rounds: 3,
        crowd_span: Duration::from_secs(2),
        wait_span: Duration::from_secs(15),
        brief_span: Duration::from_secs(2),
        network_span: Duration::from_secs(3),
        rabbit_rounds: 3,
        rabbit_cycles: 200,
        rabbit_names: 300,
        record_turns: 200,
        pool_members: 20_000,
        held: 100_000,
        held_span: Duration::from_secs(30),
        jobs: 2_000,
    };
    const QUICK: Self = Self {
        rounds: 3,
        cycles: 4_096,
        hot: Duration::from_millis(20),
        redis_rounds: 3,
        redis_cycles: 200,
        redis_span: Duration::from_millis(50),
        dynamodb_cycles: 50,
        dynamodb_span: Duration::from_secs(2),
        crowd_rounds: 1,
        crowd_span: Duration::from_millis(300),
        wait_span: Duration::from_millis(300),
        brief_span: Duration::from_millis(150),
        network_span: Duration::from_millis(100),
        rabbit_rounds: 1,
        rabbit_cycles: 20,
        rabbit_names: 20,
        record_turns: 24,
        pool_members: 2_000,
        held: 1_000,
        held_span: Duration::from_secs(2),
        jobs: 100,
    };

    fn with_rounds(self, rounds: usize) -> Self {
        let rounds = rounds.max(1);
        Self { rounds, redis_rounds: rounds, crowd_rounds: rounds, rabbit_rounds: rounds, ..self }
    }
}

/// The arguments of the command line.
#[derive(Debug)]
struct Arguments {
    plan: Plan,
    is_quick: bool,
    parts: Vec<String>,
    only: Vec<String>,
    json: Option<PathBuf>,
    render: Option<PathBuf>,
    #[cfg_attr(not(feature = "dynamodb"), allow(dead_code))]
    dynamodb_lock: Option<PathBuf>,
    #[cfg_attr(not(feature = "dynamodb"), allow(dead_code))]
    dlock: Option<PathBuf>,
    postgres_lock: Option<PathBuf>,
    #[cfg_attr(not(feature = "records"), allow(dead_code))]
    record_peers: Option<PathBuf>,
}

impl Arguments {
    /// Returns `None` for `--help`.
    fn parse(mut words: impl Iterator<Item = String>) -> Result<Option<Self>, String> {
        let mut parsed = Self {
            plan: Plan::FULL,
            is_quick: false,
            parts: Vec::new(),
            only: Vec::new(),
            json: None,
            render: None,
            dynamodb_lock: None,
            dlock: None,
            postgres_lock: None,
            record_peers: None,
        };
        let (mut rounds, mut names) = (None, None);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("{word} needs a value\n{USAGE}"));
            match word.as_str() {
                "--quick" => (parsed.plan, parsed.is_quick) = (Plan::QUICK, true),
                "--rounds" => rounds = Some(value()?.parse().map_err(|e| format!("--rounds: {e}"))?),
                "--part" => parsed.parts.push(value()?),
                "--only" => parsed.only.push(value()?),
                "--names" => names = Some(value()?.parse().map_err(|e| format!("--names: {e}"))?),
                "--json" => parsed.json = Some(value()?.into()),
                "--render" => parsed.render = Some(value()?.into()),
                "--dynamodb-lock" => parsed.dynamodb_lock = Some(value()?.into()),
                "--postgres-lock" => parsed.postgres_lock = Some(value()?.into()),
                "--dlock" => parsed.dlock = Some(value()?.into()),
                "--record-peers" => parsed.record_peers = Some(value()?.into()),
                "--help" | "-h" => return Ok(None),
                _ => return Err(format!("unknown argument {word}\n{USAGE}")),
            }
        }
        if let Some(unknown) = parsed.parts.iter().find(|part| !PARTS.contains(&part.as_str())) {
            return Err(format!("there is no part {unknown}; choose from {}", PARTS.join(", ")));
        }
        if let Some(rounds) = rounds {
            parsed.plan = parsed.plan.with_rounds(rounds);
        }
        parsed.plan.rabbit_names = names.unwrap_or(parsed.plan.rabbit_names);
        Ok(Some(parsed))
    }

    fn has(&self, part: &str) -> bool {
        if self.parts.is_empty() { !ON_REQUEST.contains(&part) } else { self.parts.iter().any(|name| name == part) }
    }

    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|text| name.contains(text.as_str()))
    }

    fn run(&self, runtime: &Runtime, part: &str) -> Result<Part, Failure> {
        let (plan, wants) = (self.plan, |name: &str| self.wants(name));
        Ok(match part {
            "memory" => memory::run(runtime, plan, wants)?,
            "local" => local::run(runtime, plan, wants)?,
            "redis" => redis::run(runtime, plan, wants)?,
            "replicas" => redis::replicas::run(runtime, plan, wants)?,
            "shared" => shared::run(runtime, plan, wants)?,
            "pools" => pools::run(runtime, plan, wants)?,
            "held" => held::run(runtime, plan, wants)?,
            "jobs" => jobs::run(runtime, plan, wants)?,
            "postgres" => postgres::run(runtime, plan, self.postgres_lock.as_deref(), wants)?,
            "network" => network::run(runtime, plan, wants)?,
            "rabbitmq" => rabbitmq::run(runtime, plan, wants)?,
            #[cfg(feature = "dynamodb")]
            "dynamodb" => dynamodb::run(runtime, plan, [self.dynamodb_lock.as_deref(), self.dlock.as_deref()], wants)?,
            #[cfg(feature = "records")]
            "records" => records::run(runtime, plan, self.record_peers.as_deref(), wants)?,
            _ => return Err(format!("this program was built without the feature {part}").into()),
        })
    }
}

fn main() -> Result<(), Failure> {
    tasklock_tests::servers::keep_data_on_disk();
    let words: Vec<String> = std::env::args().skip(1).collect();
    // Two workers, as many as the table for two threads has threads.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if let [first, rest @ ..] = words.as_slice()
        && first == "--child"
    {
        return match rest {
            [delay, rest @ ..] if delay == "delay" => delay::child(rest),
            [held, rest @ ..] if held == "held" => held::child(&runtime, rest),
            [postgres, rest @ ..] if postgres == "postgres" => postgres::child(&runtime, rest),
            #[cfg(feature = "records")]
            [records, rest @ ..] if records == "records" => records::clients::child(&runtime, rest),
            _ => redis::child(&runtime, rest),
        };
    }
    let Some(arguments) = Arguments::parse(words.into_iter())? else {
        println!("{USAGE}");
        return Ok(());
    };

    if let (Some(document), Some(folder)) = (&arguments.render, &arguments.json) {
        return page::render(document, folder);
    }

    let (mut any, mut failures) = (false, Vec::new());
    for name in PARTS.into_iter().filter(|name| arguments.has(name)) {
        // The other parts still run if one fails. A server that does not start causes a panic.
        let run = AssertUnwindSafe(|| arguments.run(&runtime, name));
        let made = Record::make(name, arguments.is_quick, || catch_unwind(run).map_err(|_| "it panicked")?);
        let record = match made {
            Ok(record) => record,
            Err(failure) => {
                eprintln!("the part {name} failed: {failure}");
                failures.push(name);
                continue;
            }
        };
        any |= record.part.tables.iter().any(|table| !table.rows.is_empty());
        print!("{}", record.part);
        targets::verdicts(&record.part).for_each(|verdict| println!("target of {verdict}"));
        println!("The part {name} took {} s. {}", record.seconds, record.doubt().unwrap_or_default());
        if let Some(folder) = &arguments.json
            && arguments.only.is_empty()
        {
            record.write(folder)?;
        }
    }
    if !failures.is_empty() {
        return Err(format!("these parts failed: {}", failures.join(", ")).into());
    }
    if !any {
        return Err("no subject has such a name".into());
    }
    println!("\n{:?}", arguments.plan);
    Ok(())
}
