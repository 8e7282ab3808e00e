//! [`S3Config`]: the address of the bucket, and the settings of the client.

mod encryption;
mod hosts;
pub(crate) mod keys;
#[cfg(test)]
mod tests;
mod values;

use std::{fmt, path::PathBuf};

use tasklock_connect::{Address, Login, Store, Tls};
use tasklock_core::LockError;
use tasklock_record::RecordOptions;
use url::Url;

pub use self::hosts::AddressingStyle;
use self::{
    encryption::Encryption,
    keys::KeySource,
    values::{Variables, check_endpoint, check_region, invalid, is_bucket},
};
use crate::layout::Folder;

/// Connection settings of an [`S3Lock`](crate::S3Lock). The address is `s3://bucket` or `s3://bucket/folder`.
///
/// | parameter | default | effect |
/// |---|---|---|
/// | `region` | `AWS_REGION`, `AWS_DEFAULT_REGION`; with an endpoint, `us-east-1` | region of the bucket |
/// | `endpoint` | `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, or that of the region | `http://…` or `https://…` of the server |
/// | `addressing_style` | `path` | with `virtual`, requests name the bucket in the host: see [`AddressingStyle`] |
/// | `sse`, `kms_key` | the bucket's default | see [`sse`](S3Config::sse) and [`kms_key`](S3Config::kms_key) |
/// | `profile` | `AWS_PROFILE`, `AWS_DEFAULT_PROFILE` | profile in `~/.aws` |
/// | `ca` | `AWS_CA_BUNDLE`, or the system's authorities | file of the trusted authorities |
/// | `password_file` | none | file with the secret of the access key in `s3://ACCESS_KEY@bucket` |
/// | `clock_margin`, `queue` | see [`RecordOptions`] | expiry and the wait queue |
///
/// The keys come from the first of these sources.
///
/// 1. `s3://ACCESS_KEY:SECRET@bucket`, or [`keys`](S3Config::keys).
/// 2. `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
/// 3. The role of a web identity.
/// 4. The profile of `profile=`, or of [`profile`](S3Config::profile).
/// 5. The role of a container.
/// 6. The profile of `AWS_PROFILE`. If one of the two roles comes first, a warning names both.
/// 7. The role of the instance, unless `AWS_EC2_METADATA_DISABLED` is `true`.
///
/// # Examples
///
/// ```no_run
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_s3 as s3; }
/// use tasklock::{Locker, s3::S3Config};
///
/// # async fn f() -> Result<(), tasklock::LockError> {
/// let backend = S3Config::from_url("s3://acme/locks")?.region("eu-central-1").connect().await?;
/// let lock = Locker::builder(backend).prefix("billing").build()?;
/// # drop(lock);
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use]
pub struct S3Config {
    bucket: String,
    folder: Folder,
    region: Option<String>,
    endpoint: Option<String>,
    style: AddressingStyle,
    encryption: Encryption,
    profile: Option<String>,
    authorities: Option<PathBuf>,
    login: Login,
    pub(crate) options: RecordOptions,
}

/// The checked settings, completed from the environment.
pub(crate) struct Settings {
    pub(crate) bucket: String,
    pub(crate) folder: Folder,
    pub(crate) region: String,
    pub(crate) endpoint: Url,
    pub(crate) bucket_url: String,
    /// Whether the endpoint's host starts with the bucket's name. It may then be the bucket's virtual host, and
    /// requests would have the bucket in both host and path.
    pub(crate) may_be_own_host: bool,
    pub(crate) expects_throttling: bool,
    pub(crate) encryption: Vec<(&'static str, String)>,
    pub(crate) tls: Tls,
    pub(crate) keys: KeySource,
    /// The TLS settings for the service that issues credentials. `ca=` applies only to the store.
    pub(crate) tls_for_keys: Tls,
}

impl S3Config {
    /// Reads an address.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidUrl`] or [`LockError::InvalidOption`]. The message says what to write.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        Address::read(url, Self::from_address)
    }

