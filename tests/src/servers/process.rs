//! A server process that ends with the test program.

use std::{
    fmt, fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, ChildStdout, Command, Stdio},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use super::{Folder, PATIENCE};

/// This shell starts the server, and carries out one order for each line of its input. The input closes when the test program
/// ends, even by SIGKILL. The shell then kills the server and removes the folder.
///
/// A server's children may have process groups of their own. `freeze` pauses and lists them, each parent before its children.
///
/// A plain user's soft limit of 1,024 open files is too low for RabbitMQ. Erlang allocates memory by that limit, so it must not be huge.
const GUARD: &str = r#"
ulimit -Sn 65536 2>/dev/null || ulimit -Sn "$(ulimit -Hn)"
env --default-signal "$@" </dev/null >>"$FOLDER/log" 2>&1 & server=$!
exec 2>/dev/null
trap '' PIPE
freeze() { kill -s STOP "$1"; for child in $(cat /proc/"$1"/task/*/children); do echo "$child"; freeze "$child"; done; }
while :; do
    echo "$server"
    read -r order
    children=$(freeze "$server")
    case $order in
    pause) ;;
    resume) kill -s CONT $children "$server" ;;
    stop) kill -s "${STOP_SIGNAL:-TERM}" "$server"; kill -s CONT $children "$server"; break ;;
    *) kill -s "${KILL_SIGNAL:-KILL}" "$server"; kill -s KILL $children; kill -s CONT "$server"; break ;;
    esac
done
wait
[ "$order" ] || rm -rf "$FOLDER"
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
    answers: BufReader<ChildStdout>,
}

impl Process {
    /// Starts a command of [`program`](super::program) in this folder, and waits until `is_ready` returns true.
    ///
    /// The command's variables `STOP_SIGNAL` and `KILL_SIGNAL` replace the signals of [`stop`](Self::stop) and [`kill`](Self::kill).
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

    /// Whether the server has not been stopped or killed. It may be paused.
    pub fn is_up(&self) -> bool {
        self.running().is_some()
    }

    /// Shuts the server down with SIGTERM, and keeps its folder.
    pub fn stop(&self) {
        self.order("stop");
        *self.running() = None;
    }

    /// Kills the server, and keeps its folder.
    pub fn kill(&self) {
        self.order("kill");
        *self.running() = None;
    }

    /// Pauses the server. Connections stay open, but get no answers.
    pub fn pause(&self) {
        self.order("pause");
    }

    /// Resumes the server.
    pub fn resume(&self) {
        self.order("resume");
    }

    /// Starts the server again, and waits until it is ready.
    ///
    /// # Panics
    ///
    /// If the server is running, or does not start.
    pub fn restart(&self) {
        assert!(!self.is_up(), "the server is running");
        let pid = self.running().insert(self.spawn()).answer();
        let start = Instant::now();
        while !(self.is_ready)() {
            assert!(is_alive(&pid), "{:?} ended:\n{}", self.command, self.log());
            // kube-apiserver and RabbitMQ compute for several seconds, even on an idle machine.
            assert!(start.elapsed() < 3 * PATIENCE, "{:?} is not ready:\n{}", self.command, self.log());
            thread::sleep((start.elapsed() / 4).clamp(Duration::from_millis(2), Duration::from_millis(200)));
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
        Running { answers: BufReader::new(guard.stdout.take().expect("output")), guard }
    }

    /// Returns when the guard has carried out the order.
    fn order(&self, order: &str) {
        let mut running = self.running();
        let running = running.as_mut().expect("a running server");
        writeln!(running.guard.stdin.as_mut().expect("input"), "{order}").expect("a living guard");
        running.answer();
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

impl Running {
    /// The process ID of the server, or an empty text after its end.
    fn answer(&mut self) -> String {
        let mut line = String::new();
        self.answers.read_line(&mut line).expect("a line");
        line.trim().to_owned()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // `wait` closes the input first.
        let _ = self.guard.wait();
    }
}

/// Whether a process runs. An ended process stays a zombie (Z) until its parent waits for it.
#[must_use]
pub fn is_alive(pid: &str) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/stat"));
    status.is_ok_and(|status| status.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with('Z')))
}
