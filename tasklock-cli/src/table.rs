//! [`Table`]: columns that fit the terminal.

use std::fmt;

use tasklock::__private::Escaped;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::terminal;

const GAP: &str = "  ";
/// Names are not cut below this width. On a very narrow terminal, lines wrap instead.
const SHORTEST_NAME: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    /// Is cut if a terminal is too narrow for the table. Other output has the whole text.
    Name,
    Text,
    /// Is aligned to the right.
    Number,
}

pub(crate) struct Table<const N: usize> {
    columns: [Column; N],
    /// The cells of each row, and the sentences that stand indented below it.
    rows: Vec<([String; N], Vec<String>)>,
    /// The width of the terminal, if the output is one.
    width: Option<usize>,
}

impl<const N: usize> Table<N> {
    pub(crate) fn new(columns: [(&str, Column); N]) -> Self {
        let header = columns.map(|(title, _)| title.to_owned());
        let columns = columns.map(|(_, column)| column);
        Table { columns, rows: vec![(header, Vec::new())], width: terminal::columns() }
    }

    pub(crate) fn add(&mut self, cells: [String; N], notes: impl IntoIterator<Item = String>) {
        let escape = |text: String| Escaped(text).to_string();
        self.rows.push((cells.map(escape), notes.into_iter().map(escape).collect()));
    }

    /// Returns the width of each column. Narrows the widest name column until the table fits.
    fn widths(&self) -> [usize; N] {
        let widest = |column: usize| self.rows.iter().map(|(cells, _)| cells[column].width()).max().unwrap_or(0);
        let mut widths = std::array::from_fn(widest);
        let total = widths.iter().sum::<usize>() + GAP.len() * (N - 1);
        for _ in self.width.unwrap_or(total)..total {
            let names = (0..N).filter(|column| self.columns[*column] == Column::Name);
            let Some(column) = names.max_by_key(|column| widths[*column]) else { break };
            widths[column] -= usize::from(widths[column] > SHORTEST_NAME);
        }
        widths
    }
}

impl<const N: usize> fmt::Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths = self.widths();
        for (cells, notes) in &self.rows {
            let cells: [_; N] = std::array::from_fn(|at| fit(&cells[at], widths[at], self.columns[at]));
            writeln!(f, "{}", cells.join(GAP).trim_end())?;
            for note in notes {
                writeln!(f, "{}", wrap(note, self.width.unwrap_or(usize::MAX)))?;
            }
        }
        Ok(())
    }
}

fn fit(text: &str, width: usize, column: Column) -> String {
    let text = if text.width() > width { cut(text, width) } else { text.to_owned() };
    let padding = " ".repeat(width.saturating_sub(text.width()));
    if column == Column::Number { padding + &text } else { text + &padding }
}

/// Leaves out the middle, because names such as `tenant=17` and `tasklock@web-3:4711` differ at their ends.
fn cut(text: &str, width: usize) -> String {
    fn within(characters: impl Iterator<Item = char>, mut room: usize) -> Vec<char> {
        let fits =
            |character: &char| room.checked_sub(character.width().unwrap_or(0)).map(|rest| room = rest).is_some();
        characters.take_while(fits).collect()
    }
    let start = within(text.chars(), (width - 1) / 2);
    let end = within(text.chars().rev(), width / 2);
    start.into_iter().chain(['…']).chain(end.into_iter().rev()).collect()
}

/// Indents a sentence, and breaks it between words.
fn wrap(sentence: &str, width: usize) -> String {
    let mut lines = vec![" ".to_owned()];
    for word in sentence.split(' ') {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= width => line.extend([" ", word]),
            _ => lines.push(format!("    {word}")),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_narrow_terminal_cuts_names() {
        let shown = |width| {
            let mut table = Table { width, ..Table::new([("KEY", Column::Name), ("HELD", Column::Number)]) };
            table.add(["東京の夜間レポート:17".to_owned(), "3s".to_owned()], ["is running for a while".to_owned()]);
            table.to_string()
        };
        let whole = "KEY                    HELD\n東京の夜間レポート:17    3s\n  is running for a while\n";
        assert_eq!([shown(None), shown(Some(200))], [whole; 2]);
        assert_eq!(shown(Some(18)), "KEY           HELD\n東京…ト:17      3s\n  is running for a\n    while\n");
    }
}
