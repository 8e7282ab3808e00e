//! Pastes each `sh` block of the tutorial into one bash, and compares its output with the `text` block that follows.
//!
//! The test differs from a reader in three ways. It uses free ports. It skips `cargo build`, because the programs are built already.
//! And where the page has `sleep 1`, it waits for the event that this second is for: instance A has read the balance.

use std::{
    env,
    fs::{self, File},
    io::Write as _,
    os::unix::{fs::symlink, process::CommandExt as _},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use tasklock_tests::servers::{Folder, PATIENCE, accepts, built, free_port, program, until};

use super::blocks;

const REDIS_PORT: &str = "6390";
/// The test prints this line after each block.
const END: &str = "end of the block\n";

/// A shell in a folder that looks like a clone after the build.
struct Terminal {
    bash: Child,
    folder: Folder,
    /// The length of the output that belongs to earlier blocks.
    seen: usize,
}

impl Terminal {
    fn open() -> Self {
        let folder = Folder::new();
        fs::create_dir(folder.file("target")).expect("a folder");
        let cli = built("tasklock");
        symlink(cli.parent().expect("a folder"), folder.file("target/debug")).expect("a link");
        // These may be in a folder that only the tests search.
        for name in ["redis-server", "script"] {
            symlink(program(name).get_program(), folder.file(name)).expect("a link");
        }
        let path = format!("{}:{}", folder.path().display(), env::var("PATH").expect("a PATH"));

        let mut bash = Command::new("bash");
        bash.env_clear().env("PATH", path).current_dir(folder.path()).process_group(0).stdin(Stdio::piped());
        bash.stdout(File::create(folder.file("output")).expect("a file"));
        bash.stderr(File::create(folder.file("errors")).expect("a file"));
        let mut terminal = Terminal { bash: bash.spawn().expect("bash"), folder, seen: 0 };
        // The trap ends the servers even if this test is killed, because the input of bash then closes.
        terminal.paste("trap 'kill -KILL 0' EXIT\ncargo() { :; }\n");
        // The CLI prints more columns to a terminal than to a file.
        terminal.paste("tasklock() { script --quiet --command \"tasklock $*\" /dev/null < /dev/null; }\n");
        terminal
    }

    fn paste(&mut self, commands: &str) {
        self.bash.stdin.as_mut().expect("input").write_all(commands.as_bytes()).expect("a living shell");
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.file(file)).expect("a file")
    }

    /// Waits for a condition on the output of the current block, and returns that output.
    fn wait_for(&self, what: &str, is_there: impl Fn(&str) -> bool) -> String {
        let start = Instant::now();
        loop {
            let output = self.read("output").split_off(self.seen);
            if is_there(&output) {
                return output;
            }
            assert!(start.elapsed() < PATIENCE, "expected:\n{what}\nfound:\n{output}\n{}", self.read("errors"));
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn run(&mut self, commands: &str, expected: &str) {
        for line in commands.split_inclusive('\n') {
            if line == "sleep 1\n" {
                self.wait_for("A read", |output| output.contains("A read "));
            } else {
                self.paste(line);
            }
        }
        self.paste(&format!("echo {END}"));
        let is_complete =
            |output: &str| output.contains(END) && comparable(&output.replace(END, "")) == comparable(expected);
        self.seen += self.wait_for(expected, is_complete).len();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a failure, bash may hang in a command. Its process group has all that it has started.
        _ = program("kill").args(["-KILL", "--", &format!("-{}", self.bash.id())]).status();
        _ = self.bash.wait();
    }
}

/// The words of each line, without those that differ between runs. The lines are sorted, because several processes print them.
fn comparable(output: &str) -> Vec<Vec<&str>> {
    let mut lines: Vec<Vec<_>> = output.lines().map(|line| line.split_whitespace().map(masked).collect()).collect();
    lines.sort();
    lines
}

fn masked(word: &str) -> &str {
    let is_number = |text: &str| text.parse::<f64>().is_ok();
    if word.starts_with("tutorial@") {
        "a holder"
    } else if word.len() > 10 && is_number(word) {
        "a token"
    } else if word.strip_suffix("ms").or(word.strip_suffix('s')).is_some_and(is_number) {
        "a time"
    } else {
        word
    }
}

#[test]
fn each_command_prints_what_the_page_shows() {
    let redis = free_port();
    let ports = [(REDIS_PORT, redis), ("3001", free_port()), ("3002", free_port())];
    let mut terminal = Terminal::open();
    let mut blocks = blocks().peekable();
    while let Some((language, code)) = blocks.next() {
        assert_ne!(language, "text", "no command prints this:\n{code}");
        if language != "sh" {
            continue;
        }
        let expected = blocks.next_if(|(language, _)| *language == "text").map_or("", |(_, output)| output);
        let with_free_port = |word: &str| match ports.iter().find(|(written, _)| word.contains(written)) {
            Some((written, free)) => word.replace(written, &free.to_string()),
            None => word.to_owned(),
        };
        terminal.run(&code.split_inclusive([' ', '\n']).map(with_free_port).collect::<String>(), expected);
        if code.contains("redis-server") {
            until("Redis listens", || accepts(redis));
        }
    }
    until("the last block has stopped all servers", || ports.iter().all(|(_, port)| !accepts(*port)));
}
