//! The errors of DynamoDB. Each message says what to do.

use std::{error::Error, io, time::Duration};

use aws_credential_types::provider::error::CredentialsError;
use aws_sdk_dynamodb::{
    config::http::HttpResponse,
    error::{ProvideErrorMetadata, SdkError},
    types::{
        ThrottlingReason,
        error::{ProvisionedThroughputExceededException, RequestLimitExceeded, ThrottlingException},
    },
};
use tasklock_connect::tls_failure;
use tasklock_core::{__private::rounded, LockError, backend::BackendError, errors::InvalidOption};

/// Why a request to DynamoDB failed. This is the source of the [`BackendError`] in a [`LockError`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DynamoError {
    /// The account has no such table in this region.
    #[error(
        "DynamoDB has no table `{table}` in this account and region: create it with `create_table()`, or as \
         the manual's page \"DynamoDB\" shows"
    )]
    NoTable {
        /// Name of the table.
        table: String,
    },
    /// The table's key schema is not suitable for locks.
    #[error(
        "table `{table}` has the wrong key schema: create a table with the partition key `pk` of type S and no sort key"
    )]
    KeySchema {
        /// Name of the table.
        table: String,
    },
    /// The credentials do not allow the operation. The message of the [`BackendError`] also has the reason that AWS
    /// gives.
    #[error(
        "not allowed to {action} on table `{table}` ({code}): allow dynamodb:{action}, as the policy on \
         the manual's page \"DynamoDB\" does, and any other action that AWS names"
    )]
    Denied {
        /// The operation, as a policy names it.
        action: &'static str,
        /// Name of the table.
        table: String,
        /// Error code of DynamoDB.
        code: String,
    },
    /// No credentials were found, or AWS rejected them.
    #[error("no credentials that AWS accepts: check the environment, the AWS files and the role ({message})")]
    Credentials {
        /// Message of the AWS SDK or of AWS.
        message: String,
    },
    /// AWS rejected the date of the request. The clock of this machine is wrong by minutes.
    #[error("AWS rejected the request's date: correct this machine's clock ({message})")]
    Clock {
        /// Message of AWS.
        message: String,
    },
    /// The table, the partition or the account receives too many requests. The message of the [`BackendError`] also has
    /// the reason that AWS gives.
    #[error("DynamoDB throttles {action} ({code}): try again later, or raise the capacity of the table")]
    Throttled {
        /// The operation.
        action: &'static str,
        /// Error code of DynamoDB.
        code: String,
    },
    /// Another client changed the item at the same moment.
    #[error("{action}: another client changed the lock at that moment; try again")]
    Conflict {
        /// The operation.
        action: &'static str,
    },
    /// There was no reply, or an unreadable one. The request may have taken effect.
    #[error("{action} has an unknown outcome: {message}")]
    Unanswered {
        /// The operation.
        action: &'static str,
        /// What happened.
        message: String,
    },
    /// The request was not sent.
    #[error("{action} was not sent: {message}")]
    NotSent {
        /// The operation.
        action: &'static str,
        /// What happened.
        message: String,
        /// Whether a retry may succeed.
        passing: bool,
    },
    /// DynamoDB rejected the request.
    #[error("DynamoDB rejected {action}: {code}: {message}")]
    Refused {
        /// The operation.
        action: &'static str,
        /// Error code of DynamoDB.
        code: String,
        /// Message of DynamoDB.
        message: String,
    },
    /// The item of a lock has content that this backend has not written.
    #[error(
        "the item of lock {key:?} in table `{table}` is damaged: {what}; delete the item while nobody holds the lock"
    )]
    Damaged {
        /// Name of the table.
        table: String,
        /// Key of the lock.
        key: String,
        /// What is wrong with the item.
        what: String,
    },
    /// A later version of tasklock has written the item of a lock, in a new format.
    #[error(
        "the item of lock {key:?} in table `{table}` has format {found}, but this version of tasklock reads only {known}: \
         update tasklock"
    )]
    NewerFormat {
        /// Name of the table.
        table: String,
        /// Key of the lock.
        key: String,
        /// Format of the item.
        found: u64,
        /// Latest format that this version supports.
        known: u64,
    },
    /// The caller had stopped waiting before this attempt reached the table.
    #[error("this acquisition was withdrawn before it reached the table")]
    Withdrawn,
    /// The backend does not support the request.
    #[error("the dynamodb backend does not support {what}")]
    Unsupported {
        /// What was requested.
        what: String,
    },
}

