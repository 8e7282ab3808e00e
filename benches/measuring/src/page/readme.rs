//! The figures of the README. They come from the tables of the page, because a run may have measured only other parts.

use super::marks::{place, rows};
use crate::subject::Failure;

/// The label of each row, and the table and column of the page that have its figures.
const HEADLINES: [(&str, &str, &str); 3] = [
    ("p99 wait for a contended lock, ms: 64 tasks in 4 processes hold it for 1 ms", "busy", "p99 wait, ms"),
    ("acquisitions per task in that test, fewest and most", "busy", "acquisitions per task, fewest:most"),
    ("acquire and release an uncontended lock, median, µs", "free", "1 task: median, µs"),
];

/// Writes the figures of `page` into `readme`.
pub(super) fn fill(readme: &mut String, page: &str) -> Result<(), Failure> {
    let mut text = "| measured on one Redis server | tasklock | `rslock` |\n|---|---|---|".to_owned();
    for (label, table, column) in HEADLINES {
        let rows = rows(page, table)?;
        let figure = |library: &str| {
            let at = rows.first().and_then(|heads| heads.iter().position(|head| *head == column));
            let cell = at.and_then(|at| rows.iter().find(|row| row[0] == library)?.get(at));
            let missing = || format!("the README needs {column:?} of {library} in the table {table}");
            cell.map(|cell| cell.replace(':', " and ")).ok_or_else(missing)
        };
        text.push_str(&format!("\n| {label} | {} | {} |", figure("**tasklock**")?, figure("`rslock`")?));
    }
    readme.replace_range(place(readme, "headlines")?, &text);
    Ok(())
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
