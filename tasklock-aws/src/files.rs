//! Reads `~/.aws/config` and `~/.aws/credentials` for the AWS SDK.
//!
//! On its own, the SDK rejects both files if one has a BOM or indented keys, and it skips a file that is not UTF-8. So
//! it gets the text that the file's author means.

use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use tasklock_connect::{named, read_if_present, warn_of_other_encoding};
use tasklock_core::__private::warn;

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
pub struct Texts {
    /// Stands for `~/.aws/config`.
    pub config: String,
    /// Stands for `~/.aws/credentials`.
    pub credentials: String,
}

pub(crate) struct File {
    path: PathBuf,
    document: Document,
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
            if let Some(line) = file.document.invalid_line {
                return Err(format!(
                    "line {line} of {} is invalid: write a header such as `[default]`, or `name = value` below a header",
                    named(&file.path)
                ));
            }
        }
        Ok(())
    }

    /// Returns whether any file defines the profile.
    #[must_use]
    pub fn has_profile(&self) -> bool {
        self.profiles().get(&self.profile).is_some()
    }

    /// Returns the files as their author means them. Call [`check`](Files::check) first, unless other credentials come
    /// first.
    #[must_use]
    pub fn texts(&self) -> Texts {
        Texts { config: self.config.text(), credentials: self.credentials.text() }
    }

    /// Returns the source of a token that the SDK reads to log in with the profile.
    #[must_use]
    pub fn token_of_profile(&self) -> Option<TokenSource> {
        let source = self.profiles().source(&self.profile)?;
        match source.get("credential_source") {
            Some(name) if name.eq_ignore_ascii_case("EcsContainer") => TokenSource::of_container(),
            _ => source.get(TOKEN_FILE).map(|file| TokenSource::WebIdentity(file.into())),
        }
    }

    /// Returns the source of a token that the SDK reads if it tries the profile first, and then the roles of the
    /// environment.
    #[must_use]
    pub fn token_source(&self) -> Option<TokenSource> {
        let has_credentials = self.profiles().source(&self.profile).is_some();
        if has_credentials { self.token_of_profile() } else { TokenSource::of_environment() }
    }

    fn profiles(&self) -> Profiles<'_> {
        Profiles { config: &self.config.document, credentials: &self.credentials.document }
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
        let file = File::new(path, &content.unwrap_or_default());
        file.document.text.lines().zip(1..).for_each(|(line, number)| warn_of_other_encoding(&file.path, line, number));
        file
    }

    pub(crate) fn new(path: PathBuf, content: &[u8]) -> Self {
        File { path, document: Document::parse(normalize(content)) }
    }

    /// Returns no text for an invalid file, because the SDK would then reject the other file, too.
    fn text(&self) -> String {
        if self.document.invalid_line.is_some() { String::new() } else { self.document.text.clone() }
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
    _ = (files.check(), files.has_profile(), files.token_of_profile(), files.texts());
}
