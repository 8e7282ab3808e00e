//! Chooses the source of the keys.
//!
//! The order is that of the AWS CLI, except that `AWS_PROFILE` comes after the roles of a web identity and of a
//! container. Another order would change the identity of existing clients, so a warning names the unused profile
//! instead.

use std::path::PathBuf;

use object_store::aws::{AmazonS3ConfigKey as Key, AwsCredential};
use tasklock_connect::Login;
use tasklock_core::{__private::warn, LockError, backend::BackendError};

use super::{
    hosts,
    values::{Variables, check_endpoint},
};

/// The hint in errors for users who have no source of credentials.
pub(crate) const CREDENTIALS_HINT: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a profile in AWS_PROFILE";
pub(crate) const INSTANCE: &str = "the instance's role";
pub(crate) const CONTAINER: &str = "the container's role";
pub(crate) const PROFILE: &str = "the profile";
const WEB_IDENTITY: &str = "the web identity's role";

pub(crate) enum KeySource {
    Login(Login),
    Environment(AwsCredential),
    /// A role whose temporary credentials `object_store` loads from a service. `settings` must be complete, because
    /// `object_store` would otherwise use the instance's role.
    Role {
        name: &'static str,
        settings: Vec<(Key, String)>,
    },
    /// The credential service of a container. This crate calls it directly, because `object_store` reads the token only
    /// from a file, and would send the file's BOM or line break as part of the token.
    Container {
        url: String,
        token: Option<Token>,
    },
    WebIdentity(WebIdentity),
    Profile(String),
}

/// The token for the service of a container.
pub(crate) enum Token {
    Fixed(String),
    File(PathBuf),
}

/// A token that STS exchanges for the keys of a role.
pub(crate) struct WebIdentity {
    pub(crate) token_file: PathBuf,
    pub(crate) role: String,
    pub(crate) session: String,
    /// `None` stands for the STS of the region.
    sts: Option<String>,
}

impl WebIdentity {
    pub(crate) fn sts(&self, region: &str) -> String {
        self.sts.clone().unwrap_or_else(|| hosts::aws_endpoint("sts", region))
    }
}

impl KeySource {
    /// Selects the source of credentials, and warns about a profile that is not used. `named` is the profile that the
    /// address names.
    pub(super) fn choose(login: &Login, named: Option<&str>, variables: Variables<'_>) -> Result<Self, LockError> {
        let source = Self::first_configured(login, named, variables)?;
        let first = source.name();
        match (&source, named, profile_of_environment(variables)) {
            (KeySource::Profile(_), ..) => {}
            (_, Some(_), _) => {
                warn(format_args!("`profile` has no effect, because the credentials from {first} take precedence"))
            }
            (_, None, Some((variable, name))) if matches!(first, CONTAINER | WEB_IDENTITY) => {
                let choice = if first == CONTAINER {
                    "add `profile=` to the address"
                } else {
                    "unset AWS_WEB_IDENTITY_TOKEN_FILE"
                };
                warn(format_args!(
                    "S3 uses {first}, and not the profile {name:?} of {variable}: to use the profile, {choice}; to keep the \
                     role, unset {variable}"
                ));
            }
            _ => {}
        }
        Ok(source)
    }

    fn first_configured(login: &Login, named: Option<&str>, variables: Variables<'_>) -> Result<Self, LockError> {
        if login.has_password() {
            return Ok(KeySource::Login(login.clone()));
        }
        let refuse = |text: String| LockError::from(BackendError::fatal(text));
        let needed = |name: &str, by: &str| {
            variables(name).ok_or_else(|| refuse(format!("{by} is set without {name}: set both, or neither")))
        };
        let url = |name| {
            let checked = variables(name).map(|url| check_endpoint(name, &url)).transpose()?;
            Ok::<_, LockError>(checked.map(String::from))
        };
        let role = |name, settings: &[(Key, Option<String>)]| {
            let settings = settings.iter().filter_map(|(key, value)| Some((*key, value.clone()?))).collect();
            Ok(KeySource::Role { name, settings })
        };

        let id = "AWS_ACCESS_KEY_ID";
        let secret = "AWS_SECRET_ACCESS_KEY";
        if variables(id).or_else(|| variables(secret)).is_some() {
            let key_id = needed(id, secret)?;
            let secret_key = needed(secret, id)?;
            return Ok(KeySource::Environment(AwsCredential {
                key_id,
                secret_key,
                token: variables("AWS_SESSION_TOKEN"),
            }));
        }
        if let Some(file) = variables("AWS_WEB_IDENTITY_TOKEN_FILE") {
            return Ok(KeySource::WebIdentity(WebIdentity {
                token_file: file.into(),
                role: needed("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE")?,
                session: variables("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "WebIdentitySession".to_owned()),
                sts: url("AWS_ENDPOINT_URL_STS")?,
            }));
        }
        if let Some(name) = named {
            return Ok(KeySource::Profile(name.to_owned()));
        }
        if let Some(path) = variables("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            return role(CONTAINER, &[(Key::ContainerCredentialsRelativeUri, Some(path))]);
        }
        if let Some(full) = url("AWS_CONTAINER_CREDENTIALS_FULL_URI")? {
            let file = variables("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(|file| Token::File(file.into()));
            let token = file.or_else(|| variables("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Token::Fixed));
            return Ok(KeySource::Container { url: full, token });
        }
        // Prefer the profile to the instance's role, which would not be the identity that the user has chosen.
        if let Some((_, name)) = profile_of_environment(variables) {
            return Ok(KeySource::Profile(name));
        }
        if variables("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err(refuse(format!(
                "no credentials for S3, and AWS_EC2_METADATA_DISABLED excludes {INSTANCE}: {CREDENTIALS_HINT}"
            )));
        }
        let service = url("AWS_EC2_METADATA_SERVICE_ENDPOINT")?.map(|url| url.trim_end_matches('/').to_owned());
        role(INSTANCE, &[(Key::MetadataEndpoint, service)])
    }

    /// Returns the name for messages.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            KeySource::Login(_) => "the address",
            KeySource::Environment(_) => "AWS_ACCESS_KEY_ID",
            KeySource::Role { name, .. } => name,
            KeySource::Container { .. } => CONTAINER,
            KeySource::WebIdentity(_) => WEB_IDENTITY,
            KeySource::Profile(_) => PROFILE,
        }
    }
}

/// Returns the variable that names a profile, and that name.
fn profile_of_environment(variables: Variables<'_>) -> Option<(&'static str, String)> {
    ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().find_map(|variable| Some((variable, variables(variable)?)))
}
