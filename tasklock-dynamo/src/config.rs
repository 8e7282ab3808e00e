//! The address of the table, and the settings of the client.

use std::{fmt, time::Duration};

use aws_config::Region;
use tasklock_connect::Address;
use tasklock_core::LockError;
use url::Url;

use crate::error::invalid_option;

/// Connection settings of a [`DynamoLock`](crate::DynamoLock). [`connect`](DynamoBuilder::connect) returns a
/// [`LockerBuilder`](tasklock_core::LockerBuilder) for the settings of the locks.
///
/// The AWS SDK finds the credentials in the environment, in its files, or through the container or instance.
///
/// # Examples
///
/// ```no_run
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_dynamo as dynamodb; }
/// use std::time::Duration;
/// use tasklock::dynamodb::DynamoLock;
///
/// # async fn f() -> Result<(), tasklock::LockError> {
/// let lock = DynamoLock::builder("locks")
///     .region("eu-central-1")
///     .connect()
///     .await?
///     .prefix("billing")
///     .ttl(Duration::from_secs(20))
///     .build()?;
/// # drop(lock);
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use]
pub struct DynamoBuilder {
    pub(crate) table: String,
    region: Option<String>,
    endpoint: Option<String>,
    call_timeout: Duration,
}

/// The checked settings of the client.
pub(crate) struct Settings {
    pub(crate) region: Option<Region>,
    pub(crate) endpoint: Option<Url>,
    pub(crate) call_timeout: Duration,
}

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

impl DynamoBuilder {
    pub(crate) fn new(table: String) -> Self {
        DynamoBuilder { table, region: None, endpoint: None, call_timeout: CALL_TIMEOUT }
    }

    /// Takes the table, the region and the endpoint out of an address.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        if address.user()?.is_some() || address.password().is_some() {
            return Err(address
                .wrong("must not contain credentials: they come from the AWS SDK's default sources")
                .into());
        }
        let url = address.url();
        let table = match (url.host_str().unwrap_or_default(), url.port(), address.path("table")?) {
            ("", None, arn) if arn.starts_with("arn:") => arn,
            (name, None, path) if !name.is_empty() && path.is_empty() => name.to_owned(),
            _ => {
                return Err(address
                    .wrong("write `dynamodb://table?region=…`, or `dynamodb://` and the table's ARN")
                    .into());
            }
        };
        let region = address.take("region");
        let endpoint = address.take("endpoint");
        let builder = DynamoBuilder { region, endpoint, ..Self::new(table) };
        // Validation errors quote the invalid value, so use a generic error if the address is redacted.
        if address.shown().is_hidden() && builder.settings().is_err() {
            return Err(address.wrong("").into());
        }
        Ok(builder)
    }

    /// Sets the region of the table. The default comes from its ARN, the environment or the AWS files.
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.region = Some(region.into());
        self
    }

    /// Sets the `http://` or `https://` address of an emulator or a VPC endpoint. The default is the endpoint of the
    /// region.
    pub fn endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.endpoint = Some(endpoint.into());
        self
    }

    /// Sets the timeout for one request, from 50 ms to 60 s. The default is 3 s. After a timeout, tasklock retries the
    /// request.
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout;
        self
    }

    pub(crate) fn settings(&self) -> Result<Settings, LockError> {
        let of_table = check_table(&self.table)?;
        if self.call_timeout < Duration::from_millis(50) || self.call_timeout > Duration::from_secs(60) {
            return Err(invalid_option("call_timeout", &format!("{:?}", self.call_timeout), "use 50 ms to 60 s"));
        }
        if let (Some(given), Some(of_table)) = (self.region.as_deref(), of_table)
            && given != of_table
        {
            return Err(invalid_option("region", given, &format!("the ARN names `{of_table}`: remove `region`")));
        }
        let region = self.region.as_deref().or(of_table).map(check_region).transpose()?;
        let endpoint = self.endpoint.as_deref().map(check_endpoint).transpose()?;
        Ok(Settings { region, endpoint, call_timeout: self.call_timeout })
    }
}

