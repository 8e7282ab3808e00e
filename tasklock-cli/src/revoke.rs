//! Breaks a lock: `break`.

use serde_json::json;
use tasklock::{__private::break_if_token, FencingToken, LockError, Locker, backend::Applied, inspect::LockState};

use crate::{args::Break, exit::Failure, output::print, show::holder_object};

/// The exit status is 1 if the lock was not broken.
pub(crate) async fn perform(lock: &Locker, wanted: &Break) -> Result<u8, Failure> {
    let key = &wanted.key;
    let token = wanted.if_token.map(FencingToken::new);
    let seen = lock.inspect(key).await;
    let broken = match (token, wanted.if_silent) {
        (Some(token), _) => break_if_token(lock, key, seen.as_ref().map_err(LockError::clone)?, token).await,
        (None, Some(time)) => lock.break_if_stale(key, time).await,
        // An operator may have to break a lock whose record cannot be read.
        (None, None) => lock.break_lock(key).await,
    };
    let broken = broken.map_err(failure)?;
    // Stay quiet if `--if-silent` broke nothing: cron runs this check regularly, and mails each line on stderr.
    let is_routine = wanted.if_silent.is_some() && !broken;
    if let (Err(error), false) = (&seen, is_routine) {
        say!("warning: cannot identify the holder of {key:?}: {error}");
    }
    let holders = seen.iter().flat_map(LockState::holders);
    // The other holders of a shared lock are still there.
    let holders = holders.filter(|holder| !broken || token.is_none() || holder.token == token);
    if wanted.output.json {
        let holders: Vec<_> = holders.map(|holder| holder_object(holder)).collect();
        print(&format!("{}\n", json!({ "key": key, "broken": broken, "holders": holders })))?;
    } else {
        print(&format!("{key} is {}\n", if broken { "broken" } else { why_not(wanted) }))?;
        // Scripts may compare the line on stdout, so the holders go to stderr.
        for holder in holders.filter(|_| !is_routine) {
            let token = holder.token.map_or_else(|| "an unknown token".to_owned(), |token| format!("token {token}"));
            say!("{key:?} was last seen held by {}, with {token}", holder.owner);
        }
    }
    Ok(if broken { 0 } else { 1 })
}

fn why_not(wanted: &Break) -> &'static str {
    match wanted {
        Break { if_token: Some(_), .. } => "free, or has another holder",
        Break { if_silent: Some(_), .. } => "free, or its holder is alive",
        _ => "free",
    }
}

/// Converts the error, and adds a warning if the outcome is unknown: a blind retry could revoke the next holder.
fn failure(error: LockError) -> Failure {
    let is_in_doubt = matches!(&error, LockError::Backend(error) if error.applied() == Applied::Unknown);
    let failure = Failure::from(error);
    if is_in_doubt {
        failure.followed_by("the lock may have been broken: check `tasklock who` before you try again")
    } else {
        failure
    }
}
