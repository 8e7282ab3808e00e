//! Checks single values of an address or of the environment.

use tasklock_core::{LockError, errors::InvalidOption};
use url::Url;

/// Returns the value of an environment variable, unless it is empty.
pub(crate) type Variables<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

/// Returns whether `name` is a valid bucket name. Capitals and underscores are allowed, because old buckets have them.
pub(super) fn is_bucket(name: &str) -> bool {
    (3..=255).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

pub(super) fn check_region(name: &'static str, region: &str) -> Result<String, LockError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_valid = (1..=63).contains(&region.len()) && region.bytes().all(is_allowed);
    if is_valid { Ok(region.to_owned()) } else { Err(invalid(name, "write a region like `eu-central-1`")) }
}

pub(super) fn check_endpoint(name: &'static str, endpoint: &str) -> Result<Url, LockError> {
    let is_plain = |url: &Url| {
        let has_secrets = url.as_str().contains('@') || url.query().is_some() || url.fragment().is_some();
        // `object_store` panics for a URL that the crate `http` refuses.
        let is_uri = url.as_str().len() <= 2000 && url.as_str().parse::<http::Uri>().is_ok();
        matches!(url.scheme(), "http" | "https") && is_uri && !has_secrets
    };
    let limit = "write `http://host:port` or `https://host`, without a user, password or parameters";
    Url::parse(endpoint).ok().filter(is_plain).ok_or_else(|| invalid(name, limit))
}

/// Returns the error for an invalid option. It omits the value, because any part of an invalid value may be a secret.
pub(super) fn invalid(name: &'static str, limit: &str) -> LockError {
    InvalidOption::new(name, format_args!("…"), limit).into()
}
