//! The commands for the status of jobs, and for shards.

use std::{
    future::pending,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::Locker;
use tokio::sync::Notify;

use crate::Failure;

pub(crate) async fn fail(lock: &Locker, key: &str, tick: u64) -> Result<String, Failure> {
    let once = lock.once(key, UNIX_EPOCH + Duration::from_secs(tick));
    match once.run_result(async { Err::<(), Failure>("failed".into()) }).await {
        Ok(_) => Err("the job has not failed".into()),
        Err(error) => Ok(error.to_string()),
    }
}

pub(crate) async fn run_one_tick(lock: &Locker, key: &str) -> Result<String, Failure> {
    let ran = Notify::new();
    let schedule = lock.schedule(key, "* * * * * *", "Europe/Berlin")?;
    schedule.until(ran.notified()).run(|_| async { ran.notify_one() }).await?;
    Ok("ran".into())
}

/// Returns `CAUSE:TICK:PID` if the job is failing, and else the expression and the zone of its schedule.
pub(crate) async fn status(lock: &Locker, key: &str) -> Result<String, Failure> {
    let status = lock.job(key).status().await?.ok_or("no status")?;
    if let Some(failure) = status.last_failure.filter(|_| status.is_failing) {
        let tick = failure.start.tick.duration_since(UNIX_EPOCH)?.as_secs();
        return Ok(format!("{}:{tick}:{}", failure.cause.as_str(), failure.start.owner.pid()));
    }
    Ok(status.schedule.map_or("none".into(), |schedule| format!("{} {}", schedule.expression, schedule.zone)))
}

/// Returns the note of the present pause, whether a pause has ended, and `TICK:OUTCOME` for each past run.
#[cfg(feature = "release-14")]
pub(crate) async fn pauses_and_past_runs(lock: &Locker, key: &str) -> Result<String, Failure> {
    let status = lock.job(key).status().await?.ok_or("no status")?;
    let mut text = format!("{:?} {}", status.pause.map(|pause| pause.note), status.unpaused.is_some());
    for run in status.runs {
        text += &format!(" {}:{:?}", run.tick.duration_since(UNIX_EPOCH)?.as_secs(), run.outcome.ok_or("no end")?);
    }
    Ok(text)
}

/// Returns the lower one of the two fencing tokens.
pub(crate) async fn own_shards(lock: &Locker, key: &str, ttl: Duration) -> Result<String, Failure> {
    let shards = lock.shards(key, 2).ttl(ttl);
    let mut owned = shards.watch();
    tokio::spawn(shards.until(pending::<()>()).run(|_| pending()));
    let owned = owned.wait_for(|owned| owned.len() == 2).await?;
    Ok(owned[0].fencing_token().min(owned[1].fencing_token()).to_string())
}
