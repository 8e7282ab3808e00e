//! [`Failure`]: why a request to one member has failed, and whether it may have taken effect.

use std::{fmt::Display, io};

use tasklock_connect::{Shown, TlsFailure, tls_failure};
use tasklock_core::backend::BackendError;

/// The codes of gRPC for a request that no member will accept: `INVALID_ARGUMENT`, `RESOURCE_EXHAUSTED` and
/// `UNIMPLEMENTED`.
const PERMANENT_CODES: [&str; 3] = ["3", "8", "12"];

pub(crate) const COMPACT_HINT: &str =
    "run `etcdctl compact REVISION`, `etcdctl defrag --cluster` and `etcdctl alarm disarm`";
pub(crate) const REPLACE_MEMBER_HINT: &str = "replace the member that `etcdctl alarm list` names";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// No effect. A new connection may succeed.
    Refused,
    /// No effect. The connection had ended before the request.
    Closed,
    /// No effect. The token is missing or has expired.
    LoggedOut,
    /// No effect. The cluster is overloaded, so a new connection would only add load.
    Busy,
    /// No effect. The user lacks a right.
    Denied,
    /// No effect. The server does not check users.
    AuthDisabled,
    /// No effect. The requested revision is gone.
    Compacted,
    /// No effect, and a retry does not help.
    Invalid,
    /// Unknown outcome. The connection has ended after the request.
    ConnectionLost,
    /// Unknown outcome. The member has failed, and a new connection may succeed.
    Broken,
    /// Unknown outcome, and no reason to repeat the request at once.
    InDoubt,
}

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    /// The message. If the address is hidden, the message contains no part of it.
    text: String,
}

impl Failure {
    pub(crate) fn new(kind: Kind, member: &Shown, text: impl Display) -> Self {
        Failure { kind, text: format!("etcd at {member}: {text}") }
    }

    /// Reads a status of gRPC. etcd uses one code for errors with different outcomes, so its own client compares texts,
    /// too.
    pub(crate) fn of_status(member: &Shown, code: &str, message: &str) -> Self {
        let (kind, text) = match message.rsplit("etcdserver: ").next().unwrap_or(message) {
            "no leader" => (
                Kind::Refused,
                "the member has no leader: check that a majority of the members are running and can reach each other",
            ),
            "not capable" | "rpc not supported for learner" => (Kind::Refused, "the member does not serve clients yet"),
            "invalid auth token" | "revision of auth store is old" => (Kind::LoggedOut, "the login has expired"),
            "user name is empty" => {
                (Kind::LoggedOut, "the server requires a login: write `user:password@` before the hosts")
            }
            text if text.contains("authentication failed") => {
                (Kind::Invalid, "the server rejected the user or password: check both")
            }
            "authentication is not enabled" => (Kind::AuthDisabled, "authentication is not enabled"),
            "permission denied" => (Kind::Denied, "permission denied"),
            "too many requests" => (Kind::Busy, "the cluster has too many requests"),
            "mvcc: required revision has been compacted" => (Kind::Compacted, "the revision has been compacted"),
            "request is too large" => {
                (Kind::Invalid, "the record is too large: raise `--max-request-bytes` of the server")
            }
            // etcd applies a write that exceeds the quota, and then reports this error.
            "mvcc: database space exceeded" => {
                return Self::new(Kind::InDoubt, member, format!("the database is full: {COMPACT_HINT}"));
            }
            "corrupt cluster" => {
                return Self::new(Kind::InDoubt, member, format!("the data is corrupt: {REPLACE_MEMBER_HINT}"));
            }
            _ => {
                let kind = if PERMANENT_CODES.contains(&code) { Kind::Invalid } else { Kind::Broken };
                return Self::new(kind, member, member.quote(format_args!("{message} (gRPC status {code})")));
            }
        };
        Self::new(kind, member, text)
    }

    /// Converts an error before the first request of a connection.
    pub(crate) fn of_connecting(member: &Shown, error: &io::Error) -> Self {
        match tls_failure(error) {
            Some(cause) => Self::of_tls(member, &cause),
            // A port without TLS closes the connection, but so does a proxy during an outage.
            None if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => Self::new(
                Kind::Refused,
                member,
                "the server has closed the connection: if its port has no TLS, write `etcd://`",
            ),
            None => Self::new(Kind::Refused, member, format!("cannot connect: {}", member.quote(error))),
        }
    }

