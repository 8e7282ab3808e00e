//! Asks a server which commands of the scripts this user may not run. Redis 7.0 and later can tell without running
//! them.

use redis::{Cmd, Value};
use tasklock_core::backend::Advice;

use crate::{
    error::rights::{COMMANDS, rules_for},
    layout::keys::Marker,
    protocol::reply::text,
};

const SCRIPT: &str = "local missing = {}
for _, command in ipairs(ARGV) do
  local words = {}
  for word in command:gmatch('%S+') do words[#words + 1] = word == 'K' and KEYS[1] or word end
  if not redis.acl_check_cmd(unpack(words)) then missing[#missing + 1] = command end
end
return missing";

/// Builds the `EVAL` that lists the commands this user may not run. The marker serves as a sample of the keys with its
/// prefix.
pub(crate) fn question(marker: &Marker) -> Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(SCRIPT).arg(1).arg(marker.to_string()).arg(&COMMANDS[..]);
    command
}

pub(crate) fn advice(answer: &Value) -> Option<Advice> {
    let missing: Vec<String> = answer.as_sequence()?.iter().filter_map(text).collect();
    let rules = rules_for(missing.iter().map(String::as_str));
    let change = format!("add the ACL rules `{rules}` to the user: otherwise, some kinds of locks fail");
    (!missing.is_empty()).then(|| Advice::new("the user lacks commands", change))
}