impl DynamoError {
    /// Classifies an error of the SDK.
    pub(crate) fn from_sdk<E>(
        action: &'static str,
        table: &str,
        endpoint: Option<&str>,
        error: &SdkError<E, HttpResponse>,
    ) -> Self
    where
        E: Error + ProvideErrorMetadata + 'static,
    {
        if let Some(cause) = error_and_causes(error).find_map(|cause| cause.downcast_ref::<CredentialsError>()) {
            return Self::from_credentials(action, cause);
        }
        let at = endpoint.map(|endpoint| format!(" (endpoint {endpoint})")).unwrap_or_default();
        match error {
            SdkError::ServiceError(service) => {
                let code = service.err().code();
                let reasons = error_and_causes(error).flat_map(throttling_reasons).filter_map(ThrottlingReason::reason);
                let message: Vec<_> = reasons.chain([service.err().message().unwrap_or("no message")]).collect();
                Self::from_reply(action, table, service.raw().status().as_u16(), code, &message.join(": "))
            }
            SdkError::ConstructionFailure(_) => Self::NotSent { action, message: with_causes(error), passing: false },
            SdkError::DispatchFailure(failure) if failure.is_user() => {
                Self::NotSent { action, message: with_causes(error), passing: false }
            }
            SdkError::DispatchFailure(_) if tls_failure(error).is_some() => {
                let why = tls_failure(error).map(|why| why.to_string()).unwrap_or_default();
                let message =
                    format!("TLS failed: {why}; check `endpoint`, and for a private CA, set AWS_CA_BUNDLE{at}");
                Self::NotSent { action, message, passing: false }
            }
            SdkError::DispatchFailure(_) if is_connection_refused(error) => {
                Self::NotSent { action, message: with_causes(error) + &at, passing: true }
            }
            _ => Self::Unanswered { action, message: with_causes(error) + &at },
        }
    }

    /// Classifies a failure to load credentials. It is retryable unless their source is missing or invalid.
    fn from_credentials(action: &'static str, error: &CredentialsError) -> Self {
        match error {
            CredentialsError::CredentialsNotLoaded(_) | CredentialsError::InvalidConfiguration(_) => {
                Self::Credentials { message: with_causes(error.source().unwrap_or(error)) }
            }
            _ => Self::NotSent { action, message: with_causes(error), passing: true },
        }
    }

    /// Strips the reason from the `code` of a `Denied` or `Throttled` error.
    ///
    /// This crate appends AWS's reason to `code`, because the public variant cannot gain a field. Programs may compare
    /// `code`, so every error passes through this method before a program can match on it.
    pub(crate) fn with_bare_code(mut self) -> Self {
        if let Self::Denied { code, .. } | Self::Throttled { code, .. } = &mut self {
            code.truncate(code.find(':').unwrap_or(code.len()));
        }
        self
    }

    /// Adds a hint about the check's key to a `Denied` error. AWS does not name that key, and a policy may allow only
    /// the keys of locks. The hint names a pattern, because AWS rejects the key's first character in a policy.
    pub(crate) fn with_check_key_hint(mut self) -> Self {
        if let Self::Denied { code, .. } = &mut self {
            code.push_str(
                r#"; a policy with dynamodb:LeadingKeys must also allow "?check" under ForAllValues:StringLike"#,
            );
        }
        self
    }

    pub(crate) fn is_clock_error(&self) -> bool {
        matches!(self, Self::Clock { .. })
    }

