//! Converts errors of the broker for core: whether a retry may succeed, and whether the request may have taken effect.

use std::{
    io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, InvalidData, InvalidInput, UnexpectedEof},
    time::Duration,
};

use lapin::{
    ErrorKind,
    protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError},
};
use tasklock_connect::{Shown, tls_failure};
use tasklock_core::{__private::rounded, backend::BackendError};

/// How to give a user the permissions that locks need.
pub(crate) const PERMISSIONS_HINT: &str = r"add these patterns to the user's permissions, in the management UI or with `rabbitmqctl set_permissions -p VHOST USER '^tasklock\.1' '^tasklock\.1|^amq\.default$' '^tasklock\.1'`";

/// What to do if the broker refuses a channel or a connection because of a limit.
const LIMITS_HINT: &str =
    "raise `max-channels` or `max-connections` of the user, or the limit of the virtual host or node";

/// What to do if the broker refuses the queue of a new key because of a limit.
const QUEUES_HINT: &str = "the broker is at its limit of queues, and each key needs one: raise `max-queues` of the virtual host, or `cluster_queue_limit`";

/// An acquisition failed because all channels of the connection are in use.
///
/// Each lock that is held or waited for needs a channel. Raise [`channels`](crate::RabbitConfig::channels()) and the
/// broker's `channel_max`, or use a second locker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "all {limit} channels of the connection are in use, one for each lock that is held or waited for: \
     raise `channels` and the broker's channel_max, or use a second locker"
)]
///
/// Needs the feature `rabbitmq`.
#[non_exhaustive]
pub struct ChannelsInUse {
    /// Number of channels.
    pub limit: usize,
}

impl ChannelsInUse {
    pub(crate) fn error(limit: usize) -> BackendError {
        let source = ChannelsInUse { limit };
        // A retry succeeds after the release of another lock.
        BackendError::transient(format!("rabbitmq: {source}")).with_source(source)
    }
}

/// Converts the error of a request on a connection.
pub(crate) fn request_failed(action: &str, error: lapin::Error) -> BackendError {
    let text = format!("rabbitmq: {action}: {error}");
    let backend = match error.kind() {
        _ if is_over_a_limit(&error) => BackendError::transient(format!("{text} ({LIMITS_HINT})")),
        // Each refusal closes a channel, so the retries of many new keys would starve the keys that have a queue.
        _ if has_too_many_queues(&error) => BackendError::fatal(format!("{text} ({QUEUES_HINT})")),
        ErrorKind::ProtocolError(reply) => match reply.kind() {
            AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED) if !is_consumer_timeout(&error) => {
                BackendError::fatal(format!(
                    "{text} (another program has created or changed the queue of this lock: \
                 delete it while no client uses the lock)"
                ))
            }
            AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) => {
                BackendError::fatal(format!("{text} ({PERMISSIONS_HINT})"))
            }
            AMQPErrorKind::Soft(AMQPSoftError::RESOURCELOCKED)
            | AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED | AMQPHardError::NOTIMPLEMENTED) => {
                BackendError::fatal(text)
            }
            // For example, a node stops, the queue elects a leader, or an operator closes the connection.
            _ => BackendError::transient(text),
        },
        ErrorKind::SerialisationError(_) | ErrorKind::InvalidProtocolVersion(_) => BackendError::fatal(text),
        _ => BackendError::unknown(text),
    };
    backend.with_source(error)
}

