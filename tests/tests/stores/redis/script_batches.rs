//! Several steps in one call of the script for locks, and the text of all scripts.

use std::assert_matches;

use tasklock::redis::{self, Value};
use tasklock_tests::{
    script::{
        Lock, MARK_SCRIPT, POOL_SCRIPT, POOL_SCRIPT_WITH_REPLICAS, Peer, QUORUM_SCRIPT, SCRIPT, SCRIPT_WITH_REPLICAS,
        Said, TTL, said,
    },
    servers::{Folder, program},
};

/// Sends steps as `(lock, step, peer)`.
async fn call(lock: &mut Lock, steps: &[(&str, &str, &Peer)]) -> Vec<Said> {
    let mut call = redis::cmd("EVAL");
    call.arg(SCRIPT).arg(steps.len());
    for (name, ..) in steps {
        call.arg(format!("{{{name}}}:1:owner"));
    }
    for (_, what, peer) in steps {
        call.arg(what).arg(&peer.member).arg(TTL).arg("1 host app name");
    }
    let answers: Vec<Value> = call.query_async(&mut lock.connection).await.unwrap();
    steps.iter().zip(&answers).map(|((_, what, _), answer)| said(what, answer)).collect()
}

fn token(said: &Said) -> i64 {
    let Said::Granted(token) = said else { panic!("not granted: {said:?}") };
    *token
}

#[tokio::test]
async fn each_fence_ends_with_the_last_token_of_its_prefix() {
    let (mut lock, peer) = (Lock::new().await, Peer::gone());
    let ahead = 4_000_000_000_000_000;
    let _: Value = lock.server.ask(&["SET", "{b:}:1:fence", &ahead.to_string()]).await;
    let steps = ["a:1", "a:2", "a:3", "b:1", "b:2", "a:4", "a:5", "a:6"].map(|name| (name, "try", &peer));
    let tokens: Vec<_> = call(&mut lock, &steps).await.iter().map(token).collect();
    assert_eq!(tokens[3..5], [ahead + 1, ahead + 2]);
    assert!([&tokens[..3], &tokens[5..]].concat().is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(lock.server.ask::<i64>(&["GET", "{a:}:1:fence"]).await, tokens[7]);
    assert_eq!(lock.server.ask::<i64>(&["GET", "{b:}:1:fence"]).await, ahead + 2);
}

/// The call has not yet stored its last token when the renewal reads the fence.
#[tokio::test]
async fn reserved_tokens_do_not_lower_the_fence_of_the_same_call() {
    let (mut lock, peer) = (Lock::new().await, Peer::gone());
    let mut call = redis::cmd("EVAL");
    call.arg(SCRIPT).arg(6).arg(&[1, 2, 3, 4, 1, 5].map(|name| format!("{{a:{name}}}:1:owner")));
    for what in ["try", "try", "try", "try", "renew", "try"] {
        call.arg(what).arg(&peer.member).arg(TTL).arg(if what == "renew" { "1" } else { "1 host app name" });
    }
    let (first, _, _, fourth, renewal, last): (i64, i64, i64, i64, Vec<i64>, i64) =
        call.query_async(&mut lock.connection).await.unwrap();
    assert_eq!(renewal, [first, first + 1, 0]);
    assert!(last > fourth, "{last} after {fourth}");
    assert_eq!(lock.server.ask::<i64>(&["GET", "{a:}:1:fence"]).await, last);
}

/// The call checks once that no lock has waiters. Its own steps may change that.
#[tokio::test]
async fn waiters_and_withdrawals_of_the_same_call_count() {
    let mut lock = Lock::new().await;
    let (holder, mut waiter, late) = (Peer::gone(), lock.listener().await, Peer::gone());
    let steps = [("job", "try", &holder), ("job", "wait", &waiter), ("job", "leave", &holder), ("job", "try", &late)];
    let answers = call(&mut lock, &steps).await;
    assert_matches!(answers[1..], [Said::Busy { .. }, Said::Yes, Said::Busy { .. }], "{answers:?}");
    assert!(waiter.next_grant().await > token(&answers[0]));

    let answers = call(&mut lock, &[("a", "withdraw", &late), ("a", "try", &late), ("b", "try", &late)]).await;
    assert_matches!(answers[..], [Said::No, Said::Withdrawn, Said::Granted(_)]);
}

#[tokio::test]
async fn free_locks_of_one_call_share_the_check_and_the_fence() {
    let (mut lock, peer) = (Lock::new().await, Peer::gone());
    let names: Vec<_> = (0..16).map(|n| n.to_string()).collect();
    call(&mut lock, &names.iter().map(|name| (name.as_str(), "wait", &peer)).collect::<Vec<_>>()).await;
    let counts = lock.server.counts().await;
    assert_eq!((counts["exists"], counts["time"], counts["set"]), (1, 1, 16 + 2));
}

/// The parts of a script share their local variables, so the linter reads the joined text.
#[test]
fn the_scripts_pass_luacheck() {
    let (folder, mut luacheck) = (Folder::new(), program("luacheck"));
    luacheck.args("--no-color --std lua51 --max-line-length 132 --read-globals redis KEYS ARGV --".split(' '));
    for (name, script) in [
        ("lock.lua", SCRIPT),
        ("pool.lua", POOL_SCRIPT),
        ("lock_replicas.lua", SCRIPT_WITH_REPLICAS),
        ("pool_replicas.lua", POOL_SCRIPT_WITH_REPLICAS),
        ("quorum.lua", QUORUM_SCRIPT),
        ("mark.lua", MARK_SCRIPT),
    ] {
        std::fs::write(folder.file(name), script).unwrap();
        luacheck.arg(folder.file(name));
    }
    let output = luacheck.output().expect("luacheck: install the package lua-check");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