    pub(crate) fn unanswered_write(limit: Duration) -> Self {
        Self::Unanswered { action: "UpdateItem", message: format!("no answer within {:?}", rounded(limit)) }
    }

    /// Classifies an error by the code in the reply.
    fn from_reply(action: &'static str, table: &str, status: u16, code: Option<&str>, message: &str) -> Self {
        let name = code.unwrap_or("no code").to_owned();
        let table = table.to_owned();
        match name.as_str() {
            "ResourceNotFoundException" => Self::NoTable { table },
            "AccessDeniedException" => {
                Self::Denied { action: permission_for(action), table, code: format!("{name}: {message}") }
            }
            "RequestExpired" | "RequestTimeTooSkewed" => Self::Clock { message: message.to_owned() },
            // DynamoDB has one code for a wrong secret key and for a wrong clock.
            "InvalidSignatureException" if is_about_time(message) => Self::Clock { message: message.to_owned() },
            "UnrecognizedClientException"
            | "InvalidSignatureException"
            | "IncompleteSignatureException"
            | "MissingAuthenticationTokenException"
            | "ExpiredTokenException"
            | "InvalidClientTokenId" => Self::Credentials { message: format!("{name}: {}", without_request(message)) },
            "ValidationException" if is_about_key(message) => Self::KeySchema { table },
            "TransactionConflictException" | "ReplicatedWriteConflictException" | "TransactionInProgressException" => {
                Self::Conflict { action }
            }
            "ProvisionedThroughputExceededException"
            | "RequestLimitExceeded"
            | "ThrottlingException"
            | "Throttling"
            | "ThrottlingError"
            | "LimitExceededException" => Self::Throttled { action, code: format!("{name}: {message}") },
            // The server may have carried out the request before it failed.
            _ if status >= 500 => Self::Unanswered { action, message: format!("HTTP {status}, {name}: {message}") },
            // The reply came from another server, for example a proxy.
            "no code" => Self::Unanswered { action, message: format!("HTTP {status} without an error code") },
            _ => Self::Refused { action, code: name, message: message.to_owned() },
        }
    }

    /// Returns whether a retry may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Throttled { .. } | Self::Conflict { .. } | Self::Unanswered { .. } => true,
            Self::NotSent { passing, .. } => *passing,
            // `from_reply` begins the message with the code. The retry gets new credentials.
            Self::Credentials { message } => message.starts_with("ExpiredTokenException: "),
            _ => false,
        }
    }
}

impl From<DynamoError> for BackendError {
    fn from(error: DynamoError) -> Self {
        let message = error.to_string();
        let converted = match &error {
            DynamoError::Unanswered { .. } => BackendError::unknown(message),
            other if other.is_retryable() => BackendError::transient(message),
            _ => BackendError::fatal(message),
        };
        converted.throttled_if(matches!(error, DynamoError::Throttled { .. })).with_source(error.with_bare_code())
    }
}

impl From<DynamoError> for LockError {
    fn from(error: DynamoError) -> Self {
        LockError::Backend(error.into())
    }
}

pub(crate) fn invalid_option(option: &'static str, value: &str, limit: &str) -> LockError {
    InvalidOption::new(option, value, limit).into()
}

/// Returns the text of an error and of its causes. The SDK's own text is only, for example,
/// `dispatch failure`.
pub(crate) fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut parts: Vec<String> = error_and_causes(error).map(ToString::to_string).collect();
    parts.dedup();
    parts.join(": ")
}

