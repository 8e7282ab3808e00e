//! [`Stalls`]: measures for how long a runtime has run no task.

use std::{sync::Mutex, time::Duration};

use crate::runtime::{clock::Mono, mutex::lock};

/// The shortest delay that counts as a stall. A busy machine is enough to cause shorter delays.
const SHORTEST: Duration = Duration::from_millis(25);

/// Measures stalls with *probes*: empty tasks that the watchdog spawns. The runtime counts as stalled until the probe
/// runs.
#[derive(Debug, Default)]
pub(super) struct Stalls(Mutex<Probes>);

#[derive(Debug, Default)]
struct Probes {
    /// When the pending probe was spawned.
    waits_since: Option<Mono>,
    /// The start and the end of the last stall.
    last: Option<(Mono, Mono)>,
}

impl Stalls {
    /// Records the start of a probe. Returns `false` if the last probe has not run yet, because a second probe would
    /// not run either.
    pub(super) fn begin_probe(&self, now: Mono) -> bool {
        let mut probes = lock(&self.0);
        let is_first = probes.waits_since.is_none();
        probes.waits_since.get_or_insert(now);
        is_first
    }

    pub(super) fn end_probe(&self, now: Mono) {
        let mut probes = lock(&self.0);
        if let Some(since) = probes.waits_since.take().filter(|since| now.since(*since) >= SHORTEST) {
            probes.last = Some((since, now));
        }
    }

    /// The length of the stall that has kept a lease from being renewed before this deadline, if there is one.
    pub(super) fn before(&self, deadline: Mono, now: Mono) -> Option<Duration> {
        let probes = lock(&self.0);
        let is_cause = |(from, to): &(Mono, Mono)| {
            let length = to.since(*from);
            // A stall that ends shortly before the deadline leaves no time for a renewal.
            length >= SHORTEST && *from < deadline && deadline <= to.after(length)
        };
        let ongoing = probes.waits_since.map(|since| (since, now));
        probes.last.into_iter().chain(ongoing).filter(is_cause).map(|(from, to)| to.since(from)).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stall_at_the_deadline_explains_a_loss() {
        let stalls = Stalls::default();
        let at = |ms: u64| Mono::from_nanos(ms * 1_000_000);
        assert!(stalls.begin_probe(at(1_000)) && !stalls.begin_probe(at(1_100)));
        assert_eq!(stalls.before(at(1_500), at(2_000)), Some(Duration::from_secs(1)), "the stall goes on");
        stalls.end_probe(at(3_000));
        stalls.begin_probe(at(3_100));
        stalls.end_probe(at(3_101));
        assert_eq!(stalls.before(at(1_500), at(9_000)), Some(Duration::from_secs(2)), "a short wait is no stall");
        assert_eq!(stalls.before(at(900), at(9_000)), None, "the lease had ended before");
        assert_eq!(stalls.before(at(8_000), at(9_000)), None, "there was time for a renewal");
    }
}
