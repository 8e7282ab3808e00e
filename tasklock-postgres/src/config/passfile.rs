//! Reads `.pgpass`, whose lines are `host:port:database:user:password`.

use std::{fs, io::ErrorKind, path::Path};

use tasklock_connect::{PASSWORD_LIMIT, read_lines};

/// Returns the password of the first line that fits. `hosts` are the names of one host. The error says why there is
/// none.
pub(crate) fn password(file: &Path, hosts: &[&str], port: u16, database: &str, user: &str) -> Result<Vec<u8>, String> {
    match fs::metadata(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(format!("`{}` does not exist", file.display()));
        }
        #[cfg(unix)]
        Ok(about) if std::os::unix::fs::MetadataExt::mode(&about) & 0o077 != 0 => {
            return Err(format!("`{}` is ignored, because others may read it: run `chmod 600`", file.display()));
        }
        _ => {}
    }
    let content = read_lines(file, PASSWORD_LIMIT)?;
    let port = port.to_string();
    let mut lines = content.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    let password = lines.find_map(|line| password_if_matching(line, [hosts, &[&port], &[database], &[user]]));
    password.ok_or_else(|| format!("no line of `{}` matches", file.display()))
}

fn password_if_matching(line: &[u8], wanted: [&[&str]; 4]) -> Option<Vec<u8>> {
    let mut rest = line.strip_suffix(b"\r").unwrap_or(line);
    for names in wanted {
        let (text, after) = field(rest);
        if !rest.starts_with(b"*:") && !names.iter().any(|name| name.as_bytes() == text) {
            return None;
        }
        rest = after?;
    }
    Some(field(rest).0)
}

/// Returns the text up to the next colon, without its escapes, and what follows that colon.
fn field(mut rest: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut text = Vec::new();
    loop {
        match rest {
            [] => return (text, None),
            [b':', after @ ..] => return (text, Some(after)),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                text.push(*byte);
                rest = after;
            }
        }
    }
}

/// Looks up a password in the file, and checks that it survives escaping and parsing.
#[cfg(any(test, fuzzing))]
pub fn fuzz(file: &Path) {
    let Ok(password) = password(file, &["localhost"], 5432, "app", "app") else { return };
    let escaped: Vec<u8> = password.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert_eq!(field(&escaped), (password, None));
}
