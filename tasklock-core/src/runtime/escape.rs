//! [`Escaped`]: makes text from a store safe to print to a terminal or a log.

use std::fmt::{self, Write as _};

/// Displays a text, and escapes the characters that control a terminal, begin a line, or reverse the direction of
/// writing. The escapes are those of JSON, such as `\n` and `\u001b`, so an escaped JSON text keeps its meaning.
#[derive(Clone, Copy, Debug)]
pub struct Escaped<T>(pub T);

impl<T: fmt::Display> fmt::Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.to_string().chars().try_for_each(|character| match character {
            '\n' => f.write_str("\\n"),
            '\r' => f.write_str("\\r"),
            '\t' => f.write_str("\\t"),
            '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                write!(f, "\\u{:04x}", u32::from(character))
            }
            _ => f.write_char(character),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_characters_that_control_are_escaped() {
        let shown = Escaped("a\x1b[2J\r\n\u{9b}\u{202e}b").to_string();
        assert_eq!(shown, r"a\u001b[2J\r\n\u009b\u202eb");
        for plain in [&shown, "billing@web-3:4711", "`redis://…`", "日本語 \"é\" C:\\"] {
            assert_eq!(Escaped(plain).to_string(), plain);
        }
    }
}
