//! What two versions must do together. The first peer has the version that has set up the store.

use std::{
    collections::HashSet,
    fs,
    time::{Duration, Instant},
};

use tasklock_tests::{
    eventually,
    processes::{Journal, Worker},
    servers::PATIENCE,
};

use crate::{
    peer::{expect, release, start_load, until_at_least},
    store::Store,
};

/// Stores escape some characters of a key, and shorten long keys.
pub(crate) fn keys() -> [String; 3] {
    ["job:7".into(), "Zoë/{a}%2F=\"'\\*..#;,".into(), "Long.".repeat(60)]
}

pub(crate) async fn a_holder_excludes_the_other_version(_: &Store, first: &mut Worker, second: &mut Worker) {
    for key in keys() {
        let mut last = 0;
        for turn in 0..3 {
            let (holder, other) = if turn % 2 == 0 { (&mut *first, &mut *second) } else { (&mut *second, &mut *first) };
            let token = holder.take(&key).await;
            assert!(token > last, "{key}: token {token} follows {last}");
            last = token;
            expect(other, &format!("try write {key}"), "busy").await;
            expect(holder, &format!("extend {key}"), &format!("extended {token}")).await;
            expect(other, &format!("try write {key}"), "busy").await;
            release(holder, &key).await;
        }
    }
}

pub(crate) async fn sets_of_keys_exclude_each_other(_: &Store, first: &mut Worker, second: &mut Worker) {
    expect(first, "try-all a b", "taken").await;
    expect(second, "try write b", "busy").await;
    expect(second, "try-all c a", "busy").await;
    first.take("c").await;
    release(first, "a").await;
    second.take("a").await;
}

pub(crate) async fn a_waiter_gets_the_lock(store: &Store, holder: &mut Worker, waiter: &mut Worker) {
    pass_on(store, holder, waiter).await;
}

/// Without a notification, a waiter polls after 1 s at the earliest. A busy machine may need several attempts.
pub(crate) async fn a_waiter_is_notified(store: &Store, holder: &mut Worker, waiter: &mut Worker) {
    let start = Instant::now();
    while pass_on(store, holder, waiter).await > Duration::from_millis(700) {
        assert!(start.elapsed() < PATIENCE, "the waiter gets the lock only by polling");
    }
}

/// A waiter that cannot use the holder's socket polls so often that [`a_waiter_is_notified`] would not notice.
pub(crate) async fn a_waiter_connects_to_the_holder(_: &Store, holder: &mut Worker, waiter: &mut Worker) {
    holder.take("job").await;
    let descriptors = format!("/proc/{}/fd", holder.pid());
    let sockets = || {
        let files = fs::read_dir(&descriptors).unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        files.filter(|file| file.to_string_lossy().starts_with("socket:")).collect::<HashSet<_>>()
    };
    let before = sockets();
    expect(waiter, "wait job", "waiting").await;
    eventually("the holder accepts a connection", async || !sockets().is_subset(&before)).await;
    release(holder, "job").await;
    waiter.taken().await;
}

/// Lets a waiter get the lock after its holder. Returns how long the waiter has waited, at most.
async fn pass_on(store: &Store, holder: &mut Worker, waiter: &mut Worker) -> Duration {
    let token = holder.take("job").await;
    let start = Instant::now();
    expect(waiter, "wait job", "waiting").await;
    if store.kind.counts_waiters() {
        until_at_least(holder, "waiters job", 1).await;
    }
    release(holder, "job").await;
    assert!(waiter.taken().await > token);
    let waited = start.elapsed();
    release(waiter, "job").await;
    waited
}

/// The journal shows one holder at a time, and rising tokens. If the store has values, they count each round.
pub(crate) async fn versions_take_turns(store: &Store, first: &mut Worker, second: &mut Worker) {
    let journal = Journal::at(store.folder.file("journal"));
    // Several tasks of one process also hand the lock off, with reserved tokens.
    for peer in [&mut *first, &mut *second] {
        start_load(peer, if store.kind.has_values() { "count" } else { "lock" }, 3, &journal).await;
    }
    until_at_least(first, "rounds", 10).await;
    until_at_least(second, "rounds", 10).await;
    let rounds = first.number("stop", "").await + second.number("stop", "").await;
    assert_eq!(journal.check(&HashSet::new()) as u64, rounds);
    if store.kind.has_values() {
        expect(first, "get load", &rounds.to_string()).await;
    }
}

