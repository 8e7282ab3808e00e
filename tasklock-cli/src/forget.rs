//! Lets the ticks of a job run again: `forget`.

use std::time::SystemTime;

use serde_json::json;
use tasklock::{Locker, locks::JobStatus};

use crate::{
    args::Forget,
    exit::{Failure, USAGE},
    output::print,
    tick::utc,
};

/// The exit status is 1 if nothing was forgotten.
pub(crate) async fn perform(lock: &Locker, forget: &Forget) -> Result<u8, Failure> {
    let key = &forget.key;
    let job = lock.job(&forget.key);
    let tick = match forget.tick {
        None if !forget.all => match job.status().await? {
            Some(status) => latest_tick(key, &status)?,
            None => None,
        },
        tick => tick,
    };
    let forgotten = match tick {
        Some(tick) => job.forget(tick).await?,
        None => forget.all && job.forget_all().await?,
    };
    let tick = tick.map(utc);
    let said = match (&tick, forgotten) {
        _ if forget.output.json => json!({ "key": key, "tick": tick, "forgotten": forgotten }).to_string(),
        (Some(tick), true) => format!("{key} can run again for the tick {tick}"),
        (None, true) => format!("{key} can run again for all ticks"),
        (Some(tick), false) => format!("{key} has no record of the tick {tick}"),
        (None, false) => format!("{key} has no record of any tick"),
    };
    print(&format!("{said}\n"))?;
    Ok(if forgotten { 0 } else { 1 })
}

/// Returns the latest tick that is done. Fails if another tick has failed, because the operator then means that one.
fn latest_tick(key: &str, status: &JobStatus) -> Result<Option<SystemTime>, Failure> {
    let Some(done) = &status.last_run else { return Ok(None) };
    let failure = status.last_failure.as_ref().filter(|_| status.is_failing && !done.failed);
    let Some(failed) = failure.map(|failure| failure.start.tick).filter(|failed| *failed != done.tick) else {
        return Ok(Some(done.tick));
    };
    let [done, failed] = [done.tick, failed].map(utc);
    let message = format!(
        "{key:?} has failed for {failed}, but this would forget {done}, which has succeeded: to repeat the failed tick, add \
         `--tick {failed}` to the job's `tasklock once`, or call `lock.once(key, tick)`; to forget anyway, add `--tick {done}` or \
         `--all`"
    );
    Err(Failure::new(USAGE, message))
}
