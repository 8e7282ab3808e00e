//! Finds the tables that a program writes. Each stands between `<!-- table: NAME -->` and `<!-- end -->`.

use std::ops::Range;

use crate::subject::Failure;

pub(super) const END: &str = "\n\n<!-- end -->";

/// Finds the text between the marks of a table.
pub(super) fn place(page: &str, name: &str) -> Result<Range<usize>, Failure> {
    let mark = format!("<!-- table: {name} -->\n");
    let start = page.find(&mark).ok_or_else(|| format!("the page lacks the line {}", mark.trim()))? + mark.len();
    match page[start..].split_once(END) {
        Some((text, _)) if !text.contains("<!--") => Ok(start..start + text.len()),
        _ => Err(format!("the text after {} must end with an empty line and {}", mark.trim(), END.trim()).into()),
    }
}

/// Returns the cells of each row of a table, beginning with its head.
pub(super) fn rows<'a>(page: &'a str, name: &str) -> Result<Vec<Vec<&'a str>>, Failure> {
    let lines = page[place(page, name)?].lines().filter(|line| !line.starts_with("|-"));
    Ok(lines.map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect())
}
