//! Explains a failed connection: the address belongs to another program, or Redis rejects the client.

use std::time::Duration;

use redis::RedisError;
use tasklock_connect::Shown;
use tasklock_core::backend::BackendError;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::error;

/// Time limit for the diagnostic `PING`.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// Maximum number of characters of a reply to quote in an error message.
const SHOWN: usize = 80;

/// Returns the reason for a failed connection. If the answer was not from Redis, sends one more `PING` to show the
/// answer.
pub(crate) async fn explain(address: &Shown, host: &str, port: u16, error: RedisError) -> BackendError {
    if !error::may_not_be_redis(&error) {
        return error::unreachable(address, error);
    }
    let asked = tokio::time::timeout(PATIENCE, answer_of(host, port)).await;
    let Ok(Ok(answer)) = asked else { return error::unreachable(address, error) };
    match answer.as_slice() {
        [] => BackendError::transient(format!(
            "redis at {address} closed the connection without an answer to `PING`: check the host and port, and whether another \
             program or a server with TLS (`rediss://`) listens there"
        )),
        // A TLS alert.
        [0x15, 0x03, ..] => BackendError::fatal(format!(
            "redis at {address} expects TLS: write `rediss://`, or check the host and port"
        )),
        // A working server answers in this way, with or without a password.
        [b'+', ..] | [b'-', b'N', b'O', ..] => return error::unreachable(address, error),
        [b'-', ..] => BackendError::transient(format!(
            "redis at {address} refuses the connection: {}",
            first_line(&answer[1..])
        )),
        answer => BackendError::fatal(format!(
            "redis at {address}: this is not a Redis server; it answered `PING` with `{}`: check the host and port",
            first_line(answer)
        )),
    }
    .with_source(error)
}

/// Explains a failed TLS handshake. A server without TLS may just wait for the end of a line, so a plaintext `PING` is
/// sent to detect it.
#[cfg(feature = "tls")]
pub(crate) async fn explain_handshake(address: &Shown, host: &str, port: u16, error: std::io::Error) -> BackendError {
    if let Some(failure) = error::of_tls(address, &error) {
        return failure;
    }
    match tokio::time::timeout(PATIENCE, answer_of(host, port)).await {
        // Only these replies prove that TLS is off: a TLS server also reports too many clients in plain text.
        Ok(Ok(answer)) if answer.starts_with(b"+PONG") || answer.starts_with(b"-NOAUTH") => BackendError::fatal(
            format!("redis at {address} does not use TLS on this port: check the port, or write `redis://`"),
        ),
        _ => BackendError::transient(format!(
            "redis at {address} cannot be reached: {}, during the TLS handshake: check whether the server uses TLS on this port",
            address.quote(error)
        )),
    }
}

async fn answer_of(host: &str, port: u16) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((host, port)).await?;
    // Some servers wait for an empty line after the request. A server that rejects the connection may have closed it by
    // now, so this may fail.
    let _ = stream.write_all(b"PING\r\n\r\n").await;
    let mut answer = vec![0; 256];
    let len = stream.read(&mut answer).await.unwrap_or(0);
    answer.truncate(len);
    Ok(answer)
}

fn first_line(answer: &[u8]) -> String {
    let text = String::from_utf8_lossy(answer);
    text.lines().next().unwrap_or_default().chars().filter(|c| !c.is_control()).take(SHOWN).collect()
}