    /// Returns the failure for a member of another cluster. A member that has lost its data may have started its own
    /// cluster, which would grant every lock a second time.
    pub(crate) fn wrong_cluster(member: &Shown, found: u64, own: u64) -> Self {
        let text = format!(
            "the member belongs to the cluster {found:x}, and this client uses the cluster {own:x}: add the member to that \
             cluster again; if the whole cluster is new, correct `cluster_id=` or restart this process"
        );
        Self::new(Kind::Refused, member, text)
    }

    fn of_tls(member: &Shown, cause: &TlsFailure) -> Self {
        let repair = cause.advice("etcd");
        Self::new(Kind::Invalid, member, format!("TLS failed: {}: {repair}", member.quote(cause)))
    }

    /// Converts an error of HTTP/2 after a request was sent.
    pub(crate) fn of_stream(member: &Shown, error: &h2::Error) -> Self {
        Self::new(
            Kind::ConnectionLost,
            member,
            format!("the connection has ended without a reply ({})", member.quote(error)),
        )
    }

    /// Appends a hint on how to fix the failure.
    pub(crate) fn advise(self, repair: impl Display) -> Self {
        Failure { text: format!("{}: {repair}", self.text), ..self }
    }

    /// Joins the failures of all members. The result is fatal if one of them shows a mistake in the address.
    pub(crate) fn of_all<'a>(failures: impl Iterator<Item = &'a Failure> + Clone) -> Self {
        let mut texts: Vec<_> = failures.clone().map(|failure| failure.text.as_str()).collect();
        texts.sort_unstable();
        texts.dedup();
        let is_fatal = failures.into_iter().any(|failure| failure.kind == Kind::Invalid);
        Failure { kind: if is_fatal { Kind::Invalid } else { Kind::Refused }, text: texts.join("; ") }
    }

    /// Returns whether the client needs a new connection.
    pub(crate) fn ends_connection(&self) -> bool {
        matches!(self.kind, Kind::Refused | Kind::Closed | Kind::LoggedOut | Kind::ConnectionLost | Kind::Broken)
    }

    pub(crate) fn may_have_effect(&self) -> bool {
        matches!(self.kind, Kind::ConnectionLost | Kind::Broken | Kind::InDoubt)
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn into_kind(self, kind: Kind) -> Self {
        Failure { kind, ..self }
    }
}

impl From<Failure> for BackendError {
    fn from(failure: Failure) -> Self {
        match failure.kind {
            Kind::Refused | Kind::Closed | Kind::LoggedOut | Kind::Busy | Kind::Compacted => {
                BackendError::transient(failure.text).throttled_if(failure.kind == Kind::Busy)
            }
            Kind::Denied | Kind::AuthDisabled | Kind::Invalid => BackendError::fatal(failure.text),
            Kind::ConnectionLost | Kind::Broken | Kind::InDoubt => BackendError::unknown(failure.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use tasklock_core::backend::Applied;

    use super::*;

    #[test]
    fn only_a_known_refusal_counts_as_without_effect() {
        for (code, message, applied, is_retryable) in [
            ("14", "etcdserver: no leader", Applied::No, true),
            ("2", "etcdserver: too many requests", Applied::No, true),
            ("", "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token", Applied::No, true),
            ("7", "etcdserver: permission denied", Applied::No, false),
            ("8", "grpc: received message larger than max (9 vs. 8)", Applied::No, false),
            ("8", "etcdserver: mvcc: database space exceeded", Applied::Unknown, true),
            ("14", "etcdserver: request timed out, possibly due to previous leader failure", Applied::Unknown, true),
            ("14", "etcdserver: server stopped", Applied::Unknown, true),
            ("2", "a text of a later version", Applied::Unknown, true),
        ] {
            let error = BackendError::from(Failure::of_status(&Shown::harmless("a:2379"), code, message));
            assert_eq!((error.applied(), error.is_retryable()), (applied, is_retryable), "{message}");
        }
    }
}