/// Converts the error of a connection attempt. No request was sent.
pub(crate) fn unreachable(address: &Shown, has_tls: bool, error: lapin::Error) -> BackendError {
    let message = address.quote(&error);
    let backend = match error.kind() {
        _ if is_over_a_limit(&error) => {
            BackendError::transient(format!("rabbitmq at {address} is at a limit: {message} ({LIMITS_HINT})"))
        }
        ErrorKind::ProtocolError(reply) => match reply.kind() {
            AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) => {
                BackendError::fatal(format!("rabbitmq at {address} rejected this user or password: {message}"))
            }
            AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED) => {
                BackendError::fatal(format!("rabbitmq at {address} has no such virtual host for this user: {message}"))
            }
            _ => BackendError::transient(format!("rabbitmq at {address} refuses the connection: {message}")),
        },
        ErrorKind::IOError(io) => match tls_failure(&**io) {
            Some(cause) => BackendError::fatal(format!(
                "rabbitmq at {address}: TLS failed: {}; check the port, `cacertfile`, `certfile` and `server_name_indication`",
                address.quote(cause)
            )),
            None if matches!(io.kind(), InvalidData | InvalidInput) => {
                BackendError::fatal(format!("rabbitmq at {address}: {message}"))
            }
            None if is_hang_up(&error) => BackendError::transient(format!(
                "rabbitmq at {address} cannot be reached: {message} ({})",
                scheme_hint(has_tls)
            )),
            None => BackendError::transient(format!("rabbitmq at {address} cannot be reached: {message}")),
        },
        ErrorKind::InvalidProtocolVersion(_) | ErrorKind::ParsingError(_) => BackendError::fatal(format!(
            "rabbitmq at {address} does not speak AMQP 0-9-1: {message} ({})",
            scheme_hint(has_tls)
        )),
        _ => BackendError::transient(format!("rabbitmq at {address} cannot be reached: {message}")),
    };
    if address.is_hidden() { backend } else { backend.with_source(error) }
}

/// Returns the error for a connection attempt that has timed out.
pub(crate) fn connect_timed_out(address: &Shown, has_tls: bool, timeout: Duration) -> BackendError {
    let why = address.quote(format_args!("no answer within {:?} ({})", rounded(timeout), scheme_hint(has_tls)));
    BackendError::transient(format!("rabbitmq at {address} cannot be reached: {why}"))
}

fn scheme_hint(has_tls: bool) -> &'static str {
    if has_tls { "if the port has no TLS, write `amqp://`" } else { "if the port needs TLS, write `amqps://`" }
}

/// The broker has not answered a request in time.
pub(crate) fn no_reply(action: &str, timeout: Duration) -> BackendError {
    BackendError::unknown(format!("rabbitmq: {action}: no answer within {:?}", rounded(timeout)))
}

/// Returns whether the broker closed a channel because it held a message for longer than `consumer_timeout`.
pub(crate) fn is_consumer_timeout(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::ProtocolError(reply)
        if *reply.kind() == AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED)
            && reply.get_message().as_str().contains("delivery acknowledgement"))
}

/// Returns whether the broker has ended the connection because of a limit on channels or connections. Other clients may
/// free some. A missing virtual host has the same code, so only the message distinguishes the two.
fn is_over_a_limit(error: &lapin::Error) -> bool {
    let ErrorKind::ProtocolError(reply) = error.kind() else { return false };
    let names_a_limit = |words| reply.get_message().as_str().contains(words);
    *reply.kind() == AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED)
        && ["has reached the maximum allowed", "connection limit ("].into_iter().any(names_a_limit)
}

/// Returns whether the broker has refused a new queue because of a limit. A queue with other arguments has the same code,
/// and a long key cuts off the words about the limit, so the start of the message decides.
fn has_too_many_queues(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::ProtocolError(reply)
        if reply.get_message().as_str().starts_with("PRECONDITION_FAILED - cannot declare queue '"))
}

/// Returns whether the server has ended the connection without a reason.
pub(crate) fn is_hang_up(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::IOError(io) if matches!(io.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof))
}

/// Returns whether the queue does not exist. The broker has then also closed the channel.
pub(crate) fn is_not_found(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::ProtocolError(reply)
        if *reply.kind() == AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND) && reply.get_message().as_str().contains("no queue"))
}

#[cfg(test)]
mod tests {
    use lapin::protocol::AMQPError;

    use super::*;

    #[test]
    fn a_consumer_timeout_is_no_wrong_queue() {
        let failed = |message: &str| {
            let reply = AMQPError::new(AMQPSoftError::PRECONDITIONFAILED.into(), message.into());
            request_failed("releasing a lock", ErrorKind::ProtocolError(reply).into())
        };
        let timeout = failed("PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out");
        assert!(timeout.is_retryable() && !timeout.to_string().contains("delete"), "{timeout}");
        let wrong_queue = failed("PRECONDITION_FAILED - inequivalent arg 'x-queue-type' for queue 'a'");
        assert!(!wrong_queue.is_retryable() && wrong_queue.to_string().contains("delete"), "{wrong_queue}");
    }
}
