//! The profiles of both files, and the settings that decide the identity of each.
//!
//! If a profile has settings of several sources, the AWS SDK may choose another source than the AWS CLI. So [`Profiles`]
//! removes the settings that would mislead the SDK.

use std::{collections::BTreeMap, iter};

use crate::syntax::{Document, Section, render};

const ACCESS_KEY: &str = "aws_access_key_id";
const STATIC_CREDENTIALS: &[&str] = &[ACCESS_KEY, "aws_secret_access_key", "aws_session_token"];
pub(crate) const TOKEN_FILE: &str = "web_identity_token_file";
const SINGLE_SIGN_ON: &[&str] = &["sso_session", "sso_start_url", "sso_region", "sso_account_id", "sso_role_name"];
/// The sources that need no other profile. The SDK uses the first one that has any setting.
const SOURCES: [&[&str]; 6] = [
    &["credential_source"],
    &[TOKEN_FILE],
    SINGLE_SIGN_ON,
    &["login_session"],
    &["credential_process"],
    STATIC_CREDENTIALS,
];

/// The profiles of both files.
#[derive(Default)]
pub(crate) struct Profiles {
    by_name: BTreeMap<String, Section>,
    /// The sections to which a profile can refer, by their headers.
    shared: BTreeMap<String, Section>,
    /// For each profile whose keys in the credentials file replace another source, the setting of that source.
    replaced: BTreeMap<String, &'static str>,
}

/// Where the `source_profile` chain of a profile ends.
#[derive(PartialEq)]
pub(crate) enum Source {
    /// The profile names no source of credentials.
    None,
    /// The settings of the source. They are empty for a role without a source.
    Settings(Section),
    /// No file defines the source profile with this name.
    Undefined(String),
}

impl Profiles {
    pub(crate) fn new(config: &Document, credentials: &Document) -> Self {
        let mut profiles = Profiles::default();
        for (header, section) in config.valid_sections() {
            // The later one of `[default]` and `[profile default]` replaces the other.
            match header.split_once(' ') {
                None if header == "default" => _ = profiles.by_name.insert(header.to_owned(), section),
                Some(("profile", name)) => _ = profiles.by_name.insert(name.to_owned(), section),
                Some(("sso-session" | "services", _)) => _ = profiles.shared.insert(header.to_owned(), section),
                _ => {}
            }
        }
        for (name, section) in credentials.valid_sections() {
            let has_keys = section.contains_key(ACCESS_KEY);
            let profile = profiles.by_name.entry(name.to_owned()).or_default();
            profile.extend(section);
            // Keys come before these two sources only if they are in the credentials file.
            for source in ["credential_process", "login_session"] {
                if has_keys && profile.remove(source).is_some() {
                    profiles.replaced.insert(name.to_owned(), source);
                }
            }
        }
        for profile in profiles.by_name.values_mut() {
            remove_incomplete_sources(profile);
            unquote_keys(profile);
        }
        profiles
    }

    /// Returns all settings of a profile, unless no file defines it.
    pub(crate) fn get(&self, name: &str) -> Option<&Section> {
        self.by_name.get(name)
    }

    /// Returns the section `[services NAME]`.
    pub(crate) fn services(&self, name: &str) -> Option<&Section> {
        self.shared.get(&format!("services {name}"))
    }

    /// Returns the source of a profile's credentials.
    pub(crate) fn source(&self, name: &str) -> Source {
        self.follow(name).1
    }

    /// Returns all that decides a profile's credentials: its roles, and their source.
    pub(crate) fn login(&self, name: &str) -> (Vec<&String>, Source) {
        let (chain, source) = self.follow(name);
        (chain.into_iter().filter_map(|name| self.get(name)?.get("role_arn")).collect(), source)
    }

