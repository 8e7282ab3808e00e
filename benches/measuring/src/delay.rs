//! A proxy that delays all bytes, as a network does.
//!
//! The proxy is this program, started again as a child, so that its processor time does not count as the client's. It
//! uses threads, because tokio's timer has steps of 1 ms. The threads sleep and never spin: clients and server need the
//! cores.

use std::{
    env, fs,
    io::{self, Read as _, Write as _, stdin},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use crate::{apart::Apart, subject::Failure};

/// A running proxy. It ends when dropped.
pub struct Delay {
    pub port: u16,
    _process: Apart,
}

impl Delay {
    /// Starts a proxy in front of the server at this port, with this delay in each direction.
    pub fn start(server: u16, delay: Duration) -> Result<Self, Failure> {
        let arguments = ["--child", "delay", &server.to_string(), &delay.as_micros().to_string()];
        let process = Apart::start(Command::new(env::current_exe()?).args(arguments))?;
        Ok(Delay { port: process.receive()?.trim().parse()?, _process: process })
    }
}

/// Runs the proxy until its input ends. Its arguments are the port of the server and the delay in µs. It prints its own port.
pub fn child(arguments: &[String]) -> Result<(), Failure> {
    let [server, delay] = arguments else { return Err("the proxy needs the port of the server, and a delay".into()) };
    // By default, Linux ends a sleep up to 50 µs late. If this fails, the measured round trip shows the difference.
    let _ = fs::write("/proc/self/timerslack_ns", "1");
    println!("{}", listen(server.parse()?, Duration::from_micros(delay.parse()?))?);
    stdin().lines().for_each(drop);
    Ok(())
}

/// Forwards connections in the background, and returns the port for them.
fn listen(server: u16, delay: Duration) -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        listener.incoming().try_for_each(|client| {
            let (client, server) = (client?, TcpStream::connect((Ipv4Addr::LOCALHOST, server))?);
            forward(client.try_clone()?, server.try_clone()?, delay)?;
            forward(server, client, delay)
        })
    });
    Ok(port)
}

/// One thread notes when bytes arrive, and another one writes them. So bytes that follow each other are delayed at the
/// same time, and the proxy does not limit the rate.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_micros(250);

    #[test]
    fn bytes_arrive_late_and_in_order() -> Result<(), Failure> {
        let echo = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, listen(echo.local_addr()?.port(), DELAY)?))?;
        let (server, _) = echo.accept()?;
        thread::spawn(move || io::copy(&mut &server, &mut &server));
        let (sent, mut received, started) = (Vec::from_iter(0..=255_u8), Vec::new(), Instant::now());
        sent.chunks(16).try_for_each(|chunk| client.write_all(chunk))?;
        client.shutdown(Shutdown::Write)?;
        client.read_to_end(&mut received)?;
        assert_eq!(received, sent);
        assert!(started.elapsed() >= 2 * DELAY);
        Ok(())
    }
}