impl fmt::Debug for DynamoBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The endpoint is not checked yet, and may contain a password.
        f.debug_struct("DynamoBuilder")
            .field("table", &self.table)
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}

/// Checks the name or the ARN of a table. Returns the region of an ARN.
pub(crate) fn check_table(table: &str) -> Result<Option<&str>, LockError> {
    const ARN: &str = "the ARN of a table is `arn:aws:dynamodb:REGION:ACCOUNT:table/NAME`";
    let (name, region) = match table.split(':').collect::<Vec<_>>()[..] {
        ["arn", partition, "dynamodb", region, account, resource]
            if partition.starts_with("aws") && !account.is_empty() && account.bytes().all(|b| b.is_ascii_digit()) =>
        {
            (resource.strip_prefix("table/").ok_or_else(|| invalid_option("table", table, ARN))?, Some(region))
        }
        ["arn", _, ..] => return Err(invalid_option("table", table, ARN)),
        _ => (table, None),
    };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    if !(3..=255).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err(invalid_option("table", name, "a table name must have 3 to 255 characters from A-Z a-z 0-9 _ - ."));
    }
    Ok(region)
}

fn check_region(region: &str) -> Result<Region, LockError> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=63).contains(&region.len()) || !region.chars().all(is_allowed) {
        return Err(invalid_option("region", region, "write a region like `eu-central-1`"));
    }
    Ok(Region::new(region.to_owned()))
}

fn check_endpoint(endpoint: &str) -> Result<Url, LockError> {
    const LIMIT: &str = "write `http://host:port` or `https://host`, without a user, password or parameters";
    let is_host_only = |url: &Url| {
        let has_secrets =
            !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.fragment().is_some();
        matches!(url.scheme(), "http" | "https") && url.has_host() && !has_secrets && !url.path().contains('@')
    };
    // Any part of an invalid endpoint may be a password, so the error omits the endpoint.
    Url::parse(endpoint).ok().filter(is_host_only).ok_or_else(|| invalid_option("endpoint", "…", LIMIT))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn invalid_names_of_tables_are_refused() {
        let long = "x".repeat(256);
        for wrong in ["", "ab", "a b", "locks/", "schlösser", &long] {
            let error = check_table(wrong).unwrap_err();
            assert_matches!(error, LockError::InvalidOption(_));
            assert!(error.to_string().contains("3 to 255"), "{error}");
        }
        for right in ["abc", "My_locks-2.prod", &long[1..]] {
            check_table(right).unwrap();
        }
    }

    #[test]
    fn an_arn_names_the_region() {
        let table = DynamoBuilder::new("arn:aws-cn:dynamodb:cn-north-1:123456789012:table/locks".to_owned());
        assert_eq!(table.settings().unwrap().region, Some(Region::new("cn-north-1")));
        let error = table.region("us-east-1").settings().err().unwrap().to_string();
        assert!(error.contains("the ARN names `cn-north-1`"), "{error}");
        for wrong in
            ["arn:aws:s3:::locks", "arn:aws:dynamodb:us-east-1::table/locks", "arn:aws:dynamodb:us-east-1:1:locks"]
        {
            assert!(check_table(wrong).unwrap_err().to_string().contains("table/NAME"), "{wrong}");
        }
        assert!(check_table("arn:aws:dynamodb:us-east-1:1:table/locks/index/other").is_err());
    }

    #[test]
    fn secrets_in_an_endpoint_are_refused_and_not_shown() {
        for wrong in [
            "http://me:secret@host",
            "ftp://host/",
            "secret",
            "http://host/?key=secret",
            "secret:",
            "http://me:1/secret@host",
        ] {
            let error = check_endpoint(wrong).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
        check_endpoint("http://127.0.0.1:8000").unwrap();
        check_endpoint("https://vpce-1.dynamodb.eu-central-1.vpce.amazonaws.com").unwrap();
    }

    #[test]
    fn invalid_regions_are_refused() {
        assert!(check_region("eu-central-1").is_ok());
        for wrong in ["", "EU", "eu central", "a.b"] {
            assert!(check_region(wrong).is_err(), "{wrong}");
        }
    }
}
