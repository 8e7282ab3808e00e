//! Writes the kept figures into `benches/README.md` and the README, and draws the chart of the manual.
//!
//! The page has marks for each table of `layout.rs`, and for the table of dates and machines. Other text is never changed.

mod chart;
mod layout;
mod marks;
mod readme;

use std::{fs, path::Path};

use self::{
    layout::{Layout, PARTS},
    marks::{place, rows},
};
use crate::{record::Record, report::Part, subject::Failure};

const RUNS_HEAD: &str = "| [parts](#run-the-benchmarks) | date and machine |\n|---|---|";

/// Renders the figures that are kept in `folder`. A place without a measurement keeps its text.
pub fn render(document: &Path, folder: &Path) -> Result<(), Failure> {
    let read = |path: &Path| fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()));
    let readme_path = document.with_file_name("..").join("README.md");
    let (mut page, mut readme) = (read(document)?, read(&readme_path)?);
    for (name, layouts) in PARTS {
        let Some(record) = Record::read(folder, name)? else {
            eprintln!("{name}: not measured, the page keeps its tables");
            continue;
        };
        fill(&mut page, &record, layouts)?;
        if let Some(chart) = chart::draw(&record) {
            fs::write(document.with_file_name("..").join("docs/waits.svg"), chart)?;
        }
    }
    readme::fill(&mut readme, &page)?;
    fs::write(document, page)?;
    Ok(fs::write(readme_path, readme)?)
}

/// Writes the tables of one part, and notes its run.
fn fill(page: &mut String, record: &Record, layouts: &[Layout]) -> Result<(), Failure> {
    for layout in layouts {
        let place = place(page, layout.name)?;
        match layout.markdown(&record.part) {
            Some(table) => page.replace_range(place, &table),
            None => eprintln!("{}: not measured, the page keeps this table", layout.name),
        }
    }
    note_run(page, record)
}

/// Writes the date and the machine of one part. Parts share a row if these are equal.
fn note_run(page: &mut String, record: &Record) -> Result<(), Failure> {
    let mut run = format!("{}, on {}.", record.date, record.machine);
    if let Some(doubt) = record.doubt() {
        eprintln!("{}: {doubt}", record.name);
        run.push_str(&format!(" **{doubt}**"));
    }
    let (earlier, mut groups) = (rows(page, "runs")?, Vec::<(String, &str)>::new());
    for (name, _) in PARTS {
        let part = format!("`{name}`");
        let kept = earlier.iter().find(|row| row[0].contains(&part)).and_then(|row| row.get(1).copied());
        let Some(run) = (name == record.name).then_some(run.as_str()).or(kept) else { continue };
        match groups.iter_mut().find(|(_, other)| *other == run) {
            Some((parts, _)) => parts.push_str(&format!(", {part}")),
            None => groups.push((part, run)),
        }
    }
    let lines: Vec<String> = groups.iter().map(|(parts, run)| format!("| {parts} | {run} |")).collect();
    page.replace_range(place(page, "runs")?, &format!("{RUNS_HEAD}\n{}", lines.join("\n")));
    Ok(())
}

