//! The chart of the README: the waits for a contended lock in Redis, beside those of `rslock`.
//!
//! The chart is narrow, so that its text stays readable on a phone. It has no background, and each colour has about the
//! same contrast to white as to black: an image cannot rely on knowing the theme of its page.

use crate::record::Record;

const TABLE: &str = "redis_hot_key_1_ms";
const GROUPS: [(&str, &str); 4] =
    [("median", "wait_p50_ms"), ("p90", "wait_p90_ms"), ("p99", "wait_p99_ms"), ("longest", "wait_max_ms")];
const SUBJECTS: [(&str, &str); 2] = [("tasklock", "#2a7ae8"), ("rslock", "#c8600f")];
const GREY: &str = "#727c89";

const WIDTH: usize = 440;
/// Where the bars begin.
const LEFT: f64 = 70.0;
/// The longest bar leaves room for its label.
const LONGEST: f64 = 235.0;
/// Where the first bar lies.
const TOP: usize = 62;
/// The heights of a bar and of a group of bars, each with its gap.
const BAR: usize = 21;
const GROUP: usize = 54;

/// Returns the chart as SVG, or `None` if the record lacks one of its figures.
pub(super) fn draw(record: &Record) -> Option<String> {
    let table = record.part.table(TABLE)?;
    let mut most = f64::MIN_POSITIVE;
    for (subject, _) in SUBJECTS {
        most = most.max(table.cell(subject, "wait_max_ms")?.value?);
    }
    let mut lines = vec![
        r#"<text y="18" font-size="18" font-weight="600">Wait for a contended lock in Redis</text>"#.to_owned(),
        r#"<text y="41">64 tasks in 4 processes hold it for 1 ms. Shorter is better.</text>"#.to_owned(),
    ];
    for (group, (label, field)) in GROUPS.into_iter().enumerate() {
        let top = TOP + group * GROUP;
        lines.push(format!(r#"<text x="{}" y="{}" text-anchor="end">{label}</text>"#, LEFT - 10.0, top + BAR + 3));
        for (at, (subject, colour)) in SUBJECTS.into_iter().enumerate() {
            let (cell, y) = (table.cell(subject, field)?, top + at * BAR);
            let width = (cell.value? / most * LONGEST).max(1.0);
            lines.push(format!(r#"<rect x="{LEFT}" y="{y}" width="{width:.1}" height="18" fill="{colour}"/>"#));
            lines.push(format!(
                r#"<text x="{:.1}" y="{}" fill="{colour}"><tspan font-weight="600">{} ms</tspan> {subject}</text>"#,
                LEFT + width + 6.0,
                y + 14,
                cell.text
            ));
        }
    }
    let mut height = TOP + GROUPS.len() * GROUP;
    if let Some(doubt) = record.doubt() {
        lines.push(format!(r#"<text y="{}">{doubt}</text>"#, height + 12));
        height += 20;
    }
    Some(format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img"
  font-family="Helvetica, Arial, sans-serif" font-size="15" fill="{GREY}">
<title>Waits for a contended lock in Redis, with tasklock and with rslock</title>
{}
</svg>
"#,
        lines.join("\n")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Table;

    #[test]
    fn all_bars_have_one_linear_scale() {
        let rows: [(&str, &[f64]); 2] = [("tasklock", &[100.0; 4]), ("rslock", &[0.1, 500.0, 1000.0, 2350.0])];
        let chart = |rows| draw(&Record::of(vec![Table::of(TABLE, &GROUPS.map(|(_, field)| field), rows)]));
        let svg = chart(&rows).unwrap_or_default();
        let widths: Vec<&str> = svg.split("<rect").skip(1).filter_map(|rect| rect.split('"').nth(5)).collect();
        assert_eq!(widths, ["10.0", "1.0", "10.0", "50.0", "10.0", "100.0", "10.0", "235.0"]);
        assert!(svg.contains(">0.1 ms</tspan> rslock"), "{svg}");
        assert_eq!(chart(&rows[..1]), None);
    }
}
