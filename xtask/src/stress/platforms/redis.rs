//! A client for Windows and a client for Linux compete for a lock on one Redis server. Both are the `worker` of the tests.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::wine;
use crate::{Failure, cargo, programs, stress::toolchain::folder};

const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn clients_exclude_each_other() -> Result<(), Failure> {
    let mut windows = wine::program("worker")?;
    let linux = wine::built(cargo::command("build").arg("--features=tasklock/redis"), "worker")?;
    let (_server, port) = start_server()?;
    let url = format!("redis://127.0.0.1:{port}?timeout=30s&wait=60s");
    let mut holder = Process::worker(&mut windows, &url)?;
    let mut other = Process::worker(&mut Command::new(linux), &url)?;
    let mut last_token = 0;
    for _ in 0..4 {
        let token: u64 = holder.ask("take report", "taken ")?.parse()?;
        if token <= last_token {
            return Err(format!("the fencing token {token} follows {last_token}").into());
        }
        last_token = token;
        other.ask("try report", "busy ")?;
        holder.ask("drop report", "Released")?;
        std::mem::swap(&mut holder, &mut other);
    }
    Ok(())
}

pub(super) fn start_server() -> Result<(Process, u16), Failure> {
    programs::ensure(&["redis-server"])?;
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let mut command = Command::new(programs::path("redis-server")?);
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
    let server = Process(command.current_dir(folder()?).stdout(Stdio::null()).spawn()?);
    let start = Instant::now();
    while let Err(error) = TcpStream::connect(("127.0.0.1", port)) {
        if start.elapsed() > PATIENCE {
            return Err(format!("redis-server does not listen on port {port} after {PATIENCE:?}: {error}").into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok((server, port))
}

/// Killed when dropped.
pub(super) struct Process(Child);

impl Process {
    fn worker(command: &mut Command, url: &str) -> Result<Self, Failure> {
        command.env("TASKLOCK_URL", url).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut worker = Process(command.spawn()?);
        worker.answer("ready")?;
        Ok(worker)
    }

    /// Returns the rest of the answer, which must begin as `expected`.
    fn ask(&mut self, order: &str, expected: &str) -> Result<String, Failure> {
        writeln!(self.0.stdin.as_mut().ok_or("the worker has no input")?, "{order}")?;
        self.answer(expected)
    }

    fn answer(&mut self, expected: &str) -> Result<String, Failure> {
        let mut line = String::new();
        // A worker writes one line for each order, so this buffer loses nothing.
        BufReader::new(self.0.stdout.as_mut().ok_or("the worker has no output")?).read_line(&mut line)?;
        let rest = line.trim_end().strip_prefix(expected);
        Ok(rest.ok_or(format!("a worker has answered {line:?} instead of {expected:?}"))?.to_owned())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
