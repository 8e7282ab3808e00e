//! Files that stand in for your queue and your database. The queue delivers each message to all workers, until one acknowledges it.
//!
//! To try a fault, create one of these files in the folder: `enqueue-hangs`, `enqueue-fails`, `import-hangs` or `import-fails`.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    path::PathBuf,
    time::Duration,
};

use tasklock::{FencingToken, Ticket};
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct Job {
    pub(crate) doc: u64,
    pub(crate) ticket: Ticket,
}

impl Job {
    fn file_in(&self, table: &str) -> PathBuf {
        folder().join(table).join(format!("{}.{}", self.doc, self.ticket))
    }

    fn parse(name: &str) -> Option<Self> {
        let (doc, ticket) = name.split_once('.')?;
        Some(Job { doc: doc.parse().ok()?, ticket: ticket.parse().ok()? })
    }
}

pub(crate) fn create_folder() -> io::Result<PathBuf> {
    fs::create_dir_all(folder().join("queue"))?;
    fs::create_dir_all(folder().join("done"))?;
    Ok(folder())
}

pub(crate) async fn enqueue(job: &Job) -> Result<(), Error> {
    step("enqueue", job).await?;
    Ok(fs::write(job.file_in("queue"), "")?)
}

/// Returns the oldest message.
pub(crate) async fn receive() -> Job {
    loop {
        sleep(POLL).await;
        let mut files: Vec<_> = fs::read_dir(folder().join("queue")).into_iter().flatten().flatten().collect();
        files.sort_by_cached_key(|file| file.metadata().and_then(|metadata| metadata.modified()).ok());
        if let Some(job) = files.iter().find_map(|file| Job::parse(file.file_name().to_str()?)) {
            return job;
        }
    }
}

pub(crate) async fn acknowledge(job: &Job) {
    // Another worker may have removed the message.
    _ = fs::remove_file(job.file_in("queue"));
}

/// Moves the message to the end of the queue.
pub(crate) async fn retry_later(job: &Job, error: Error) {
    log(&format!("retry {}: {error}", job.doc));
    _ = File::open(job.file_in("queue")).and_then(|file| file.set_modified(std::time::SystemTime::now()));
    sleep(3 * POLL).await;
}

pub(crate) async fn is_done(job: &Job) -> Result<bool, Error> {
    Ok(fs::exists(job.file_in("done"))?)
}

/// With a database, one transaction checks the token, stores the result, and marks the job as done.
pub(crate) async fn import(job: &Job, token: FencingToken) -> Result<(), Error> {
    step("import", job).await?;
    fs::write(job.file_in("done"), token.to_string())?;
    log(&format!("done {}", job.doc));
    Ok(())
}

async fn step(name: &str, job: &Job) -> Result<(), Error> {
    log(&format!("{name} {}", job.doc));
    while folder().join(format!("{name}-hangs")).exists() {
        sleep(POLL).await;
    }
    if folder().join(format!("{name}-fails")).exists() {
        return Err(format!("{name} has failed").into());
    }
    Ok(())
}

/// The file `log` has the lines of all instances.
fn log(line: &str) {
    println!("{line}");
    let file = File::options().create(true).append(true).open(folder().join("log"));
    _ = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
}

fn folder() -> PathBuf {
    env::var_os("JOBS").map_or_else(|| env::temp_dir().join("tasklock-tickets"), PathBuf::from)
}