fn error_and_causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Returns the limits that DynamoDB names if it throttles, such as that of one partition.
fn throttling_reasons<'a>(error: &'a (dyn Error + 'static)) -> &'a [ThrottlingReason] {
    let of_capacity = error.downcast_ref().map(ProvisionedThroughputExceededException::throttling_reasons);
    let of_account = error.downcast_ref().map(RequestLimitExceeded::throttling_reasons);
    let of_rate = error.downcast_ref().map(ThrottlingException::throttling_reasons);
    of_capacity.or(of_account).or(of_rate).unwrap_or_default()
}

/// Returns whether no server accepted the connection. Then the request was not sent.
fn is_connection_refused(error: &(dyn Error + 'static)) -> bool {
    let is_refusal = |e: &io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
    error_and_causes(error).any(|e| e.downcast_ref::<io::Error>().is_some_and(is_refusal))
}

/// Returns the permission that an operation needs. A transaction needs the permission of its writes.
fn permission_for(action: &'static str) -> &'static str {
    if action == "TransactWriteItems" { "UpdateItem" } else { action }
}

/// Removes the request from the message about a wrong signature, because the request contains the session token.
fn without_request(message: &str) -> &str {
    message.split("The Canonical String").next().unwrap_or_default().trim_end()
}

fn is_about_time(message: &str) -> bool {
    ["expired", "not yet current", "skew", "too old"].iter().any(|word| message.contains(word))
}

fn is_about_key(message: &str) -> bool {
    ["key element does not match", "Missing the key", "number of conditions on the keys"]
        .iter()
        .any(|words| message.contains(words))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use tasklock_core::backend::Applied;

    fn backend_error(status: u16, code: &str, message: &str) -> BackendError {
        DynamoError::from_reply("UpdateItem", "locks", status, Some(code), message).into()
    }

    #[test]
    fn errors_say_whether_a_write_may_have_taken_effect() {
        let throttled = backend_error(400, "ThrottlingException", "slow down");
        assert!(throttled.is_retryable() && throttled.applied() == Applied::No, "{throttled}");
        let conflict = backend_error(400, "TransactionConflictException", "");
        assert!(conflict.is_retryable() && conflict.applied() == Applied::No, "{conflict}");
        for (status, code) in [(500, "InternalServerError"), (503, "ServiceUnavailable"), (502, "no code")] {
            let failed = backend_error(status, code, "");
            assert!(failed.is_retryable() && failed.applied() == Applied::Unknown, "{failed}");
        }
        let denied = backend_error(400, "AccessDeniedException", "");
        assert!(!denied.is_retryable() && denied.to_string().contains("dynamodb:UpdateItem"), "{denied}");
    }

    /// This is the message of AWS.
    #[test]
    fn the_error_of_a_wrong_signature_shows_no_session_token() {
        let message = "The request signature we calculated does not match the signature you provided. Check your AWS \
                       Secret Access Key and signing method. Consult the service documentation for details.\n\nThe \
                       Canonical String for this request should have been\n'POST\n/\n\nhost:dynamodb.example\n\
                       x-amz-security-token:hunter2\n'";
        let error = backend_error(400, "InvalidSignatureException", message);
        let shown = format!("{error} {error:?}");
        assert!(shown.contains("does not match") && !shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn a_transaction_needs_the_rights_of_its_parts() {
        let denied = DynamoError::from_reply("TransactWriteItems", "locks", 400, Some("AccessDeniedException"), "");
        assert!(denied.to_string().contains("allow dynamodb:UpdateItem"), "{denied}");
    }

    #[test]
    fn errors_say_what_to_do() {
        let gone = backend_error(400, "ResourceNotFoundException", "Requested resource not found");
        assert!(gone.to_string().contains("create_table") && !gone.is_retryable(), "{gone}");
        let key = backend_error(400, "ValidationException", "The provided key element does not match the schema");
        assert!(key.to_string().contains("`pk`"), "{key}");
        let clock =
            backend_error(400, "InvalidSignatureException", "Signature expired: 20240101T000000Z is now earlier than");
        assert!(clock.to_string().contains("clock") && !clock.is_retryable(), "{clock}");
        let typed = std::error::Error::source(&clock).and_then(|e| e.downcast_ref::<DynamoError>());
        assert_matches!(typed, Some(DynamoError::Clock { .. }));
    }
}
