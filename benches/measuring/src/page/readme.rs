//! The figures of the README. They come from the tables of the page, because a run may have measured only other parts.

use super::marks::{place, rows};
use crate::subject::Failure;

const TASKLOCK: &str = "**tasklock**";
const LATENCY: &str = "1 task: median, µs";

/// Writes the figures of `page` into `readme`.
pub(super) fn fill(readme: &mut String, page: &str) -> Result<(), Failure> {
    let uncontended = |table, place| {
        let round_trip = figure(page, table, "one round trip (`GET`)", LATENCY)?;
        let label = "median time to acquire and release an uncontended lock, µs";
        Ok::<_, Failure>(format!("{label}, {place} with a round trip of {round_trip} µs"))
    };
    let on_loopback = uncontended("free", "on a loopback")?;
    let with_delay = uncontended("free-with-delay", "behind a network delay")?;
    let mut text = "| measured on one Redis server | tasklock | `rslock` |\n|---|---|---|".to_owned();
    for (label, table, column) in [
        ("p99 wait for a contended lock, ms: 64 tasks in 4 processes hold it for 1 ms", "busy", "p99 wait, ms"),
        (&on_loopback, "free", LATENCY),
        (&with_delay, "free-with-delay", LATENCY),
    ] {
        let [ours, theirs] = [TASKLOCK, "`rslock`"].map(|library| figure(page, table, library, column));
        text.push_str(&format!("\n| {label} | {} | {} |", ours?, theirs?));
    }
    readme.replace_range(place(readme, "headlines")?, &text);
    Ok(())
}

fn figure(page: &str, table: &str, label: &str, column: &str) -> Result<String, Failure> {
    let rows = rows(page, table)?;
    let at = rows.first().and_then(|heads| heads.iter().position(|head| *head == column));
    let cell = at.and_then(|at| rows.iter().find(|row| row[0] == label)?.get(at));
    let missing = || format!("the README needs {column:?} of {label} in the table {table}");
    Ok(cell.ok_or_else(missing)?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const README: &str = include_str!("../../../../README.md");
    const PAGE: &str = include_str!("../../../../benches/README.md");

    #[test]
    fn the_readme_has_the_figures_of_the_page() -> Result<(), Failure> {
        let mut rendered = README.to_owned();
        fill(&mut rendered, PAGE)?;
        assert_eq!(rows(README, "headlines")?, rows(&rendered, "headlines")?, "run `cargo xtask bench --render`");
        Ok(())
    }

    #[test]
    fn a_missing_figure_is_an_error() {
        for name in ["`rslock`", "p99 wait, ms"] {
            assert!(fill(&mut README.to_owned(), &PAGE.replace(name, "other")).is_err(), "{name}");
        }
    }
}