impl Layout {
    /// Returns `None` unless each column was measured. A subject that was not measured gets no row.
    fn markdown(&self, part: &Part) -> Option<String> {
        let sources = self.columns.iter().map(|(_, table, _)| part.table(table)).collect::<Option<Vec<_>>>()?;
        let heads: Vec<&str> = self.columns.iter().map(|(head, ..)| *head).collect();
        let mut text = format!("| {} | {} |\n|---|{}", self.corner, heads.join(" | "), "--:|".repeat(heads.len()));
        for (label, subject) in self.rows {
            let cells = self.columns.iter().zip(&sources).map(|((.., pattern), table)| {
                // Every second piece of the pattern is the name of a field.
                let pieces = pattern.split(['{', '}']).enumerate().map(|(at, piece)| match at % 2 {
                    0 => Some(piece),
                    _ => table.cell(subject, piece).filter(|cell| cell.value.is_some()).map(|cell| cell.text.as_str()),
                });
                pieces.collect::<Option<String>>()
            });
            let cells: Vec<Option<String>> = cells.collect();
            if cells.iter().all(Option::is_none) {
                eprintln!("{}: {subject:?} was not measured, and gets no row", self.name);
                continue;
            }
            let cells: Vec<&str> = cells.iter().map(|cell| cell.as_deref().unwrap_or("–")).collect();
            text.push_str(&format!("\n| {} | {} |", label.replacen("tasklock", "**tasklock**", 1), cells.join(" | ")));
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::{marks::END, *};
    use crate::report::Table;

    const FREE: Layout = Layout {
        name: "free",
        corner: "library",
        rows: &[("`rival`", "rival"), ("`absent`", "absent"), ("tasklock, strict", "ours")],
        columns: &[("one", "one", "{rate} ({cost})"), ("many", "many", "{rate}")],
    };
    const BUSY: Layout = Layout { name: "busy", columns: &[("rate", "unmeasured", "{rate}")], ..FREE };

    fn record() -> Record {
        Record::of(vec![
            Table::of("one", &["rate", "cost"], &[("ours", &[100.0, 1.0]), ("rival", &[200.0, 2.0])]),
            Table::of("many", &["rate"], &[("ours", &[300.0])]),
        ])
    }

    fn page(free: &str, runs: &str) -> String {
        format!(
            "a\n<!-- table: free -->\n{free}{END}\nb\n<!-- table: busy -->\nkept{END}\n<!-- table: runs -->\n{RUNS_HEAD}\n{runs}{END}\nc"
        )
    }

    #[test]
    fn only_measured_places_change() -> Result<(), Failure> {
        let table = "\
| library | one | many |
|---|--:|--:|
| `rival` | 200 (2.0) | – |
| **tasklock**, strict | 100 (1.0) | 300 |";
        let mut text = page("old", "old");
        for _ in 0..2 {
            fill(&mut text, &record(), &[FREE, BUSY])?;
            assert_eq!(text, page(table, "| `redis` | 2026-12-25, on 2 cores. |"));
        }
        Ok(())
    }

    #[test]
    fn parts_share_a_row_if_their_runs_are_equal() -> Result<(), Failure> {
        let mut text = page("old", "| `redis`, `pools` | earlier |\n| `held` | 2026-12-25, on 2 cores. |");
        note_run(&mut text, &record())?;
        assert_eq!(text, page("old", "| `redis`, `held` | 2026-12-25, on 2 cores. |\n| `pools` | earlier |"));
        Ok(())
    }

    #[test]
    fn doubtful_figures_are_marked() -> Result<(), Failure> {
        for (record, mark) in [
            (Record { taken: 0.5, ..record() }, "**Other programs used 0.5 cores.**"),
            (Record { is_quick: true, ..record() }, "**A quick run: the figures mean nothing.**"),
        ] {
            let mut text = page("old", "old");
            fill(&mut text, &record, &[FREE])?;
            assert!(text.contains(mark), "{text}");
        }
        Ok(())
    }

    #[test]
    fn a_missing_mark_is_an_error() {
        let whole = page("old", "old");
        for mut text in [whole.replace("table: free", ""), whole.replacen(END, "", 1)] {
            assert!(fill(&mut text, &record(), &[FREE]).is_err(), "{text}");
        }
    }

    #[test]
    fn the_page_has_a_place_for_each_table_and_no_other() -> Result<(), Failure> {
        let page = include_str!("../../../../benches/README.md");
        let layouts = PARTS.iter().flat_map(|(_, layouts)| *layouts);
        let names: Vec<&str> = layouts.map(|layout| layout.name).chain(["runs"]).collect();
        names.iter().try_for_each(|name| place(page, name).map(drop))?;
        assert_eq!(page.matches(END).count(), names.len());
        Ok(())
    }
}