    /// If a profile gets its credentials from its own keys, and these replace another source, returns the setting of that
    /// source. A source profile does not count, because there the SDK prefers the keys, too.
    pub(crate) fn replaced_source(&self, name: &str) -> Option<&'static str> {
        let (chain, Source::Settings(source)) = self.follow(name) else { return None };
        self.replaced.get(name).copied().filter(|_| chain.len() == 1 && source.contains_key(ACCESS_KEY))
    }

    /// Returns the first region along `source_profile`, as the SDK does.
    pub(crate) fn region(&self, name: &str) -> Option<&String> {
        let chain = iter::successors(self.get(name), |profile| self.get(profile.get("source_profile")?));
        // The limit ends a circle.
        chain.take(self.by_name.len()).find_map(|profile| profile.get("region"))
    }

    /// Follows the `source_profile` chain, as the SDK does. Returns the names of its profiles, and its end.
    fn follow<'a>(&'a self, name: &'a str) -> (Vec<&'a str>, Source) {
        let mut chain = vec![name];
        let Some(mut profile) = self.get(name) else { return (chain, Source::None) };
        let has_role = profile.contains_key("role_arn");
        while assumes_role(profile) {
            let source = profile.get("source_profile").filter(|source| !chain.contains(&source.as_str()));
            let Some(source) = source else { break };
            let Some(next) = self.get(source) else { return (chain, Source::Undefined(source.clone())) };
            chain.push(source);
            // In a source profile, fixed keys come before all other settings.
            if STATIC_CREDENTIALS[..2].iter().all(|key| next.contains_key(*key)) {
                return (chain, Source::Settings(select_settings(next, STATIC_CREDENTIALS)));
            }
            profile = next;
        }
        let source = SOURCES.iter().map(|names| select_settings(profile, names)).find(|settings| !settings.is_empty());
        (chain, source.or(has_role.then(Section::new)).map_or(Source::None, Source::Settings))
    }

    /// Returns a config file for the SDK, in which each profile has its [`name_for_sdk`].
    pub(crate) fn text(&self) -> String {
        let profiles = self.by_name.iter().map(|(name, profile)| {
            let mut profile = profile.clone();
            if let Some(source) = profile.get_mut("source_profile") {
                *source = name_for_sdk(source);
            }
            render(&format!("profile {}", name_for_sdk(name)), &profile)
        });
        profiles.chain(self.shared.iter().map(|(header, section)| render(header, section))).collect()
    }
}

/// Percent-encodes the characters for which the SDK would ignore a profile, such as a space.
pub(crate) fn name_for_sdk(name: &str) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-/.@:+".contains(&byte);
    let encode = |byte| if is_allowed(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    name.bytes().map(encode).collect()
}

/// Removes the settings that are no source of credentials for the AWS CLI, but would hide a later source from the SDK.
fn remove_incomplete_sources(profile: &mut Section) {
    if !profile.contains_key("sso_account_id") && !profile.contains_key("sso_role_name") {
        profile.retain(|name, _| !SINGLE_SIGN_ON.contains(&name.as_str()));
    }
    let has_later_source = SOURCES[1..].iter().copied().flatten().any(|name| profile.contains_key(*name));
    if has_later_source && !assumes_role(profile) {
        profile.remove("credential_source");
    }
}

/// Removes the quotes of keys that were copied from a shell script. No access key has quotes, but a secret may, so the access
/// key decides.
fn unquote_keys(profile: &mut Section) {
    let unquoted = |profile: &Section, name: &str| {
        let value = profile.get(name)?;
        ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote)).map(str::to_owned)
    };
    if unquoted(profile, ACCESS_KEY).is_none() {
        return;
    }
    for name in STATIC_CREDENTIALS {
        if let Some(value) = unquoted(profile, name) {
            profile.insert((*name).to_owned(), value);
        }
    }
}

/// Returns whether the profile has a role that needs the credentials of another source.
pub(crate) fn assumes_role(profile: &Section) -> bool {
    profile.contains_key("role_arn") && !profile.contains_key(TOKEN_FILE)
}

fn select_settings(profile: &Section, names: &[&str]) -> Section {
    let mut settings = profile.clone();
    settings.retain(|name, _| names.contains(&name.as_str()));
    settings
}
