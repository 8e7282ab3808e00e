//! Finds the settings that decide the identity of a profile, in the order of the AWS SDK.

use crate::syntax::{Document, Section};

const STATIC_CREDENTIALS: &[&str] = &["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
pub(crate) const TOKEN_FILE: &str = "web_identity_token_file";
/// The sources that need no other profile. The SDK uses the first one that has any setting.
const SOURCES: [&[&str]; 6] = [
    &["credential_source"],
    &[TOKEN_FILE],
    &["sso_session", "sso_start_url", "sso_region", "sso_account_id", "sso_role_name"],
    &["login_session"],
    &["credential_process"],
    STATIC_CREDENTIALS,
];

/// The profiles of both files.
#[derive(Clone, Copy)]
pub(crate) struct Profiles<'a> {
    pub(crate) config: &'a Document,
    pub(crate) credentials: &'a Document,
}

impl Profiles<'_> {
    /// Returns all settings of a profile, unless no file defines it.
    pub(crate) fn get(self, name: &str) -> Option<Section> {
        let of_config = |header: &str| self.config.sections.get(header);
        let config = of_config(&format!("profile {name}")).or_else(|| of_config(name).filter(|_| name == "default"));
        let credentials = self.credentials.sections.get(name);
        config.or(credentials)?;
        // A setting of the credentials file replaces that of the config file.
        Some(config.into_iter().chain(credentials).flat_map(Section::clone).collect())
    }

    /// Returns the settings of the credential source at the end of the `source_profile` chain, or `None` if the profile
    /// supplies no credentials. They are empty for a role without a source.
    pub(crate) fn source(self, name: &str) -> Option<Section> {
        let mut visited = vec![name.to_owned()];
        let mut profile = self.get(name).unwrap_or_default();
        let has_role = profile.contains_key("role_arn");
        while profile.contains_key("role_arn") {
            let source = profile.get("source_profile").filter(|_| !profile.contains_key(TOKEN_FILE));
            let Some(source) = source.filter(|source| !visited.contains(source)).cloned() else { break };
            profile = self.get(&source).unwrap_or_default();
            visited.push(source);
            // In a source profile, fixed keys come before all other settings.
            if STATIC_CREDENTIALS[..2].iter().all(|key| profile.contains_key(*key)) {
                profile = select_settings(&profile, STATIC_CREDENTIALS);
            }
        }
        let source = SOURCES.iter().map(|names| select_settings(&profile, names)).find(|settings| !settings.is_empty());
        source.or(has_role.then(Section::new))
    }
}

fn select_settings(profile: &Section, names: &[&str]) -> Section {
    let mut settings = profile.clone();
    settings.retain(|name, _| names.contains(&name.as_str()));
    settings
}
