//! A request locks a document, and a worker imports it later under the same lock. `docs/tickets.md` shows `service.rs`, and a test
//! compares them.
//!
//! Start an import with `curl -X POST localhost:3000/docs/7/import`. `JOBS` names the folder that stands in for your queue and database, and
//! `jobs.rs` lists the faults that you can try. Several instances need the same `TASKLOCK_URL`, and each its own `ADDR`.

#[cfg(unix)]
mod jobs;
#[cfg(unix)]
mod service;

#[cfg(unix)]
#[tokio::main]
async fn main() -> Result<(), jobs::Error> {
    let url = std::env::var("TASKLOCK_URL").unwrap_or_else(|_| "memory:".to_owned());
    let address = std::env::var("ADDR").unwrap_or_else(|_| "127.0.0.1:3000".to_owned());
    let folder = jobs::create_folder()?;
    let lock = tasklock::connect(&url).await?;
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("listening on {}, jobs in {}", listener.local_addr()?, folder.display());
    Ok(service::serve(listener, lock).await?)
}

#[cfg(not(unix))]
fn main() {
    eprintln!("this example needs the signals of Unix");
}
