//! What follows from a proven cycle: one report in each process, and the end of at most one wait.
//!
//! The choice depends only on the edges, so all processes choose the same wait.
//!
//! | cycle | chosen wait | its error |
//! |---|---|---|
//! | The first limit is that of a wait. | that wait | `Timeout` |
//! | The first limit is a maximum hold. | the wait under that lock | `Deadlock` |
//! | There is no limit. | the highest ID among the waits with `OnDeadlock::Fail` | `Deadlock` |
//!
//! So a cycle with a limit fails the body that would have failed anyway. If that wait lacks `OnDeadlock::Fail`, no wait
//! ends.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{
    edge::{Edge, LimitKind},
    graph::{Graph, Hop},
    waits::{self, Resolution, Signature},
};
use crate::report::reporter::Report;

/// If a body waits for one lock several times at once, at most this many of those waits go into the cycle's signature.
const MAX_PARALLEL_WAITS: usize = 64;

/// Whether all local edges of the cycle still exist. An edge never reappears, so this proves that they all existed at
/// the same time.
pub(super) fn lasts(graph: &Graph, cycle: &[&Hop]) -> bool {
    cycle.iter().all(|step| {
        let held = &graph[step.from];
        step.local.as_ref().is_none_or(|wait| wait.edge(&held.locker, &held.key).is_some())
    })
}

/// Reports a deadlock once in this process, and ends the chosen wait if it is in this process.
pub(super) fn conclude(graph: &Graph, cycle: &[&Hop]) {
    let blocked = || cycle.iter().map(|step| step.edge.blocked.clone()).collect::<Vec<_>>();
    if is_unreported(graph, cycle) {
        let wanted = &graph[cycle[0].to];
        wanted.locker.driver().report(&wanted.key, Report::Deadlock { cycle: blocked() });
    }
    let Some(position) = chosen(cycle) else { return };
    let Hop { edge, local: Some(wait), .. } = cycle[position] else { return };
    let verdict = if edge.limit.is_some_and(|limit| limit.kind == LimitKind::Wait) {
        Resolution::Timeout
    } else {
        let mut from_chosen = blocked();
        from_chosen.rotate_left(position);
        Resolution::Deadlock(from_chosen.into())
    };
    wait.verdict.send_replace(Some(verdict));
}

/// Returns the position of the wait that has to end.
fn chosen(cycle: &[&Hop]) -> Option<usize> {
    let edges = || cycle.iter().map(|step| &step.edge).enumerate();
    let first_limit = edges().filter(|(_, edge)| edge.limit.is_some()).min_by_key(|(_, edge)| (edge.limit, edge.wait));
    let highest_id = || edges().filter(|(_, edge)| edge.may_fail).max_by_key(|(_, edge)| edge.wait);
    let (position, edge) = first_limit.or_else(highest_id)?;
    edge.may_fail.then_some(position)
}

/// Returns whether this deadlock has not been reported yet, and records it as reported.
///
/// Bodies with concurrent waits form many cycles. These count as one deadlock if they have the same locks or the same
/// bodies.
///
/// The same locks can also deadlock anew: one body still waits, and the other lock has passed to a new body. So the
/// locks count only together with their waits.
fn is_unreported(graph: &Graph, cycle: &[&Hop]) -> bool {
    let mut own_bodies = Vec::new();
    let mut by_locks = 0;
    let mut by_bodies = 0;
    for step in cycle {
        let Edge { wait, blocked, .. } = &step.edge;
        let driver = graph[step.from].locker.driver();
        by_locks ^= hash((&blocked.holds, &blocked.holder));
        by_bodies ^= match step.local.as_ref().map(|wait| wait.bodies.keeper_of(driver, &blocked.holds)) {
            Some(Some((keeper, _))) => {
                own_bodies.push(keeper.id);
                hash(keeper.keys().next())
            }
            // The lease has just ended, so the table may have forgotten an earlier report.
            Some(None) => return false,
            // An edge from the store does not name its body. The wait stands in for it, because all keys of a body have
            // the same waits.
            None => hash(wait),
        };
    }
    let with_waits = |step: &&Hop| {
        let parallel = graph.steps_from(step.from).filter(|other| other.to == step.to);
        parallel.take(MAX_PARALLEL_WAITS).map(|other| hash((by_locks, other.edge.wait))).collect()
    };
    waits::is_unreported(&own_bodies, &Signature { by_bodies, by_locks: cycle.iter().map(with_waits).collect() })
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
