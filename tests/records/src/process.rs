//! A server process that ends with the test program.

use std::{
    env, fmt, fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use tasklock_tests::{
    processes::signal,
    servers::{Folder, PATIENCE},
};

/// The input of this shell closes when the test program ends, even by SIGKILL. The shell then kills the server and removes the
/// folder. An input line names a signal instead, and keeps the folder.
const GUARD: &str = r#"
"$@" </dev/null >>"$FOLDER/log" 2>&1 & server=$!
echo "$server"
read -r signal
kill -s "${signal:-KILL}" "$server" 2>/dev/null
kill -s CONT "$server" 2>/dev/null
wait
[ "$signal" ] || rm -rf "$FOLDER"
"#;

/// A server with its folder. Dropping it kills the server and removes the folder.
pub struct Process {
    running: Mutex<Option<Running>>,
    folder: Folder,
    command: Command,
    is_ready: Box<dyn Fn() -> bool + Send + Sync>,
}

struct Running {
    guard: Child,
    server: u32,
}

impl Process {
    /// Starts a command of [`program`] in this folder, and waits until `is_ready` returns true.
    ///
    /// # Panics
    ///
    /// If the server ends, or does not become ready. The message has the server's output.
    pub fn start(folder: Folder, command: Command, is_ready: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        let process = Process { running: Mutex::default(), folder, command, is_ready: Box::new(is_ready) };
        process.restart();
        process
    }

    /// The working directory of the server.
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// The output of the server so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.file("log")).unwrap_or_default()).into_owned()
    }

    /// Shuts the server down with SIGTERM, and keeps its folder.
    pub fn stop(&self) {
        self.end("TERM");
    }

    /// Kills the server, and keeps its folder.
    pub fn kill(&self) {
        self.end("KILL");
    }

    /// Pauses the server. Connections stay open, but get no answers.
    pub fn pause(&self) {
        signal(self.pid(), Signal::STOP);
    }

    /// Resumes the server.
    pub fn resume(&self) {
        signal(self.pid(), Signal::CONT);
    }

    /// Starts the server again, and waits until it is ready.
    ///
    /// # Panics
    ///
    /// If the server is running, or does not start.
    pub fn restart(&self) {
        assert!(self.running().is_none(), "the server is running");
        *self.running() = Some(self.spawn());
        let start = Instant::now();
        while !(self.is_ready)() {
            assert!(is_alive(self.pid()), "{:?} ended:\n{}", self.command, self.log());
            // kube-apiserver alone computes for several seconds.
            assert!(start.elapsed() < 2 * PATIENCE, "{:?} is not ready:\n{}", self.command, self.log());
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn spawn(&self) -> Running {
        let mut guard = Command::new("sh");
        guard.args(["-c", GUARD, "sh"]).arg(self.command.get_program()).args(self.command.get_args());
        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => guard.env(name, value),
                None => guard.env_remove(name),
            };
        }
        guard.env("FOLDER", self.folder.path()).current_dir(self.folder.path());
        // Signals to the test's process group, such as Ctrl-C, must not reach the guard.
        let mut guard = guard.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn().expect("sh");
        let mut line = String::new();
        BufReader::new(guard.stdout.take().expect("output")).read_line(&mut line).expect("a line");
        Running { guard, server: line.trim().parse().expect("a process ID") }
    }

    fn end(&self, signal: &str) {
        let mut running = self.running().take().expect("a running server");
        writeln!(running.guard.stdin.as_mut().expect("input"), "{signal}").expect("a living guard");
    }

    fn pid(&self) -> u32 {
        self.running().as_ref().expect("a running server").server
    }

    fn running(&self) -> MutexGuard<'_, Option<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({:?} in {:?})", self.command.get_program(), self.folder.path())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // `wait` closes the input first.
        let _ = self.guard.wait();
    }
}

/// An ended process stays a zombie (Z) until the guard waits for it.
fn is_alive(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/stat"));
    status.is_ok_and(|status| status.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with('Z')))
}

/// A command for this program. The search begins in `TASKLOCK_TEST_PROGRAMS`, and ends in the target folder, where
/// `cargo xtask test` installs servers.
///
/// # Panics
///
/// If the program is missing. The message names the package.
#[must_use]
pub fn program(name: &str, package: &str) -> Command {
    let lists = ["TASKLOCK_TEST_PROGRAMS", "PATH"].map(env::var_os);
    let test = env::current_exe().expect("the path of this program");
    let folders = lists.iter().flatten().flat_map(env::split_paths).chain(["/usr/sbin".into()]);
    let folders = folders
        .chain(test.ancestors().flat_map(|folder| ["servers/bin", "debian/usr/bin"].map(|own| folder.join(own))));
    let file = folders.map(|folder| folder.join(name)).find(|file| file.is_file());
    Command::new(file.unwrap_or_else(|| panic!("{name} is missing: install the package {package}")))
}

/// Runs a command to its end, and returns its standard output.
///
/// # Panics
///
/// If the command fails.
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let [text, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(output.status.success(), "{command:?}: {}\n{text}{errors}", output.status);
    text
}

/// Returns whether this port of `127.0.0.1` accepts connections.
#[must_use]
pub fn accepts(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

/// Sends `GET path` to this port of `127.0.0.1`, without TLS. Returns the status, if the server answers.
#[must_use]
pub fn http_status(port: u16, path: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    BufReader::new(stream).lines().next()?.ok()?.split(' ').nth(1)?.parse().ok()
}
