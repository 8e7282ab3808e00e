//! Failures of requests, and their meaning for a lock.

use std::{error::Error, iter};

use http::StatusCode;
use serde::Deserialize;
use tasklock_aws::is_refusal;
use tasklock_core::backend::BackendError;
use tasklock_record::StoreTime;

/// The hint in errors about a denied write. It also mentions encryption, because S3 uses the same error code for a
/// missing permission and for a policy that demands encryption.
pub(crate) const WRITE_RIGHTS: &str = "s3:PutObject and s3:GetObject on its objects. If a policy demands encryption, add \
    `sse=AES256`, `sse=aws:kms` or `kms_key=…` to the address";

/// Why a request has failed. It passes through `object_store` as a source, because the errors of that crate lack the
/// code and the headers of a reply.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("status {} {}", .0.status.as_u16(), .0.code)]
    Refused(Box<Refusal>),
    /// Nothing was sent.
    #[error("{0}")]
    Unreachable(String),
    /// Nothing was sent, and a setting is the cause.
    #[error("{0}")]
    Tls(String),
    /// The reply is missing, incomplete or invalid.
    #[error("{0}")]
    Broken(String),
    /// The failure already has its message and its meaning.
    #[error("{0}")]
    Explained(BackendError),
}

/// A reply with a status of 300 or more.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    /// Empty if the reply has no error document of S3.
    pub(crate) code: String,
    message: String,
    region: Option<String>,
    pub(crate) time: Option<StoreTime>,
}

/// What a request does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Read,
    Write,
    List,
}

/// The source of an error that a missing right has caused.
#[derive(Debug, thiserror::Error)]
#[error("access denied")]
struct Denied {
    action: Action,
    reason: String,
}

/// The details of a client that error messages mention.
#[derive(Debug)]
pub(crate) struct ErrorContext {
    /// `s3://bucket/folder`
    pub(crate) folder_uri: String,
    pub(crate) host: String,
    /// Where the keys come from.
    pub(crate) keys: &'static str,
    pub(crate) renews_keys: bool,
}

impl Failure {
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Self {
        Self::find_in_sources(error).unwrap_or_else(|| Failure::Broken(printable(&error.to_string())))
    }

    pub(crate) fn find_in_sources(error: &(dyn Error + 'static)) -> Option<Self> {
        causes(error).find_map(|cause| cause.downcast_ref()).cloned()
    }

    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        if let Failure::Refused(refusal) = self { Some(refusal) } else { None }
    }

    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.refusal().is_some_and(|refusal| refusal.code == code)
    }

    pub(crate) fn is_clock_error(&self) -> bool {
        self.refusal().is_some_and(Refusal::is_clock_error)
    }

    /// Returns whether the same request may succeed later.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Failure::Refused(refusal) => !is_refusal(refusal.status.as_u16(), &refusal.code),
            Failure::Unreachable(_) | Failure::Broken(_) => true,
            Failure::Tls(_) => false,
            Failure::Explained(error) => error.is_retryable(),
        }
    }
}

impl From<Failure> for object_store::Error {
    fn from(failure: Failure) -> Self {
        object_store::Error::Generic { store: "S3", source: Box::new(failure) }
    }
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, body: &[u8], region: Option<&str>, time: Option<StoreTime>) -> Self {
        /// S3's error document. Other elements are not parsed, because they may echo the access key or session token.
        #[derive(Deserialize, Default)]
        #[serde(rename_all = "PascalCase", default)]
        struct Document {
            code: String,
            message: String,
            region: Option<String>,
            /// STS wraps its error in another element.
            error: Option<Box<Document>>,
        }
        let mut document: Document = quick_xml::de::from_reader(body).unwrap_or_default();
        let document = document.error.take().map_or(document, |inner| *inner);
        let region = region.or(document.region.as_deref()).filter(|region| !region.is_empty()).map(printable);
        Refusal { status, code: printable(&document.code), message: printable(&document.message), region, time }
    }

    fn is_clock_error(&self) -> bool {
        matches!(self.code.as_str(), "RequestTimeTooSkewed" | "RequestExpired")
    }

    fn is_throttling(&self) -> bool {
        let code = self.code.as_str();
        // MinIO has `SlowDownRead` and `SlowDownWrite`.
        self.status == 429 || code.starts_with("SlowDown") || matches!(code, "Throttling" | "RequestLimitExceeded")
    }

    /// Returns whether the condition of a write has failed. S3 answers 409 if two writes overlap.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self.status.as_u16(), 304 | 409 | 412) || self.code == "NoSuchKey"
    }
}

