//! Reads `~/.aws/config` and `~/.aws/credentials` for the AWS SDK.
//!
//! On its own, the SDK rejects both files if one has a BOM or indented keys, and it skips a file that is not UTF-8. So
//! it gets one text with the profiles that their author means.

use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use tasklock_connect::{named, read_if_present, warn_of_other_encoding};
use tasklock_core::__private::warn;

use crate::{
    identity::{Profiles, Source, TOKEN_FILE, assumes_role, name_for_sdk},
    syntax::{Document, normalize},
    token::TokenSource,
};

const BEFORE_A_MOVE: &str = "if that changes the account or region, stop all instances first";

/// Both files, and the profile that a client uses. `Debug` shows no content.
pub struct Files {
    config: File,
    credentials: File,
    pub(crate) profiles: Profiles,
    /// The profile that the user has named.
    named: Option<String>,
}

pub(crate) struct File {
    path: PathBuf,
    document: Document,
}

impl Files {
    /// Reads the files where the SDK searches for them. Without a name, the profile is `default`.
    #[must_use]
    pub fn read(profile: Option<&str>) -> Self {
        let config = File::read(locate("AWS_CONFIG_FILE", "~/.aws/config"));
        let credentials = File::read(locate("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"));
        Files::new(config, credentials, profile)
    }

    pub(crate) fn new(config: File, credentials: File, profile: Option<&str>) -> Self {
        let profiles = Profiles::new(&config.document, &credentials.document);
        Files { config, credentials, profiles, named: profile.map(str::to_owned) }
    }

    /// Checks that both files have only valid lines.
    pub fn check_syntax(&self) -> Result<(), String> {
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

    /// Checks the files and the profile's name, for a client that takes its credentials from the profile, if that has any.
    pub fn check(&self) -> Result<(), String> {
        self.check_syntax()?;
        // Without any content, the machine may be one that has only a role.
        let has_content = [&self.config, &self.credentials].iter().any(|file| !file.document.sections.is_empty());
        match &self.named {
            Some(name) if has_content && !self.has_profile() => Err(self.undefined(name, "correct its name")),
            _ => Ok(()),
        }
    }

    /// Fails if the profile has two sets of credentials, so that the application's own SDK may use the other one.
    pub fn check_one_login(&self) -> Result<(), String> {
        let of_sdk = self.with_default_of_sdk();
        let name = self.profile();
        if let Some(source) = of_sdk.replaced_source(name) {
            return Err(format!(
                "the AWS profile {name:?} has both `{source}` and keys in {}: remove the keys, or remove `{source}` to \
                 sign with the keys; {BEFORE_A_MOVE}",
                named(&self.credentials.path)
            ));
        }
        let is_same = of_sdk.login(name) == self.profiles.login(name);
        if is_same { Ok(()) } else { Err(self.two_defaults("credentials")) }
    }

    /// Fails if the application's own SDK finds another region in the profile.
    pub fn check_one_region(&self) -> Result<(), String> {
        let is_same = self.with_default_of_sdk().region(self.profile()) == self.profiles.region(self.profile());
        if is_same { Ok(()) } else { Err(self.two_defaults("regions")) }
    }

    /// Returns whether any file defines the profile.
    #[must_use]
    pub fn has_profile(&self) -> bool {
        self.profiles.get(self.profile()).is_some()
    }

    /// Returns whether the profile names a source of credentials, even an incomplete one. No role may then replace it.
    #[must_use]
    pub fn names_source(&self) -> bool {
        !matches!(self.profiles.source(self.profile()), Source::None)
    }

    /// Returns whether the profile has a role that needs the credentials of another source.
    #[must_use]
    pub fn assumes_role(&self) -> bool {
        self.profiles.get(self.profile()).is_some_and(assumes_role)
    }

    /// Returns the message for a profile that supplies no credentials.
    #[must_use]
    pub fn why_no_credentials(&self) -> String {
        match self.profiles.source(self.profile()) {
            Source::Undefined(name) => self.undefined(&name, "correct `source_profile`"),
            _ => "no AWS file has credentials for it".to_owned(),
        }
    }

    /// Returns both files as one config file for the SDK. It omits an invalid file, so call [`check`](Files::check) first,
    /// unless other credentials come first.
    #[must_use]
    pub fn text(&self) -> String {
        self.profiles.text()
    }

    /// Returns the name that the profile has in [`text`](Files::text).
    #[must_use]
    pub fn name_in_text(&self) -> String {
        name_for_sdk(self.profile())
    }

    /// Returns the source of a token that the SDK reads to log in with the profile.
    #[must_use]
    pub fn token_of_profile(&self) -> Option<TokenSource> {
        let Source::Settings(source) = self.profiles.source(self.profile()) else { return None };
        match source.get("credential_source") {
            Some(name) if name.eq_ignore_ascii_case("EcsContainer") => TokenSource::of_container(),
            _ => source.get(TOKEN_FILE).map(|file| TokenSource::WebIdentity(file.into())),
        }
    }

    /// Returns a setting of the profile.
    pub(crate) fn setting(&self, name: &str) -> Option<&str> {
        self.profiles.get(self.profile())?.get(name).map(String::as_str)
    }

    fn profile(&self) -> &str {
        self.named.as_deref().unwrap_or("default")
    }

    /// Returns the profiles without a `[default]` that the SDK ignores: it prefers `[profile default]` in any order.
    fn with_default_of_sdk(&self) -> Profiles {
        let mut config = self.config.document.clone();
        if config.sections.contains_key("profile default") {
            config.headers.retain(|header| header != "default");
        }
        Profiles::new(&config, &self.credentials.document)
    }

    fn two_defaults(&self, difference: &str) -> String {
        format!(
            "`[profile default]` and `[default]` in {} lead to different {difference}: remove one of them; the AWS \
             CLI uses `[default]`, and the AWS SDK uses `[profile default]`; {BEFORE_A_MOVE}",
            named(&self.config.path)
        )
    }

    fn undefined(&self, name: &str, advice: &str) -> String {
        let [config, credentials] = [&self.config, &self.credentials].map(|file| named(&file.path));
        format!("no AWS file defines the profile {name:?}: {advice}, or add it to {config} or {credentials}")
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Files")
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
    let files = Files::new(file(), file(), None);
    _ = (files.check(), files.has_profile(), files.token_of_profile(), files.text());
    _ = (files.check_one_login(), files.check_one_region());
}
