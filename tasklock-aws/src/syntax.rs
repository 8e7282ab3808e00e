//! The syntax of `~/.aws/config` and `~/.aws/credentials`.
//!
//! The AWS CLI reads these files with Python's `configparser`, which accepts more than the AWS SDK for Rust.
//! [`normalize`] rewrites a file for the SDK, and [`Document`] shows what the SDK finds in a text.

use std::collections::BTreeMap;

use tasklock_connect::as_text;

const BLANKS: [char; 2] = [' ', '\t'];
const COMMENT: [char; 2] = ['#', ';'];

/// The values of one section, by their names in lower case.
pub(crate) type Section = BTreeMap<String, String>;

/// Returns the text in the syntax of the SDK, with the meaning that it has for the AWS CLI. Each line keeps its number.
pub(crate) fn normalize(content: &[u8]) -> String {
    // Remove the NUL bytes that are left over from UTF-32, or from UTF-16 without a byte order mark.
    let text = as_text(content).replace('\0', "").replace("\r\n", "\n");
    let mut lines = Vec::new();
    let mut indent_of_setting = None;
    for line in text.split(['\n', '\r']) {
        let line = line.trim_start_matches(['\u{feff}', char::REPLACEMENT_CHARACTER]);
        let indent = line.chars().take_while(|c| c.is_whitespace()).count();
        let line = line.trim();
        if line.is_empty() || line.starts_with(COMMENT) {
            lines.push(String::new());
        } else if indent_of_setting.is_some_and(|setting| indent > setting) {
            // The line continues the value above it.
            lines.push(format!("  {line}"));
        } else if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            indent_of_setting = None;
            lines.push(format!("[{}]", header.replace(['"', '\''], "")));
        } else if let Some((name, value)) = without_comment(line).split_once(['=', ':']) {
            indent_of_setting = Some(indent);
            lines.push(format!("{}={}", name.trim_end(), value.trim()));
        } else {
            lines.push(line.to_owned());
        }
    }
    lines.join("\n")
}

/// A text, and what the SDK finds in it.
#[derive(Clone, Default)]
pub(crate) struct Document {
    pub(crate) text: String,
    /// The sections, keyed by their header with one space between its words.
    pub(crate) sections: BTreeMap<String, Section>,
    /// The keys of `sections`, in the order of the file.
    pub(crate) headers: Vec<String>,
    /// The number of the first invalid line. For such a line, the SDK rejects both files.
    pub(crate) invalid_line: Option<usize>,
}

/// The section and the setting that the next line may continue.
#[derive(Default)]
struct Position {
    header: Option<String>,
    name: Option<String>,
}

impl Document {
    pub(crate) fn parse(text: String) -> Self {
        let mut document = Document::default();
        let mut position = Position::default();
        for (line, number) in text.lines().zip(1..) {
            if document.add(line, &mut position).is_none() {
                document.invalid_line.get_or_insert(number);
            }
        }
        Document { text, ..document }
    }

    /// Returns the sections in the order of the file, or none if the file is invalid. As in `configparser`, each section
    /// inherits the settings of `[DEFAULT]`.
    pub(crate) fn valid_sections(&self) -> impl Iterator<Item = (&str, Section)> {
        self.headers.iter().filter(|_| self.invalid_line.is_none()).map(|header| {
            let layers = ["DEFAULT", header].into_iter().filter_map(|header| self.sections.get(header));
            (header.as_str(), layers.flat_map(Section::clone).collect())
        })
    }

    /// Returns `None` if the line is invalid.
    fn add(&mut self, line: &str, position: &mut Position) -> Option<()> {
        let content = line.trim_matches(BLANKS);
        if content.is_empty() || line.starts_with(COMMENT) {
            return Some(());
        }
        if let Some(rest) = line.strip_prefix('[') {
            let header = rest.split(COMMENT).next()?.trim_end_matches(BLANKS).strip_suffix(']')?;
            let header = header.split_whitespace().collect::<Vec<_>>().join(" ");
            self.sections.entry(header.clone()).or_default();
            self.headers.push(header.clone());
            *position = Position { header: Some(header), name: None };
            return Some(());
        }
        let section = self.sections.get_mut(position.header.as_ref()?)?;
        if !line.starts_with(BLANKS) {
            let (name, value) = setting(content)?;
            section.insert(name.clone(), value.to_owned());
            position.name = Some(name);
            return Some(());
        }
        let value = section.get_mut(position.name.as_ref()?)?;
        // A name without a value begins a group of settings, such as `s3 =`.
        if value.is_empty() || value.starts_with('\n') {
            setting(content)?;
        }
        *value = format!("{value}\n{content}");
        Some(())
    }
}

/// Returns the text of a section.
pub(crate) fn render(header: &str, section: &Section) -> String {
    let mut lines = vec![format!("[{header}]")];
    lines.extend(section.iter().map(|(name, value)| format!("{name}={}", value.replace('\n', "\n  "))));
    lines.join("\n") + "\n"
}

/// For the SDK, a comment after a value begins only after a space.
fn without_comment(line: &str) -> &str {
    let mut signs = line.match_indices(COMMENT).map(|(index, _)| index);
    let end = signs.find(|index| line[..*index].ends_with(char::is_whitespace)).unwrap_or(line.len());
    &line[..end]
}

/// Splits `name = value # comment`.
fn setting(line: &str) -> Option<(String, &str)> {
    let (name, value) = without_comment(line).split_once('=')?;
    let name = name.trim_matches(BLANKS);
    (!name.is_empty()).then(|| (name.to_ascii_lowercase(), value.trim()))
}