impl ErrorContext {
    pub(crate) fn explain(&self, action: Action, failure: Failure) -> BackendError {
        let ErrorContext { folder_uri, host, .. } = self;
        let outage = if action == Action::Write { BackendError::unknown } else { BackendError::transient };
        match &failure {
            Failure::Explained(error) => error.clone(),
            Failure::Unreachable(why) => BackendError::transient(format!("cannot reach S3 at {host}: {why}")),
            Failure::Tls(why) => BackendError::fatal(format!(
                "S3 at {host}: TLS failed: {why}; check `endpoint`, and for a private CA, set `ca=` or AWS_CA_BUNDLE"
            )),
            Failure::Broken(why) => outage(format!("no valid reply from S3 at {host}: {why}")),
            Failure::Refused(refusal) if failure.is_outage() => {
                let is_unprocessed = refusal.status.as_u16() < 499;
                let error = if is_unprocessed { BackendError::transient } else { outage };
                let reason = if refusal.message.is_empty() { String::new() } else { format!(" ({})", refusal.message) };
                error(format!("S3 at {host} cannot serve {folder_uri} now: {}{reason}", failure.to_string().trim_end()))
                    .throttled_if(refusal.is_throttling())
            }
            Failure::Refused(refusal) => self.refused(action, refusal),
        }
    }

    fn refused(&self, action: Action, refusal: &Refusal) -> BackendError {
        let ErrorContext { folder_uri, host, keys, .. } = self;
        let Refusal { code, message, .. } = refusal;
        let status = refusal.status.as_u16();
        BackendError::fatal(match (code.as_str(), &refusal.region) {
            _ if requires_virtual_hosting(code, message) => {
                format!(
                    "S3 at {host} expects the bucket in the host name ({code}: {message}): add `addressing_style=virtual`"
                )
            }
            ("AccessDenied", _) => {
                let (verb, rights) = match action {
                    Action::Read => ("read", "s3:GetObject on its objects, and s3:ListBucket on the bucket"),
                    Action::Write => ("write", WRITE_RIGHTS),
                    Action::List => ("list", "s3:ListBucket on the bucket"),
                };
                let text = format!(
                    "not allowed to {verb} {folder_uri} with the credentials from {keys} ({message}): allow {rights}"
                );
                return BackendError::fatal(text).with_source(Denied { action, reason: message.clone() });
            }
            ("ExpiredToken", _) if self.renews_keys => {
                return BackendError::transient(format!(
                    "the credentials from {keys} have expired, and have not been renewed yet"
                ));
            }
            ("ExpiredToken", _) => {
                format!("the credentials from {keys} have expired: get new ones, and restart the program")
            }
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "InvalidTokenId", _) => format!(
                "S3 at {host} rejected the credentials from {keys} ({code}): check the access key, its secret and its session token"
            ),
            ("NoSuchBucket", _) => format!(
                "the bucket of {folder_uri} does not exist at {host}: create it with `aws s3 mb`, or correct the address"
            ),
            _ if refusal.is_clock_error() => {
                format!("the clock skew between this machine and S3 at {host} is too large: correct the clock")
            }
            (
                "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException",
                Some(region),
            ) => {
                format!("the bucket of {folder_uri} is in another region: write `region={region}`")
            }
            ("NotImplemented", _) if action == Action::Write => {
                format!(
                    "S3 at {host} does not support conditional writes ({message}): upgrade the server, or use another store"
                )
            }
            ("NoSuchKey", _) if action == Action::List => {
                format!("{host} is the host of one bucket, and so cannot list {folder_uri}: run `tasklock doctor`")
            }
            ("", _) => {
                format!(
                    "{host} answers with status {status}, and does not look like S3: check the scheme and port of `endpoint`"
                )
            }
            _ => format!("S3 at {host} rejected a request for {folder_uri}: status {status} {code} ({message})"),
        })
    }
}

/// Returns whether an error means that the server accepts only virtual-hosted-style requests. Matches the text, because
/// such servers share no error code.
fn requires_virtual_hosting(code: &str, message: &str) -> bool {
    let text = format!("{code} {message}").to_ascii_lowercase().replace(['-', ' '], "");
    ["virtualhost", "pathstyle", "secondleveldomain"].iter().any(|words| text.contains(words))
}

pub(crate) fn is_denied(action: Action, error: &BackendError) -> bool {
    denial(error).is_some_and(|denied| denied.action == action)
}

/// Returns the server's message for a denial. It may name a permission of another service, such as KMS.
pub(crate) fn reason_of_denial(error: &BackendError) -> &str {
    denial(error).map_or("", |denied| &denied.reason)
}

fn denial(error: &BackendError) -> Option<&Denied> {
    error.source()?.downcast_ref()
}

pub(crate) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |error| (*error).source())
}

/// Truncates text from a server and replaces its control characters, because the text reaches terminals and logs.
pub(crate) fn printable(text: &str) -> String {
    text.chars().take(400).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Reads the bytes as the body of an error.
#[cfg(any(test, fuzzing))]
pub fn fuzz(body: &[u8]) {
    let refusal = Refusal::new(StatusCode::BAD_REQUEST, body, None, None);
    _ = (refusal.is_throttling(), refusal.is_conflict());
}
