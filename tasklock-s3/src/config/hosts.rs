//! The hosts of S3: the domains of Amazon's partitions, and the two places for the name of a bucket.

use tasklock_core::LockError;
use url::Url;

use super::values::invalid;

/// Where a request names its bucket. Both styles reach the same objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum AddressingStyle {
    /// In the path: `https://server/bucket/object`.
    #[default]
    Path,
    /// In the host: `https://bucket.server/object`. Some servers accept only this style.
    Virtual,
}

/// The region prefix and the domain of each partition outside `amazonaws.com`, as in `partitions.json` of the AWS SDKs.
const PARTITIONS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Returns the endpoint of one of Amazon's services.
pub(super) fn aws_endpoint(service: &str, region: &str) -> String {
    let partition = PARTITIONS.iter().find(|(start, _)| region.starts_with(start));
    format!("https://{service}.{region}.{}", partition.map_or("amazonaws.com", |(_, domain)| domain))
}

/// Returns the address of the bucket. `name` is the source of the endpoint.
pub(super) fn bucket_url(
    bucket: &str,
    (name, endpoint): (&'static str, &Url),
    style: AddressingStyle,
) -> Result<String, LockError> {
    // Requests would name the bucket twice, and so use other objects than the other clients.
    let in_path = endpoint.path().split('/').any(|part| part == bucket);
    if in_path || endpoint.domain().is_some_and(|host| host.starts_with(&format!("{bucket}.s3"))) {
        return Err(invalid(
            name,
            "this is the address of the bucket: write the server's address, without the bucket's name",
        ));
    }
    let mut url = endpoint.clone();
    if style == AddressingStyle::Path {
        return Ok(format!("{}/{bucket}", url.as_str().trim_end_matches('/')));
    }
    let host = endpoint.domain().map(|server| format!("{bucket}.{server}"));
    // Host names are lower-cased, so a bucket name with capitals would address another bucket.
    if host.is_none() || url.set_host(host.as_deref()).is_err() || url.domain() != host.as_deref() {
        let limit = "`virtual` needs an endpoint with a host name, and a lower-case bucket name: write `path`";
        return Err(invalid("addressing_style", limit));
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Returns whether the endpoint's host starts with the bucket's name. That is only a hint: `minio.example.com` may be a
/// plain server with a bucket called `minio`.
pub(super) fn may_be_bucket_host(endpoint: &Url, bucket: &str) -> bool {
    endpoint.domain().is_some_and(|host| format!("{host}.").starts_with(&format!("{}.", bucket.to_ascii_lowercase())))
}