pub(crate) async fn a_holder_is_shown_and_broken(_: &Store, holder: &mut Worker, operator: &mut Worker) {
    let [key, odd, _] = keys();
    let token = holder.take(&key).await;
    holder.take(&odd).await;
    expect(operator, &format!("holder {key}"), &format!("{} {token}", holder.pid())).await;
    expect(operator, "list ", &format!("{odd} {key}")).await;
    expect(operator, &format!("break {key}"), "true").await;
    expect(holder, &format!("lost {key}"), "lost").await;
    assert!(operator.take(&key).await > token);
    expect(holder, &format!("drop {key}"), "AlreadyLost").await;
    release(operator, &key).await;
}

pub(crate) async fn readers_share_a_lock(_: &Store, first: &mut Worker, second: &mut Worker) {
    first.take("page").await;
    expect(second, "try read page", "busy").await;
    release(first, "page").await;
    let earlier = first.number("try read page", "taken").await;
    expect(second, "try write page", "busy").await;
    let later = second.number("try read page", "taken").await;
    assert!(later > earlier);
    release(first, "page").await;
    expect(first, "try write page", "busy").await;
    release(second, "page").await;
    assert!(first.take("page").await > later);
}

pub(crate) async fn permits_are_counted(_: &Store, first: &mut Worker, second: &mut Worker) {
    first.number("try permit exports", "taken").await;
    let earlier = first.number("try permit exports", "taken").await;
    expect(second, "try permit exports", "busy").await;
    release(first, "exports").await;
    assert!(second.number("try permit exports", "taken").await > earlier);
    expect(first, "try permit exports", "busy").await;
}

/// A value with characters that stores escape.
pub(crate) fn text() -> String {
    "Zoë said:\t\"it's 100 % {done}\" \\ ".repeat(20) + "end"
}

pub(crate) async fn values_are_read_whole(_: &Store, first: &mut Worker, second: &mut Worker) {
    let text = text();
    for key in keys() {
        expect(second, &format!("get {key}"), "none").await;
        expect(first, &format!("set {key} {text}"), "set").await;
        expect(second, &format!("get {key}"), &text).await;
        expect(second, &format!("set {key} short"), "set").await;
        expect(first, &format!("get {key}"), "short").await;
    }
}

pub(crate) async fn a_tick_runs_once(_: &Store, first: &mut Worker, second: &mut Worker) {
    expect(first, "once report 1000", "ran").await;
    expect(second, "once report 1000", "done").await;
    expect(second, "once report 2000", "ran").await;
    expect(first, "once report 2000", "done").await;
    expect(first, "once report 1000", "done").await;
}

pub(crate) async fn jobs_are_listed_with_details(_: &Store, first: &mut Worker, second: &mut Worker) {
    let (one, two) = (first.pid(), second.pid());
    expect(first, "once report 1000", "ran").await;
    expect(second, "once Zoë 2000", "ran").await;
    for peer in [&mut *first, &mut *second] {
        expect(peer, "jobs", &format!("Zoë:2000:{two} report:1000:{one}")).await;
    }
    expect(second, "once report 3000", "ran").await;
    expect(first, "forget Zoë", "true").await;
    for peer in [first, second] {
        expect(peer, "jobs", &format!("report:3000:{two}")).await;
    }
}

pub(crate) async fn a_pool_is_shared(_: &Store, first: &mut Worker, second: &mut Worker) {
    let member = async |peer: &mut Worker, tenant: &str| {
        let answer = peer.ask(&format!("member licences {tenant}")).await;
        let (member, token) = answer.split_once(' ').unwrap_or_else(|| panic!("{answer}"));
        (member.to_owned(), token.parse::<u64>().unwrap())
    };
    expect(first, "assign licences CAD-1 CAD-2 Zoë:{3}", "assigned").await;
    expect(second, "members licences", "CAD-1 CAD-2 Zoë:{3}").await;
    let held = [member(second, "a").await, member(first, "b").await, member(first, "c").await];
    assert_eq!(held.iter().map(|(member, _)| member).collect::<HashSet<_>>().len(), 3, "{held:?}");
    expect(second, "member licences d", "busy").await;
    release(first, "licences").await;
    release(first, "licences").await;
    // The member of `c` has been free for longer, so only the stored affinity selects that of `b`.
    let (again, token) = member(second, "b").await;
    assert!(again == held[1].0 && token > held[1].1, "{again} {token} after {held:?}");
}

pub(crate) async fn macros_build_equal_keys(_: &Store, first: &mut Worker, second: &mut Worker) {
    let keys = first.ask("macros").await;
    assert!(keys.starts_with("tasklock:team=acme,user=7 "), "{keys}");
    expect(second, "macros", &keys).await;
}
