//! The *last run* of a job: the stored value that describes the run for its latest done tick.
//!
//! The format is frozen: one field per line, with times in ms. Later versions may add lines.

use std::time::Duration;

use super::{job_status::JobRun, tick::time_of};
use crate::model::holder::Owner;

/// Each of an owner's three names is truncated to this many characters, so that all fit into one stored value.
const MAX_OWNER_CHARS: usize = 256;

pub(super) fn write(tick: u64, ended: u64, took: Duration, failed: bool, owner: &Owner) -> String {
    let line =
        |name: &str| name.chars().take(MAX_OWNER_CHARS).collect::<String>().replace(char::is_control, "\u{fffd}");
    let [name, host, application] = [owner.name(), owner.host(), owner.application()].map(line);
    let took = took.as_millis();
    let outcome = if failed { "failed" } else { "done" };
    let pid = owner.pid();
    format!("{tick}\n{ended}\n{took}\n{outcome}\n{pid}\n{name}\n{host}\n{application}\n")
}

impl JobRun {
    pub(super) fn read(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut number = || lines.next()?.parse::<u64>().ok();
        let tick = time_of(number()?);
        let ended = time_of(number()?);
        let took = Duration::from_millis(number()?);
        let failed = lines.next()? == "failed";
        let pid = lines.next()?.parse().ok()?;
        let owner = Owner::recorded(lines.next()?, lines.next()?, pid, lines.next()?);
        Some(JobRun { tick, ended: Some(ended), took: Some(took), owner: Some(owner), failed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::value_store::check_value;

    #[test]
    fn format() {
        let owner = Owner::recorded("billing@web-3:4711", "web-3", 4711, "billing");
        let text = write(1_797_490_800_000, 1_797_490_812_345, Duration::from_secs(12), false, &owner);
        assert_eq!(text, "1797490800000\n1797490812345\n12000\ndone\n4711\nbilling@web-3:4711\nweb-3\nbilling\n");
        assert_eq!(JobRun::read(&format!("{text}a later field\n")).unwrap().owner, Some(owner));
        assert_eq!(JobRun::read("17\n"), None);
    }

    #[test]
    fn any_owner_fits() {
        let name = format!("a\nb{}", "\u{10ffff}".repeat(5000));
        let text = write(u64::MAX, 7, Duration::from_secs(1), true, &Owner::recorded(&name, &name, u32::MAX, ""));
        check_value(&text).unwrap();
        let run = JobRun::read(&text).unwrap();
        assert!(run.failed && run.owner.unwrap().host().starts_with("a\u{fffd}b"));
    }
}