    /// Takes the settings out of an address, and leaves other parameters in it.
    ///
    /// # Errors
    ///
    /// As [`from_url`](S3Config::from_url).
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        address.scheme_of(&[Store::S3])?;
        address.refuse_fragment()?;
        let bucket = address.url().host_str().unwrap_or_default().to_owned();
        // Messages name bucket and folder, so an address that cannot be shown is refused.
        if address.shown().is_hidden() || address.url().port().is_some() || !is_bucket(&bucket) {
            let reason = "write `s3://bucket/folder`, and a server as `?endpoint=https://host:port`; a bucket name must have 3 to \
                          255 characters from a-z A-Z 0-9 . - _";
            return Err(address.wrong(reason).into());
        }
        let folder = Folder::parse(&address.path("folder")?).ok_or_else(|| {
            address.wrong(
                "the folder must have at most 900 bytes, 255 between two slashes, and no `//` or control character",
            )
        })?;
        let mut login = Login::of(address)?;
        let region = address.take("region");
        let endpoint = address.take("endpoint");
        let authorities = address.take("ca").map(PathBuf::from);
        if let Some(file) = address.take("password_file") {
            login.set_file(file);
        }
        if login.user().is_some() != login.has_password() {
            let reason = "has incomplete credentials: write `s3://ACCESS_KEY:SECRET@bucket`, or `s3://ACCESS_KEY@bucket` with \
                          `password_file`, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead";
            return Err(address.wrong(reason).into());
        }
        region.as_deref().map(|region| check_region("region", region)).transpose()?;
        endpoint.as_deref().map(|endpoint| check_endpoint("endpoint", endpoint)).transpose()?;
        let style = match address.take("addressing_style").as_deref() {
            None | Some("path") => AddressingStyle::Path,
            Some("virtual") => AddressingStyle::Virtual,
            Some(_) => return Err(address.wrong("`addressing_style`: write `path` or `virtual`").into()),
        };
        let encryption = Encryption::from_address(address)?;
        let profile = address.take("profile");
        let options = RecordOptions::from_address(address)?;
        Ok(S3Config { bucket, folder, region, endpoint, style, encryption, profile, authorities, login, options })
    }

    /// Sets the region of the bucket.
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.region = Some(region.into());
        self
    }

    /// Sets the `http://` or `https://` address of the server, without the name of the bucket.
    pub fn endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.endpoint = Some(endpoint.into());
        self
    }

    /// Sets where requests name the bucket.
    pub fn addressing_style(mut self, style: AddressingStyle) -> Self {
        self.style = style;
        self
    }

    /// Requests this encryption with each write, for a policy that demands it: `AES256`, `aws:kms` or `aws:kms:dsse`.
    pub fn sse(mut self, kind: impl Into<String>) -> Self {
        self.encryption.kind = Some(kind.into());
        self
    }

    /// Requests encryption with this key of KMS. The client needs `kms:GenerateDataKey` and `kms:Decrypt` for the key.
    pub fn kms_key(mut self, key: impl Into<String>) -> Self {
        self.encryption.kms_key = Some(key.into());
        self
    }

    /// Takes the keys from this profile in `~/.aws`, if no earlier source has any. The profile then also gives the
    /// default region. Needs the feature `s3-profiles` of the crate `tasklock`.
    pub fn profile(mut self, name: impl Into<String>) -> Self {
        self.profile = Some(name.into());
        self
    }

    /// Uses these keys, and not those of the environment.
    pub fn keys(mut self, access_key: impl Into<String>, secret: impl Into<String>) -> Self {
        self.login.set_user(&access_key.into());
        self.login.set_password(secret.into());
        self
    }

    /// Sets the options that all stores of records have.
    pub fn options(mut self, options: RecordOptions) -> Self {
        self.options = options;
        self
    }

    pub(crate) fn key_source(&self, variables: Variables<'_>) -> Result<KeySource, LockError> {
        KeySource::choose(&self.login, self.profile.as_deref(), variables)
    }

    /// Completes the settings from the environment, and validates them. `profile_region` is the region of the profile
    /// that supplies the credentials.
    pub(crate) fn settings(
        &self,
        keys: KeySource,
        profile_region: Option<String>,
        variables: Variables<'_>,
    ) -> Result<Settings, LockError> {
        let first = |option, given: &Option<String>, names: [&'static str; 2]| {
            let of_environment = || names.into_iter().find_map(|name| Some((name, variables(name)?)));
            given.clone().map(|value| (option, value)).or_else(of_environment)
        };
        let endpoint = first("endpoint", &self.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let region = first("region", &self.region, ["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let region = match region.or(profile_region.map(|region| ("region", region))) {
            Some((name, region)) => check_region(name, &region)?,
            None if endpoint.is_some() => "us-east-1".to_owned(),
            None => return Err(invalid("region", "no region is configured: add `region=…`, or set AWS_REGION")),
        };
        let (name, endpoint) = endpoint.unwrap_or_else(|| ("region", hosts::aws_endpoint("s3", &region)));
        let endpoint = check_endpoint(name, &endpoint)?;
        let bundle = variables("AWS_CA_BUNDLE").map(PathBuf::from);
        Ok(Settings {
            bucket: self.bucket.clone(),
            folder: self.folder.clone(),
            bucket_url: hosts::bucket_url(&self.bucket, (name, &endpoint), self.style)?,
            may_be_own_host: hosts::may_be_bucket_host(&endpoint, &self.bucket),
            expects_throttling: self.options == self.options.clone().queue(false),
            encryption: self.encryption.settings()?,
            keys,
            region,
            endpoint,
            tls: tls_with_authorities(self.authorities.clone().or_else(|| bundle.clone())),
            tls_for_keys: tls_with_authorities(bundle),
        })
    }
}

/// Omits the endpoint, which has not been validated yet and may contain a password.
impl fmt::Debug for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Config").field("bucket", &self.bucket).field("folder", &self.folder).finish_non_exhaustive()
    }
}

/// Returns TLS settings that trust the CAs in this file, or the system's CAs if there is no file. As in the AWS CLI, a
/// file replaces the system's CAs.
fn tls_with_authorities(authorities: Option<PathBuf>) -> Tls {
    let mut tls = Tls::default();
    tls.authorities = authorities;
    tls
}
