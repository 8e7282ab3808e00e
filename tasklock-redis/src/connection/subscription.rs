//! Opens the connection for notifications, or finds out why the server will not notify this client.

use std::fmt;

use redis::{ErrorKind, RedisError, Value};
use tasklock_core::backend::{Advice, BackendError, StepResult};

use crate::{
    connection::{
        endpoint::{Endpoint, OnPush},
        wire::{Auth, Wire},
    },
    error,
};

/// Why a client gets no notifications.
#[derive(Clone, Debug)]
pub(crate) struct Deafness {
    cause: String,
    repair: String,
}

impl Deafness {
    fn without_resp3() -> Self {
        let repair = "turn on the protocol RESP3, or connect without a proxy".to_owned();
        Deafness { cause: "the server refuses `HELLO 3`".to_owned(), repair }
    }

    /// Classifies the error of a command that subscribes or publishes. Returns `None` if a retry may succeed.
    pub(crate) fn of(command: &str, error: &BackendError) -> Option<Self> {
        let is_final = !error.is_retryable() && error::redirect(error).is_none();
        let repair = match error::source(error)?.code().filter(|_| is_final)? {
            "NOPERM" => format!("add the ACL rules `&tasklock:1:inbox:* +{}` to the user", command.to_lowercase()),
            _ if command == "SSUBSCRIBE" => "use Redis 7.0, Valkey 7.2 or later for a cluster".to_owned(),
            _ => "connect without a proxy, or allow that command".to_owned(),
        };
        Some(Deafness { cause: format!("the server refuses `{command}`"), repair })
    }

    pub(crate) fn advice(&self) -> Advice {
        let change =
            format!("{}: otherwise, waiters get a free lock late, and notified waiters may overtake them", self.repair);
        Advice::new(format!("waiters poll, because {}", self.cause), change)
    }
}

impl fmt::Display for Deafness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Advice { found, change, .. } = self.advice();
        write!(f, "{found}; {change}")
    }
}

/// Opens a connection with the protocol RESP3. The server has just accepted `auth` on the connection for commands.
pub(crate) async fn open(
    endpoint: &Endpoint,
    auth: Option<&Auth>,
    on_push: OnPush,
) -> StepResult<Result<Wire, Deafness>> {
    let is_closed = |error: &BackendError| error::source(error).is_some_and(RedisError::is_connection_dropped);
    let connected = match endpoint.connect(auth, Some(on_push.clone())).await {
        // Some proxies close the connection on every unknown command. Retry once, because a single disconnect may be a
        // coincidence.
        Err(error) if is_closed(&error) => endpoint.connect(auth, Some(on_push)).await,
        connected => connected,
    };
    // `WRONGPASS` does not count as a rejection of RESP3: it means that the password has just changed.
    let is_refusal = |error: &RedisError| {
        error.kind() == ErrorKind::RESP3NotSupported || error.code().is_some_and(|code| code != "WRONGPASS")
    };
    match connected {
        Ok(wire) => Ok(Ok(wire)),
        Err(error) if is_closed(&error) || (!error.is_retryable() && error::source(&error).is_some_and(is_refusal)) => {
            Ok(Err(Deafness::without_resp3()))
        }
        Err(error) => Err(error),
    }
}

/// The server's answer to a subscription.
pub(crate) enum Subscription {
    Active,
    /// The server has reached `maxmemory`, so a later attempt may succeed.
    Postponed,
    Refused(Deafness),
}

/// Subscribes to these channels.
pub(crate) async fn subscribe(wire: &Wire, channels: &[String]) -> StepResult<Subscription> {
    for channel in channels {
        match wire.query(redis::cmd("SUBSCRIBE").arg(channel)).await.map_err(error::failed) {
            Ok(Value::Push { .. }) => {}
            // A proxy has confirmed RESP3, but does not use it.
            Ok(_) => return Ok(Subscription::Refused(Deafness::without_resp3())),
            Err(error) if error::lacks_memory(&error) => return Ok(Subscription::Postponed),
            Err(error) if error.is_retryable() => return Err(error.to_transient()),
            Err(error) => return Deafness::of("SUBSCRIBE", &error).map(Subscription::Refused).ok_or(error),
        }
    }
    Ok(Subscription::Active)
}
