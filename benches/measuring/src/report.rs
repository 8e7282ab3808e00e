//! The results of a part: tables for people, and the same figures for programs.

use std::{borrow::Cow, fmt};

use serde::{Deserialize, Serialize};

/// Tables that belong together, and notes that explain them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    pub tables: Vec<Table>,
    pub notes: String,
}

impl Part {
    pub fn new(tables: Vec<Table>, notes: impl Into<String>) -> Self {
        Part { tables, notes: notes.into() }
    }

    pub fn table(&self, id: &str) -> Option<&Table> {
        self.tables.iter().find(|table| table.id == id)
    }
}

/// The results of one workload.
#[derive(Debug, Serialize, Deserialize)]
pub struct Table {
    pub id: String,
    pub title: String,
    pub columns: Vec<Column>,
    /// The name of a subject, and a figure for each column.
    pub rows: Vec<(String, Vec<Cell>)>,
}

impl Table {
    pub fn cell(&self, subject: &str, field: &str) -> Option<&Cell> {
        let (_, cells) = self.rows.iter().find(|(name, _)| name == subject)?;
        cells.get(self.columns.iter().position(|column| column.field == field)?)
    }

    #[cfg(test)]
    pub fn of(id: &str, fields: &[&'static str], rows: &[(&str, &[f64])]) -> Self {
        let row =
            |(name, values): &(&str, &[f64])| ((*name).to_owned(), values.iter().copied().map(Cell::of).collect());
        let columns = fields.iter().map(|field| Column::new(field, field)).collect();
        Table { id: id.to_owned(), title: id.to_owned(), columns, rows: rows.iter().map(row).collect() }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Column {
    pub head: Cow<'static, str>,
    pub field: Cow<'static, str>,
}

impl Column {
    pub fn new(head: &'static str, field: &'static str) -> Self {
        Self { head: head.into(), field: field.into() }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Cell {
    pub text: String,
    /// `None` if the figure compares with a subject that was not measured.
    pub value: Option<f64>,
}

impl Cell {
    fn new(text: String, value: f64) -> Self {
        if value.is_finite() { Self { text, value: Some(value) } } else { Self { text: "-".to_owned(), value: None } }
    }

    pub fn of(value: f64) -> Self {
        let text = match value {
            v if v >= 10_000.0 && v.is_finite() => large(v),
            v if v >= 100.0 => format!("{v:.0}"),
            v => format!("{v:.1}"),
        };
        Self::new(text, value)
    }

    /// A figure with two decimals.
    pub fn ratio(value: f64) -> Self {
        Self::new(format!("{value:.2}"), value)
    }

    pub fn count(value: usize) -> Self {
        Self::new(value.to_string(), value as f64)
    }

    /// The fewest and the most acquisitions of any task, as `least:most`. Both come from the round with the median
    /// fairness.
    pub fn share(rounds: impl IntoIterator<Item = (usize, usize)>) -> Self {
        let fairness = |(least, most): (usize, usize)| least as f64 / most.max(1) as f64;
        let mut rounds: Vec<(usize, usize)> = rounds.into_iter().collect();
        rounds.sort_by(|a, b| fairness(*a).total_cmp(&fairness(*b)));
        let middle = rounds.get(rounds.len() / 2).copied().unwrap_or_default();
        Self::new(format!("{}:{}", middle.0, middle.1), fairness(middle))
    }
}

/// Three significant digits, in groups of thousands.
fn large(value: f64) -> String {
    let step = 10_f64.powf(value.log10().floor() - 2.0);
    let mut text = format!("{:.0}", (value / step).round() * step);
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for table in &self.tables {
            table.fmt(f)?;
        }
        writeln!(f, "\n{}", self.notes)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.rows.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
        write!(f, "\n{}\n  {:names$}", self.title, "")?;
        for column in &self.columns {
            write!(f, "  {:>12}", column.head)?;
        }
        writeln!(f)?;
        for (name, cells) in &self.rows {
            write!(f, "  {name:names$}")?;
            for cell in cells {
                write!(f, "  {:>12}", cell.text)?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_short() {
        assert_eq!(Cell::of(42.25).text, "42.2");
        assert_eq!((Cell::ratio(1.049).text.as_str(), Cell::ratio(f64::NAN).text.as_str()), ("1.05", "-"));
        assert_eq!(Cell::of(181.4).text, "181");
        let large = [9_876.0, 10_449.0, 412_345.0, 999_999.0, f64::INFINITY].map(|value| Cell::of(value).text);
        assert_eq!(large, ["9876", "10,400", "412,000", "1,000,000", "-"]);
    }

    #[test]
    fn shares_are_taken_from_the_median_round() {
        let cell = Cell::share([(1, 10), (9, 10), (5, 10)]);
        assert_eq!((cell.text.as_str(), cell.value), ("5:10", Some(0.5)));
        assert_eq!(Cell::share([]).text, "0:0");
    }
}
