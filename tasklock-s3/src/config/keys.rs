//! Chooses the source of the keys, in the order of the AWS CLI.

use object_store::aws::{AmazonS3ConfigKey as Key, AwsCredential};
use tasklock_core::{
    __private::connect::{Login, warn},
    LockError,
    backend::BackendError,
};

use super::{
    hosts,
    values::{Variables, check_endpoint},
};

/// The way out for users without a source of keys.
pub(crate) const SET_KEYS: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a profile in AWS_PROFILE";
pub(crate) const INSTANCE: &str = "the instance's role";
pub(crate) const CONTAINER: &str = "the container's role";
pub(crate) const PROFILE: &str = "the profile";
const WEB_IDENTITY: &str = "the web identity's role";

pub(crate) enum KeySource {
    Login(Login),
    Environment(AwsCredential),
    /// A service issues temporary keys. The settings are complete: otherwise `object_store` would use the instance's role.
    Role {
        name: &'static str,
        settings: Vec<(Key, String)>,
    },
    /// The service of a container, with a token that is in no file. `object_store` lacks this source.
    Container {
        url: String,
        token: Option<String>,
    },
    Profile(String),
}

impl KeySource {
    /// `named` is the profile of the address.
    pub(super) fn choose(login: &Login, named: Option<&str>, variables: Variables<'_>) -> Result<Self, LockError> {
        let of_environment = || variables("AWS_PROFILE").or_else(|| variables("AWS_DEFAULT_PROFILE"));
        let source = Self::first(login, named.map(str::to_owned).or_else(of_environment), variables)?;
        if named.is_some() && !matches!(source, KeySource::Profile(_)) {
            warn(format_args!("`profile` has no effect, because the keys of {} come first", source.name()));
        }
        Ok(source)
    }

    fn first(login: &Login, profile: Option<String>, variables: Variables<'_>) -> Result<Self, LockError> {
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

        let (id, secret) = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY");
        if variables(id).or_else(|| variables(secret)).is_some() {
            let (key_id, secret_key) = (needed(id, secret)?, needed(secret, id)?);
            return Ok(KeySource::Environment(AwsCredential {
                key_id,
                secret_key,
                token: variables("AWS_SESSION_TOKEN"),
            }));
        }
        if let Some(file) = variables("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let settings = [
                (Key::WebIdentityTokenFile, Some(file)),
                (Key::RoleArn, Some(needed("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE")?)),
                (Key::RoleSessionName, variables("AWS_ROLE_SESSION_NAME")),
                (Key::StsEndpoint, url("AWS_ENDPOINT_URL_STS")?),
            ];
            return role(WEB_IDENTITY, &settings);
        }
        if let Some(path) = variables("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            return role(CONTAINER, &[(Key::ContainerCredentialsRelativeUri, Some(path))]);
        }
        if let Some(full) = url("AWS_CONTAINER_CREDENTIALS_FULL_URI")? {
            let Some(file) = variables("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") else {
                return Ok(KeySource::Container { url: full, token: variables("AWS_CONTAINER_AUTHORIZATION_TOKEN") });
            };
            let settings =
                [(Key::ContainerCredentialsFullUri, Some(full)), (Key::ContainerAuthorizationTokenFile, Some(file))];
            return role(CONTAINER, &settings);
        }
        // The instance's role would be another identity than the user has chosen.
        if let Some(name) = profile {
            return Ok(KeySource::Profile(name));
        }
        if variables("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err(refuse(format!(
                "no keys for S3, and AWS_EC2_METADATA_DISABLED excludes {INSTANCE}: {SET_KEYS}"
            )));
        }
        let service = url("AWS_EC2_METADATA_SERVICE_ENDPOINT")?.map(|url| url.trim_end_matches('/').to_owned());
        role(INSTANCE, &[(Key::MetadataEndpoint, service)])
    }

    /// `object_store` knows the token service of only one partition.
    pub(super) fn in_region(mut self, region: &str) -> Self {
        if let KeySource::Role { name: WEB_IDENTITY, settings } = &mut self {
            if settings.iter().all(|(key, _)| *key != Key::StsEndpoint) {
                settings.push((Key::StsEndpoint, hosts::of_amazon("sts", region)));
            }
        }
        self
    }

    /// Returns the name for messages.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            KeySource::Login(_) => "the address",
            KeySource::Environment(_) => "AWS_ACCESS_KEY_ID",
            KeySource::Role { name, .. } => name,
            KeySource::Container { .. } => CONTAINER,
            KeySource::Profile(_) => PROFILE,
        }
    }
}
