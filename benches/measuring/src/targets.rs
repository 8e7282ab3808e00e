//! The figures that tasklock is meant to reach. A run prints whether it did.

use crate::report::{Part, Table};

/// A target for one figure of a subject.
struct Target {
    table: &'static str,
    row: &'static str,
    field: &'static str,
    bound: Bound,
}

enum Bound {
    AtLeast(f64),
    AtMost(f64),
    /// At most this many times the figure of this row in the same table.
    Within(f64, &'static str),
    /// At least this many times the figure of this row in the same table.
    Beyond(f64, &'static str),
}

use Bound::{AtLeast, AtMost, Beyond, Within};

const fn target(table: &'static str, row: &'static str, field: &'static str, bound: Bound) -> Target {
    Target { table, row, field, bound }
}

const TARGETS: &[Target] = &[
    target("redis_free_1", "tasklock", "per_second", Beyond(0.85, "two scripts with a token")),
    target("redis_free_64", "tasklock", "per_second", Beyond(0.85, "two scripts with a token")),
    target("redis_delayed_1", "tasklock", "per_second", Beyond(1.0, "rslock")),
    target("redis_delayed_64", "tasklock", "per_second", Beyond(1.25, "rslock")),
    target("redis_hot_key_1_ms", "tasklock", "wait_p99_ms", Within(0.1, "rslock")),
    target("redis_hot_key_1_ms", "tasklock", "least_over_most", AtLeast(0.9)),
    target("redis_one_process_0_guests", "tasklock", "per_second", Beyond(50.0, "rslock")),
    target("replicas_1", "tasklock, replicas=1", "per_second", Beyond(0.6, "tasklock")),
    target("replicas_64", "tasklock, replicas=1", "per_second", Beyond(0.8, "tasklock")),
    target("postgres_crowd", "tasklock", "per_second", Beyond(1.0, "tasklock, only tries")),
    target("postgres_crowd", "tasklock", "least_over_most", AtLeast(0.9)),
    target("postgres_slow_commits", "tasklock, 16 tasks on 16 keys", "per_second", Beyond(10.0, "tasklock, one task")),
    target("postgres_peak", "tasklock, 1600 tasks", "per_second", Beyond(0.7, "tasklock, 16 tasks")),
    target("records", "tasklock, kubernetes", "requests_cached", AtMost(2.0)),
    target("records", "tasklock, kubernetes", "requests_not_cached", AtMost(3.0)),
    target("records", "tasklock, kubernetes", "least_over_most", AtLeast(0.8)),
    target("records", "tasklock, s3", "requests_cached", AtMost(2.0)),
    target("records", "tasklock, s3", "requests_not_cached", AtMost(3.0)),
    target("records", "tasklock, s3", "least_over_most", AtLeast(0.8)),
    target("records", "tasklock, mysql", "requests_cached", AtMost(2.0)),
    target("records", "tasklock, mysql", "requests_not_cached", AtMost(3.0)),
    target("records", "tasklock, mysql", "least_over_most", AtLeast(0.8)),
    target("records", "tasklock, etcd", "requests_cached", AtMost(2.0)),
    target("records", "tasklock, etcd", "requests_not_cached", AtMost(3.0)),
    target("records", "tasklock, etcd", "least_over_most", AtLeast(0.8)),
];

/// Returns a line for each target of this part.
pub fn verdicts(part: &Part) -> impl Iterator<Item = String> {
    TARGETS.iter().filter_map(|target| Some(target.judge(part.table(target.table)?)))
}

impl Target {
    fn judge(&self, table: &Table) -> String {
        let value = |row: &str| table.cell(row, self.field)?.value;
        let ratio = |row: &str| Some(value(self.row)? / value(row)?);
        let (seen, sign, limit, unit) = match self.bound {
            AtLeast(limit) => (value(self.row), "≥", limit, String::new()),
            AtMost(limit) => (value(self.row), "≤", limit, String::new()),
            Within(times, row) => (ratio(row), "≤", times, format!(" × {row}")),
            Beyond(times, row) => (ratio(row), "≥", times, format!(" × {row}")),
        };
        let verdict = seen.map_or("not measured".to_owned(), |seen| {
            let is_met = if sign == "≤" { seen <= limit } else { seen >= limit };
            format!("{seen:.3}, {}", if is_met { "met" } else { "MISSED" })
        });
        format!("{}, {}: {} {sign} {limit}{unit}: {verdict}", self.table, self.row, self.field)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_met_at_their_bound() {
        let seen = Table::of("free", &["rate"], &[("ours", &[100.0]), ("rival", &[80.0])]);
        for (bound, verdict) in [
            (AtLeast(100.0), "≥ 100: 100.000, met"),
            (AtLeast(101.0), "≥ 101: 100.000, MISSED"),
            (AtMost(100.0), "≤ 100: 100.000, met"),
            (AtMost(99.0), "≤ 99: 100.000, MISSED"),
            (Within(1.25, "rival"), "≤ 1.25 × rival: 1.250, met"),
            (Within(1.0, "rival"), "≤ 1 × rival: 1.250, MISSED"),
            (Beyond(1.25, "rival"), "≥ 1.25 × rival: 1.250, met"),
            (Beyond(1.4, "rival"), "≥ 1.4 × rival: 1.250, MISSED"),
            (Beyond(1.0, "absent"), "≥ 1 × absent: not measured"),
        ] {
            assert_eq!(target("free", "ours", "rate", bound).judge(&seen), format!("free, ours: rate {verdict}"));
        }
    }
}
