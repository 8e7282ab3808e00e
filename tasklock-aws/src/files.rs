//! Reads `~/.aws/config` and `~/.aws/credentials` for the AWS SDK.
//!
//! On its own, the SDK *rejects* both files if one has a BOM or indented keys. It *skips* a file that is not UTF-8, and
//! logs in with the next source of credentials. Earlier versions of tasklock let the SDK read the files, and an upgrade
//! must not change a client's identity. So each file has two readings: the *earlier* one of the SDK, and the *clean*
//! one that its author means.
//!
//! | earlier reading | result |
//! |---|---|
//! | rejected | The clean reading is used, because no client has logged in with the file. |
//! | gives the profile the same identity as the clean reading | No error. |
//! | gives the profile another identity, or none | An error names the file, because only the operator knows which one is right. |

use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use tasklock_core::__private::connect::{named, printable, read_if_present, warn};

use crate::{
    identity::{Profiles, TOKEN_FILE},
    syntax::{Document, normalize},
    token::TokenSource,
};

/// Both files, and the profile that a client uses. `Debug` shows no content.
pub struct Files {
    config: File,
    credentials: File,
    profile: String,
}

/// The content of both files, for the SDK.
#[derive(PartialEq, Eq)]
pub struct Texts {
    /// Stands for `~/.aws/config`.
    pub config: String,
    /// Stands for `~/.aws/credentials`.
    pub credentials: String,
}

pub(crate) struct File {
    path: PathBuf,
    earlier: Document,
    clean: Document,
    is_utf8: bool,
}

impl Files {
    /// Reads the files where the SDK searches for them.
    #[must_use]
    pub fn read(profile: &str) -> Self {
        let config = File::read(locate("AWS_CONFIG_FILE", "~/.aws/config"));
        let credentials = File::read(locate("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"));
        Files::new(config, credentials, profile)
    }

    pub(crate) fn new(config: File, credentials: File, profile: &str) -> Self {
        Files { config, credentials, profile: profile.to_owned() }
    }

    /// Checks the files of a client that takes its credentials from the profile, if the profile has any.
    pub fn check(&self) -> Result<(), String> {
        for file in [&self.config, &self.credentials] {
            if let Some(line) = file.clean.invalid_line.filter(|_| file.was_rejected()) {
                return Err(format!(
                    "line {line} of {} is invalid: write a header such as `[default]`, or `name = value` below a header",
                    named(&file.path)
                ));
            }
        }
        let clean = self.clean_profiles();
        let earlier = Profiles { config: self.config.accepted(), credentials: self.credentials.accepted() };
        let identity = clean.identity(&self.profile);
        if identity == earlier.identity(&self.profile) {
            return Ok(());
        }
        let with_earlier_credentials = Profiles { credentials: earlier.credentials, ..clean };
        let is_config = with_earlier_credentials.identity(&self.profile) == identity;
        let file = if is_config { &self.config } else { &self.credentials };
        let (cause, repair) = file.cause_and_fix();
        Err(format!(
            "{} would supply the credentials of the profile `{}`, but {cause}: to log in with these credentials, {repair}; to \
             keep the identity of earlier versions of tasklock, remove them from the file",
            named(&file.path),
            printable(&self.profile),
        ))
    }

    /// Returns whether any file defines the profile.
    #[must_use]
    pub fn has_profile(&self) -> bool {
        self.clean_profiles().get(&self.profile).is_some()
    }

    /// Returns whether the SDK rejects the files as they are.
    #[must_use]
    pub fn were_rejected(&self) -> bool {
        self.config.was_rejected() || self.credentials.was_rejected()
    }

    /// Returns the files as their author means them. Call [`check`](Files::check) first, unless other credentials come
    /// first.
    #[must_use]
    pub fn clean(&self) -> Texts {
        Texts { config: self.config.clean_text(), credentials: self.credentials.clean_text() }
    }

    /// Returns the files with the meaning that they had for earlier versions.
    #[must_use]
    pub fn earlier(&self) -> Texts {
        Texts { config: self.config.earlier_text(), credentials: self.credentials.earlier_text() }
    }

    /// Warns if [`earlier`](Files::earlier) lacks settings of the profile.
    pub fn warn_of_ignored_settings(&self) {
        let earlier = Profiles { config: &self.config.earlier, credentials: &self.credentials.earlier };
        let is_complete = earlier.get(&self.profile) == self.clean_profiles().get(&self.profile);
        if !self.has_profile() || (is_complete && !self.were_rejected()) {
            return;
        }
        for file in [&self.config, &self.credentials].into_iter().filter(|file| !file.keeps_its_meaning()) {
            let (cause, repair) = file.cause_and_fix();
            warn(format_args!(
                "settings of the profile `{}` are ignored, because {} {cause}: check its region and endpoint, and {repair}",
                printable(&self.profile),
                named(&file.path),
            ));
        }
    }

