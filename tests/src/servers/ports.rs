//! Ports of `127.0.0.1`.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    mem,
    net::{TcpListener, TcpStream},
    ops::Range,
    sync::Mutex,
    time::Duration,
};

/// Below the range for outgoing connections, which could take a port before its server binds it.
const PORTS: Range<u16> = 12_000..32_000;
const BLOCK: u16 = 200;

/// Returns a free port. No test program gets it again, so that no new server takes the port of a stopped one.
///
/// # Panics
///
/// If no port is free.
#[must_use]
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock().expect("no panic");
    loop {
        // A test by `bind` would block the port for as long as a process that is just starting has a copy of the socket.
        match reserved.find(|port| !accepts(*port)) {
            Some(port) => return port,
            None => *reserved = reserve_block(),
        }
    }
}

/// A program owns a block of ports while it listens on the first one.
fn reserve_block() -> Range<u16> {
    let reserve = |first| TcpListener::bind(("127.0.0.1", first)).map(mem::forget).is_ok();
    let first = PORTS.step_by(BLOCK.into()).find(|first| reserve(*first)).expect("a free block of ports");
    first + 1..first + BLOCK
}

/// Returns whether this port accepts connections.
#[must_use]
pub fn accepts(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

/// Sends a request without TLS. Returns the first line of the reply, if the server answers.
#[must_use]
pub fn first_line(port: u16, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    BufReader::new(stream).lines().next()?.ok()
}

/// Sends `GET path`. Returns the status, if the server answers.
#[must_use]
pub fn http_status(port: u16, path: &str) -> Option<u16> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
    first_line(port, &request)?.split(' ').nth(1)?.parse().ok()
}
