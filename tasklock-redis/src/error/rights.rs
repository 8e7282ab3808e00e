//! Names the ACL rule that a user lacks.

use tasklock_core::backend::BackendError;

use crate::layout::keys::pattern_of_all;

/// The commands that locks and values use in scripts. Each has valid arguments, with `K` for a key.
pub(crate) const COMMANDS: [&str; 21] = [
    "time",
    "get K",
    "set K v",
    "del K",
    "exists K",
    "pexpire K 1",
    "pttl K",
    "persist K",
    "zadd K 1 m",
    "zrem K m",
    "zscore K m",
    "zcard K",
    "zrange K 0 0",
    "zrevrange K 0 0",
    "zrangebyscore K 0 0",
    "hget K f",
    "hset K f v",
    "hdel K f",
    "zcount K 0 0",
    "unlink K",
    "zmscore K m",
];
const OF_POOLS: &str = "+hlen +pexpireat +zscan +zremrangebyscore +rename";

/// Returns the ACL rules for some of the [`COMMANDS`].
pub(crate) fn rules_for<'a>(commands: impl IntoIterator<Item = &'a str>) -> String {
    let rule = |command: &str| format!("+{}", command.split(' ').next().unwrap_or_default());
    commands.into_iter().map(rule).collect::<Vec<_>>().join(" ")
}

/// Returns what to do, if the server says that the user may not run a command.
pub(super) fn on_command(message: &str) -> Option<String> {
    if let Some((command, _)) =
        message.split_once("permissions to run the '").and_then(|(_, rest)| rest.split_once('\''))
    {
        return Some(format!("add the ACL rule `+{command}` to the user"));
    }
    // Before Redis 7.2, a script does not name the command.
    let all = || format!("the user needs the ACL rules `{}`, and for pools `{OF_POOLS}`", rules_for(COMMANDS));
    message.contains("can't run this command").then(all)
}

/// Returns the ACL rule for all keys of the lock with this name. The prefix ends at the first colon, as it does for the
/// key `fence`.
pub(crate) fn rule_for_keys(name: &str) -> String {
    format!("~{}", pattern_of_all(name.find(':').map_or("", |colon| &name[..=colon])))
}

pub(crate) fn lacks_keys(error: &BackendError) -> bool {
    let message = error.to_string();
    let refusals =
        ["permissions to access one of the keys", "permissions to access a key", "access at least one of the keys"];
    !error.is_retryable() && refusals.iter().any(|refusal| message.contains(refusal))
}

/// Adds the missing ACL rule to the error, if the user may not access the keys of the lock with this name.
pub(crate) fn explain(error: BackendError, name: &str) -> BackendError {
    if !lacks_keys(&error) {
        return error;
    }
    BackendError::fatal(format!("{error}: add the ACL rule `{}` to the user", rule_for_keys(name))).with_source(error)
}
