//! Which files give an error. `tests/src/aws.rs` checks the identity at real stores.

use super::{
    files::{File, Files},
    syntax::{Document, normalize},
};

const KEYS: &str = "aws_access_key_id = id\naws_secret_access_key = hunter2\n";

fn files(config: &[u8], credentials: &[u8]) -> Files {
    Files::new(File::new("config".into(), config), File::new("credentials".into(), credentials), "work")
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
fn a_skipped_file_is_an_error_if_it_would_supply_the_credentials() {
    let role = "[profile work]\nrole_arn = arn\nsource_profile = base\n";
    let session = "[sso-session team]\nsso_start_url = url\n";
    let utf32: Vec<_> = format!("\u{feff}{role}").chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
    let keys = |profile| format!("[{profile}]\n{KEYS}");
    for (config, credentials, culprit) in [
        (latin1(role), keys("work").into_bytes(), "`config`"),
        (utf32, keys("work").into(), "`config`"),
        (latin1(&format!("{role}invalid")), keys("work").into(), "`config`"),
        (latin1("[profile work]\ncredential_process = login"), keys("work").into(), "`config`"),
        (latin1(session), "[work]\nsso_session = team".into(), "`config`"),
        (format!("# comment\r{}", role.replace('\n', "\r")).into(), keys("work").into(), "`config`"),
        (role.replace("work", "\"work\"").into(), keys("work").into(), "`config`"),
        (role.into(), latin1(&keys("base")), "`credentials`"),
        (latin1("[profile work]\nregion = a"), latin1(&keys("work")), "`credentials`"),
        (keys("profile work").replace("= id", "= other").into(), latin1(&keys("work")), "`credentials`"),
    ] {
        let problem = files(&config, &credentials).check().unwrap_err();
        assert!(problem.starts_with(culprit) && !problem.contains("hunter2"), "{problem}");
    }
}

#[test]
fn a_skipped_file_is_no_error_if_the_identity_is_the_same_without_it() {
    let work = format!("[work]\n{KEYS}");
    let role = "[work]\nrole_arn = arn\nsource_profile = base\n";
    for (config, credentials) in [
        ("[profile work]\nregion = a\n# role_arn = arn", work.as_str()),
        ("[profile work]\nregion = a", ""),
        ("[profile other]\nrole_arn = arn\n[default]\ncredential_process = login", &work),
        ("[work]\nrole_arn = arn", &work),
        ("[profile work]\naws_access_key_id = replaced", &work),
        ("[profile base]\ncredential_process = login", &format!("{role}[base]\n{KEYS}")),
        ("no settings at all", &work),
    ] {
        let files = files(&latin1(config), credentials.as_bytes());
        assert_eq!(files.check(), Ok(()), "{config}");
        assert_eq!(files.earlier().config, "");
        assert_eq!(Document::parse(files.clean().config).invalid_line, None);
    }
}

/// Text that is copied from a web page has no-break spaces.
#[test]
fn spaces_and_comments_are_no_part_of_a_value() {
    let files = files(b"", "[work]\naws_access_key_id =\u{a0}id\n  # comment\n".as_bytes());
    assert_eq!(files.check(), Ok(()));
    assert_eq!(files.earlier().credentials.trim(), "[work]\naws_access_key_id=id");
}

#[test]
fn a_value_keeps_its_meaning_beside_a_comment() {
    for value in [" # none", "\t; none", " a # b = c", "#a", " a#b", " a: b ; c"] {
        let files = files(b"", format!("[work]\n{KEYS}aws_session_token ={value}\n").as_bytes());
        assert_eq!(files.check(), Ok(()), "{value:?}");
    }
}

#[test]
fn a_circle_of_roles_ends() {
    let circle = "[work]\nrole_arn = a\nsource_profile = base\n[base]\nrole_arn = b\nsource_profile = work\n";
    assert_eq!(files(b"", circle.as_bytes()).check(), Ok(()));
}

#[test]
fn an_invalid_line_is_named_without_its_content() {
    let problem = files(b"", b"[work]\r\n\r\nhunter2\r\n").check().unwrap_err();
    assert!(problem.starts_with("line 3 of `credentials` is invalid") && !problem.contains("hunter2"), "{problem}");
}
