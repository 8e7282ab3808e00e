//! How files are read. `tests/src/aws.rs` checks the identity at real stores.

use super::{
    files::{File, Files},
    syntax::{Document, normalize},
};

fn files(config: &[u8], credentials: &[u8]) -> Files {
    Files::new(File::new("config".into(), config), File::new("credentials".into(), credentials), Some("work"))
}

fn latin1(text: &str) -> Vec<u8> {
    [b"# Z\xfcrich\n", text.as_bytes()].concat()
}

/// The values are those of botocore's `raw_config_parse`, which the AWS CLI uses.
#[test]
fn a_tidy_file_has_the_values_of_the_aws_cli() {
    for (text, expected) in [
        ("[a]\n  x = 1\n  y = 2\n", "x=1 y=2"),
        ("  [a]\n\tx = 1\nY=2", "x=1 y=2"),
        ("[a] text\r\nx: 1=\r\n  # comment\r\n\r\ny = b:c\r\n", "x=1= y=b:c"),
        ("# comment\r[a]\rx = 1\r", "x=1"),
        ("[a]\nx = 1\n  y = 2\n", "x=1\ny = 2"),
        ("[a]\n  s3 =\n    x = 1\n  y = 2\n", "s3=\nx = 1 y=2"),
    ] {
        let document = Document::parse(normalize(text.as_bytes()));
        let found: Vec<_> = document.sections["a"].iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!((found.join(" ").as_str(), document.invalid_line), (expected, None), "{text:?}");
    }
}

#[test]
fn each_encoding_gives_the_same_settings() {
    let role = "[profile work]\nrole_arn = arn\nsource_profile = base\n";
    let utf16: Vec<_> = format!("\u{feff}{role}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let utf32: Vec<_> = format!("\u{feff}{role}").chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
    for config in [latin1(role), utf16, utf32, role.replace('\n', "\r").into(), role.replace("work", "\"work\"").into()]
    {
        let files = files(&config, b"");
        assert_eq!(files.check(), Ok(()));
        assert_eq!(files.text(), role.replace(" = ", "="));
    }
}

/// Text that is copied from a web page has no-break spaces.
#[test]
fn spaces_and_comments_are_no_part_of_a_value() {
    let files = files(b"", "[work]\naws_access_key_id =\u{a0}id\n  # comment\n".as_bytes());
    assert_eq!(files.check(), Ok(()));
    assert_eq!(files.text(), "[profile work]\naws_access_key_id=id\n");
}

#[test]
fn a_secret_loses_its_quotes_only_with_its_access_key() {
    for (key, secret) in [("\"id\"", "hunter2"), ("'id'", "hunter2"), ("id", "\"hunter2\"")] {
        let keys = format!("[work]\naws_access_key_id = {key}\naws_secret_access_key = \"hunter2\"");
        let expected = format!("[profile work]\naws_access_key_id=id\naws_secret_access_key={secret}\n");
        assert_eq!(files(b"", keys.as_bytes()).text(), expected);
    }
}

#[test]
fn a_circle_of_roles_ends() {
    let circle = "[work]\nrole_arn = a\nsource_profile = base\n[base]\nrole_arn = b\nsource_profile = work\n";
    let files = files(b"", circle.as_bytes());
    assert!(files.token_of_profile().is_none() && files.check_one_region().is_ok());
}

#[test]
fn an_invalid_line_is_named_without_its_content() {
    let problem = files(b"", b"[work]\r\n\r\nhunter2\r\n").check().unwrap_err();
    assert!(problem.starts_with("line 3 of `credentials` is invalid") && !problem.contains("hunter2"), "{problem}");
}
