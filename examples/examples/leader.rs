//! Three processes elect a leader. When it dies or steps down, another one takes over: `cargo run --example leader`.
//!
//! The program starts itself three times, and ends after a few seconds. The locks are in a folder. Set `TASKLOCK_URL` to use
//! another store, such as `redis://localhost`.

use std::{
    collections::HashMap,
    env,
    error::Error,
    io::{self, BufRead as _, BufReader},
    process::{self, Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use tasklock::{LockError, locks::Term};
use tokio::time::sleep;

fn main() -> Result<(), Box<dyn Error>> {
    match env::var("CANDIDATE") {
        Ok(name) => Ok(candidate(&name)?),
        Err(_) => watch_three_candidates(),
    }
}

/// This is all that a service needs.
#[tokio::main]
async fn candidate(name: &str) -> Result<(), LockError> {
    let lock = tasklock::from_env().await?;
    let leader = lock.leader("billing").ttl(Duration::from_secs(2));
    let stop = tokio::task::spawn_blocking(|| io::stdin().read_line(&mut String::new())); // a service waits for SIGTERM
    leader.until(stop).run(|term| work(name, term)).await?;
    println!("{name} stops");
    lock.shutdown().await;
    Ok(())
}

async fn work(name: &str, term: Term) {
    println!("{name} leads with token {}", term.fencing_token());
    loop {
        sleep(Duration::from_millis(300)).await;
        println!("{name} sends invoices");
    }
}

fn watch_three_candidates() -> Result<(), Box<dyn Error>> {
    let folder = env::temp_dir().join(format!("tasklock-leader-{}", process::id()));
    let url = env::var("TASKLOCK_URL").unwrap_or_else(|_| format!("file://{}", folder.display()));
    let (lines, said) = mpsc::channel();
    let mut candidates = HashMap::new();
    for name in ["Ada", "Bob", "Cleo"] {
        let mut candidate = Command::new(env::current_exe()?);
        candidate.env("CANDIDATE", name).env("TASKLOCK_URL", &url).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut candidate = candidate.spawn()?;
        let output = candidate.stdout.take().ok_or("no output")?;
        let lines = lines.clone();
        thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| lines.send(line))
        });
        candidates.insert(name, candidate);
    }
    // The next line that contains this text, and the name at its beginning.
    let until = |text: &str| -> Result<String, Box<dyn Error>> {
        loop {
            let line = said.recv_timeout(Duration::from_mins(1))?;
            println!("{line}");
            if line.contains(text) {
                return Ok(line.split(' ').next().unwrap_or_default().to_owned());
            }
        }
    };
    let mut take = |name: &str| -> Result<Child, Box<dyn Error>> { Ok(candidates.remove(name).ok_or("no candidate")?) };

    let mut first = take(&until("sends invoices")?)?;
    println!("-- The leader is killed.");
    first.kill()?;
    first.wait()?;

    let mut second = take(&until("sends invoices")?)?;
    println!("-- The leader is told to stop.");
    drop(second.stdin.take());
    until("sends invoices")?;
    second.wait()?;
    for (_, mut last) in candidates {
        drop(last.stdin.take());
        until("stops")?;
        last.wait()?;
    }
    _ = std::fs::remove_dir_all(folder);
    Ok(())
}