    /// Returns the source of a token that the SDK reads to log in with the profile.
    #[must_use]
    pub fn token_of_profile(&self) -> Option<TokenSource> {
        let source = self.clean_profiles().identity(&self.profile).pop()?;
        match source.get("credential_source") {
            Some(name) if name.eq_ignore_ascii_case("EcsContainer") => TokenSource::of_container(),
            _ => source.get(TOKEN_FILE).map(|file| TokenSource::WebIdentity(file.into())),
        }
    }

    /// Returns the source of a token that the SDK reads if it tries the profile first, and then the roles of the
    /// environment.
    #[must_use]
    pub fn token_source(&self) -> Option<TokenSource> {
        let has_credentials = !self.clean_profiles().identity(&self.profile).is_empty();
        if has_credentials { self.token_of_profile() } else { TokenSource::of_environment() }
    }

    fn clean_profiles(&self) -> Profiles<'_> {
        Profiles { config: &self.config.clean, credentials: &self.credentials.clean }
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Files")
    }
}

impl fmt::Debug for Texts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Texts")
    }
}

impl File {
    /// Like the AWS CLI, this skips a file that the process may not read. Nobody can tell whether such a file has
    /// credentials.
    fn read(path: PathBuf) -> Self {
        let content = read_if_present(&path).unwrap_or_else(|problem| {
            warn(format_args!("the credentials and settings of an AWS file are ignored: {problem}"));
            None
        });
        File::new(path, &content.unwrap_or_default())
    }

    pub(crate) fn new(path: PathBuf, content: &[u8]) -> Self {
        let utf8 = std::str::from_utf8(content);
        let earlier = Document::parse(utf8.unwrap_or_default().to_owned());
        let is_utf8 = utf8.is_ok() && !content.contains(&0);
        File { path, earlier, clean: Document::parse(normalize(content)), is_utf8 }
    }

    fn was_rejected(&self) -> bool {
        self.earlier.invalid_line.is_some()
    }

    /// Returns the reading whose identity must be preserved: the earlier one, unless the SDK rejected it.
    fn accepted(&self) -> &Document {
        if self.was_rejected() { &self.clean } else { &self.earlier }
    }

    fn keeps_its_meaning(&self) -> bool {
        let is_valid = !self.was_rejected() && self.clean.invalid_line.is_none();
        is_valid && self.earlier.sections == self.clean.sections
    }

    /// Returns the clean text, or the earlier text if the clean one has an invalid line. So a file that the SDK skipped
    /// stays skipped in that case.
    fn clean_text(&self) -> String {
        if self.clean.invalid_line.is_some() { &self.earlier } else { &self.clean }.text.clone()
    }

    /// Returns a text with the earlier meaning. It prefers the clean text if both mean the same, because only the clean
    /// text has no indented comments, which would corrupt the value above them.
    fn earlier_text(&self) -> String {
        if self.keeps_its_meaning() { &self.clean } else { &self.earlier }.text.clone()
    }

    /// Returns why the SDK has not read the whole file, and the repair.
    fn cause_and_fix(&self) -> (String, &'static str) {
        const SYNTAX: &str =
            "write `[profile name]` and `name = value` on lines of their own, without quotes or indentation";
        match self.earlier.invalid_line {
            _ if !self.is_utf8 => ("is not in UTF-8".to_owned(), "save the file as UTF-8"),
            Some(_) if self.earlier.text.starts_with('\u{feff}') => {
                ("begins with a byte order mark".to_owned(), "save the file as UTF-8 without a BOM")
            }
            Some(line) => (format!("has syntax that the AWS SDK rejects, on line {line}"), SYNTAX),
            None => ("has lines that the AWS SDK skips".to_owned(), SYNTAX),
        }
    }
}

/// Returns the path in the variable, or else the default. A `~` at its start stands for the home folder.
fn locate(variable: &str, default: &str) -> PathBuf {
    let path = PathBuf::from(env::var(variable).unwrap_or_else(|_| default.to_owned()));
    match (path.strip_prefix("~"), home()) {
        (Ok(rest), Some(home)) => Path::new(&home).join(rest),
        _ => path,
    }
}

/// Returns the home directory as the SDK finds it. Unlike `env::home_dir`, the SDK does not consult the user database,
/// and a file found that way could change the identity.
fn home() -> Option<String> {
    let variable = |name| env::var(name).ok();
    let of_windows = || variable("USERPROFILE").or_else(|| Some(variable("HOMEDRIVE")? + &variable("HOMEPATH")?));
    variable("HOME").or_else(|| of_windows().filter(|_| cfg!(windows)))
}

/// Reads the content as both files, and follows the profile `default`.
#[cfg(any(test, fuzzing))]
pub fn fuzz(content: &[u8]) {
    let file = || File::new(PathBuf::from("config"), content);
    let files = Files::new(file(), file(), "default");
    _ = (files.check(), files.has_profile(), files.token_of_profile(), files.clean(), files.earlier());
    files.warn_of_ignored_settings();
}
