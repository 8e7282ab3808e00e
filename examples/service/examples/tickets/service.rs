//! The handler, the worker, and their shutdown.

use crate::jobs::{Error, Job, acknowledge, enqueue, import, is_done, receive, retry_later};

use std::time::Duration;

use axum::extract::{Path, State};
use axum::{Router, http::StatusCode, routing::post};
use tasklock::{Lease, LockError, Locker, Ticket};
use tokio::signal::unix::{SignalKind, signal};
use tokio::{net::TcpListener, select, sync::RwLock, time::timeout};

const WAIT: Duration = Duration::from_secs(5);

/// Each handler holds a read lock until its ticket is in the queue, so that `serve` can wait for all of them.
static HANDLERS: RwLock<()> = RwLock::const_new(());

async fn start(State(lock): State<Locker>, Path(doc): Path<u64>) -> Result<StatusCode, LockError> {
    let running = HANDLERS.read().await;
    let job = Job { doc, ticket: Ticket::new(Duration::from_mins(15))? };
    let guard = lock.key(format!("doc={doc}")).wait(Duration::ZERO).acquire().await?;
    // Unlike the handler, this task continues if the client disconnects.
    let task = tokio::spawn(async move {
        let _running = running;
        let queued = async {
            guard.park(&job.ticket, "import for a customer").await?;
            enqueue(&job).await
        };
        let Err(error) = queued.await else { return StatusCode::ACCEPTED };
        eprintln!("document {doc} is not queued: {error}");
        give_up(&lock, &job).await;
        StatusCode::SERVICE_UNAVAILABLE
    });
    Ok(task.await.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
}

async fn give_up(lock: &Locker, job: &Job) {
    let parked = lock.ticket(format!("doc={}", job.doc), &job.ticket);
    if let Err(error) = parked.wait(WAIT).release().await {
        eprintln!("document {} may stay locked for 15 minutes: {error}", job.doc);
    }
}

async fn work(lock: &Locker, job: &Job) -> Result<(), Error> {
    let key = format!("doc={}", job.doc);
    match lock.ticket(&key, &job.ticket).resume().await {
        Ok(guard) => {
            import_once(job, &guard).await?; // an error drops the guard, which parks the lock again
            guard.release().await?; // ends the ticket
        }
        // A duplicate must not wait, because the lock may be parked for a later message.
        Err(LockError::TicketEnded { .. }) if is_done(job).await? => {}
        // A crash, an outage or a time limit has ended the ticket.
        Err(LockError::TicketEnded { .. }) => {
            let guard = lock.key(&key).wait(WAIT).acquire().await?;
            import_once(job, &guard).await?;
        }
        Err(error) => return Err(error.into()), // `Held`: another worker has the ticket
    }
    Ok(())
}

async fn import_once(job: &Job, lease: &Lease) -> Result<(), Error> {
    if is_done(job).await? {
        return Ok(());
    }
    select! {
        biased;
        reason = lease.lost() => Err(reason.to_string().into()),
        imported = import(job, lease.fencing_token()) => imported,
    }
}

async fn worker(lock: &Locker) {
    loop {
        let job = receive().await;
        match work(lock, &job).await {
            Ok(()) => acknowledge(&job).await,
            Err(error) => retry_later(&job, error).await,
        }
    }
}

pub(crate) async fn serve(listener: TcpListener, lock: Locker) -> std::io::Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let app = Router::new().route("/docs/{doc}/import", post(start)).with_state(lock.clone());
    let outcome = select! {
        served = axum::serve(listener, app) => served,
        () = worker(&lock) => Ok(()),
        _ = sigterm.recv() => Ok(()), // cancels the import, so its guard parks the lock
    };
    let _closed = timeout(Duration::from_secs(15), HANDLERS.write()).await;
    lock.shutdown().await; // waits until the lock is parked
    outcome
}
