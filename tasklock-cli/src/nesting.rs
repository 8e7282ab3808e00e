//! Detects a deadlock between nested calls: an inner `tasklock` must not wait for a lock of an outer `tasklock`, which
//! releases it only after the inner one has exited.

use std::{env, sync::Arc};

use tasklock::{Locker, Wait, inspect::Holder};

use crate::{
    exit::{Failure, USAGE},
    holders::name_and_permits,
};

/// The variable that lists the fencing tokens of all outer `tasklock` processes, separated by spaces.
pub(crate) const TOKENS: &str = "TASKLOCK_TOKENS";

/// Returns the value of an environment variable with `word` appended. The variable has one word for each outer
/// `tasklock`.
pub(crate) fn env_with_appended(variable: &str, word: &str) -> String {
    env::var(variable).map_or_else(|_| word.to_owned(), |outer| format!("{outer} {word}"))
}

/// Fails if an exclusive lock would never be free.
pub(crate) async fn check_parents(lock: &Locker, key: &str, wait: Wait) -> Result<(), Failure> {
    if parents(lock, key, wait).await.is_empty() { Ok(()) } else { Err(deadlock_failure(key)) }
}

/// Returns whether a reader, or a command with `permits`, must try only once, because waiting could deadlock with an
/// outer `tasklock` that holds the lock.
///
/// A nested reader must never wait, because a waiting writer is ahead of it in the queue. A command with `permits` may
/// wait for another holder's permit, unless the outer processes hold all permits, or another kind of lock.
pub(crate) async fn must_not_wait(lock: &Locker, key: &str, wait: Wait, permits: Option<u32>) -> bool {
    let parents = parents(lock, key, wait).await;
    let have_permits = parents.iter().all(|parent| name_and_permits(&parent.owner).1.is_some());
    !parents.is_empty() && permits.is_none_or(|permits| !have_permits || parents.len() >= permits as usize)
}

pub(crate) fn deadlock_failure(key: &str) -> Failure {
    let problem =
        format!("{key:?} is held by the command that started this one, and would never be free: use a different key");
    Failure::new(USAGE, problem)
}

/// The holders that have started this process, if this process would wait for them.
async fn parents(lock: &Locker, key: &str, wait: Wait) -> Vec<Arc<Holder>> {
    if wait == Wait::Try || env::var(TOKENS).is_err() {
        return Vec::new();
    }
    // If the store does not answer now, the acquisition reports it.
    let Ok(state) = lock.inspect(key).await else { return Vec::new() };
    state.holders().filter(|holder| is_parent(holder)).cloned().collect()
}

/// Whether this holder has started this process. Tokens follow the clock in µs, so no other holder has its token.
pub(crate) fn is_parent(holder: &Holder) -> bool {
    let tokens = env::var(TOKENS).unwrap_or_default();
    holder.token.is_some_and(|token| tokens.split(' ').any(|ours| ours == token.to_string()))
}
