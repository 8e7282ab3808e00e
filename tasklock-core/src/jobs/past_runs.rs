//! [`PastRuns`]: the latest runs of a job, as further lines of its status.
//!
//! The format is frozen: `past`, the run's ID, its tick, its start, its duration, its outcome and its process. A run writes its
//! line at its start, with `-` for the duration and the outcome.

use std::time::Duration;

use super::{
    fields::{Fields, short_field},
    job_status::{FailureCause, PastRun},
    tick::{number_of, time_of},
};
use crate::backend::value_store::MAX_VALUE_BYTES;

const MAX_RUNS: usize = 10;
/// With this limit, the latest run always fits beside the other lines of a status.
const MAX_OWNER_BYTES: usize = 64;

/// The runs, oldest first, each with the low bits of its ID.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct PastRuns(Vec<(u32, PastRun)>);

impl PastRuns {
    pub(super) fn read(status: &str) -> Self {
        PastRuns(Fields::lines(status, "past").filter_map(read_line).collect())
    }

    /// Appends the latest runs that fit into the stored value.
    pub(super) fn append_to(&self, status: &mut String) {
        let end = status.len();
        for line in self.0.iter().rev().take(MAX_RUNS).map(|(id, run)| write_line(*id, run)) {
            if status.len() + line.len() > MAX_VALUE_BYTES {
                break;
            }
            status.insert_str(end, &line);
        }
    }

    /// Adds a run, or replaces what is known about it.
    pub(super) fn note(&mut self, id: u64, run: PastRun) {
        let run = PastRun { owner_name: short_field(&run.owner_name, MAX_OWNER_BYTES), ..run };
        match self.0.iter_mut().find(|(known, _)| *known == id as u32) {
            Some((_, known)) => *known = run,
            None => self.0.push((id as u32, run)),
        }
        self.0.drain(..self.0.len().saturating_sub(MAX_RUNS));
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.0.retain(|(known, _)| *known != id as u32);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PastRun> {
        self.0.iter().map(|(_, run)| run)
    }
}

fn read_line(mut fields: Fields<'_>) -> Option<(u32, PastRun)> {
    let id = fields.next()?;
    let tick = time_of(fields.next()?);
    let began = time_of(fields.next()?);
    let took = fields.next().map(Duration::from_millis);
    let outcome = match fields.text()? {
        "-" => None,
        "done" => Some(Ok(())),
        cause => Some(Err(FailureCause::from_field(cause))),
    };
    Some((id, PastRun { tick, began, took, outcome, owner_name: fields.next()? }))
}

fn write_line(id: u32, PastRun { tick, began, took, outcome, owner_name }: &PastRun) -> String {
    let [tick, began] = [tick, began].map(|time| number_of(*time).unwrap_or(0));
    let took = took.map_or_else(|| "-".to_owned(), |took| took.as_millis().to_string());
    let outcome = match outcome {
        None => "-".to_owned(),
        Some(Ok(())) => "done".to_owned(),
        Some(Err(cause)) => cause.to_field(),
    };
    format!("past\t{id}\t{tick}\t{began}\t{took}\t{outcome}\t{owner_name}\n")
}
