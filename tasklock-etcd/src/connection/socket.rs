//! Opens a connection to a member, and reads pages of plain HTTP.

use std::{io, net::SocketAddr, sync::Arc, time::SystemTime};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, lookup_host},
};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};
use tokio_util::either::Either;

use crate::{config::EtcdConfig, error::Failure};

/// The longest page, in bytes. The metrics of etcd have about 200 kB.
const MAX_RESPONSE_SIZE: u64 = 4 << 20;

pub(super) type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// One address of one host.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    /// The position of the host in the address.
    pub(crate) index: usize,
    pub(crate) address: SocketAddr,
}

/// Returns all addresses of a host. One name may stand for several members.
pub(crate) async fn resolve(config: &EtcdConfig, index: usize) -> Result<Vec<Endpoint>, Failure> {
    let member = &config.members[index];
    let found = lookup_host((member.name.as_str(), member.port)).await;
    let found = found.map_err(|error| Failure::of_connecting(&member.shown, &error))?;
    Ok(found.map(|address| Endpoint { index, address }).collect())
}

/// Opens a TCP connection, with TLS if it is configured. `protocol` is the name to negotiate with ALPN.
pub(super) async fn open(config: &EtcdConfig, endpoint: Endpoint, protocol: &str) -> io::Result<Socket> {
    let member = &config.members[endpoint.index];
    let socket = TcpStream::connect(endpoint.address).await?;
    socket.set_nodelay(true)?;
    let Some(tls) = &config.tls else { return Ok(Either::Left(socket)) };
    let mut settings = tls.client_config().map_err(io::Error::other)?;
    settings.alpn_protocols = vec![protocol.into()];
    let name = ServerName::try_from(member.name.clone()).map_err(io::Error::other)?;
    Ok(Either::Right(TlsConnector::from(Arc::new(settings)).connect(name, socket).await?))
}

pub(crate) struct WebPage {
    pub(crate) date: Option<SystemTime>,
    pub(crate) text: String,
}

/// Fetches a page over HTTP/1.0. Returns `None` unless the page comes from the member itself.
///
/// HTTP/2 is not an option, because without TLS, etcd treats all HTTP/2 traffic as gRPC. With HTTP/1.0, the body is not
/// chunked, and ends when the connection closes.
pub(crate) async fn get(config: &EtcdConfig, mut endpoint: Endpoint, path: &str) -> Option<WebPage> {
    endpoint.address.set_port(config.http_port.unwrap_or(endpoint.address.port()));
    let member = &config.members[endpoint.index];
    let mut socket = open(config, endpoint, "http/1.1").await.ok()?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\nCache-Control: no-cache\r\n\r\n", member.authority);
    socket.write_all(request.as_bytes()).await.ok()?;
    socket.flush().await.ok()?;
    let mut reply = Vec::new();
    // Some proxies close the connection without the last message of TLS.
    let _ = socket.take(MAX_RESPONSE_SIZE).read_to_end(&mut reply).await;
    parse(&reply)
}

fn parse(reply: &[u8]) -> Option<WebPage> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) = head.parse(reply).ok()? else { return None };
    let header = |name: &str| head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    // `Age` marks the reply of a cache. Its old `Date` would make leases expire early.
    if head.code != Some(200) || header("age").is_some() {
        return None;
    }
    let date = header("date").and_then(|date| httpdate::parse_http_date(&String::from_utf8_lossy(date.value)).ok());
    Some(WebPage { date, text: String::from_utf8_lossy(&reply[length..]).into_owned() })
}

/// Reads the bytes as the reply to a request over HTTP/1.
#[cfg(any(test, fuzzing))]
pub fn fuzz(reply: &[u8]) {
    parse(reply);
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn only_a_fresh_page_has_a_date() {
        let date = |head: &str| parse(head.as_bytes()).and_then(|page| page.date);
        let line = "date: Thu, 01 Jan 1970 00:01:00 GMT\r\n";
        assert_eq!(date(&format!("HTTP/1.0 200 OK\r\n{line}\r\n")), Some(UNIX_EPOCH + Duration::from_secs(60)));
        assert_eq!(date(&format!("HTTP/1.0 200 OK\r\n{line}Age: 9\r\n\r\n")), None);
        assert_eq!(date(&format!("HTTP/1.0 502 Bad Gateway\r\n{line}\r\n")), None);
        for other in ["", "\0\0\0\x04\0", "HTTP/1.0 200 OK\r\n\r\n", "HTTP/1.0 200 OK\r\nDate: today\r\n\r\n"] {
            assert_eq!(date(other), None);
        }
    }
}
