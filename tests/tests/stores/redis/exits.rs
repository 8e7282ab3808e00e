//! A synchronous program exits directly after it has dropped its guard.

use std::{
    env,
    future::ready,
    process::Command,
    sync::LazyLock,
    time::{Duration, Instant},
};

use tasklock::{Ticket, blocking};
use tasklock_tests::{
    child::{in_own_process, is_child},
    servers::{Fate, Proxy, RedisServer, Remote, Side},
};

static LOCK: LazyLock<blocking::Locker> = LazyLock::new(|| blocking::connect(env::var("STORE").unwrap()).unwrap());

fn drop_a_guard(kind: &str) {
    match kind {
        "one" => drop(LOCK.acquire(kind).unwrap()),
        "all" => drop(LOCK.all([kind, "a"]).acquire().unwrap()),
        "reentrant" => drop([(); 2].map(|()| LOCK.reentrant(kind, "owner").acquire().unwrap())),
        "panic" => assert!(std::panic::catch_unwind(|| LOCK.synchronized(kind, || panic!("of the body"))).is_err()),
        _ => {
            let ticket = Ticket::new(Duration::from_secs(600)).unwrap();
            LOCK.acquire(kind).unwrap().park(&ticket, "").unwrap();
            drop(LOCK.ticket(kind, &ticket).resume().unwrap());
        }
    }
}

#[test]
fn the_lock_is_free_or_parked_when_the_process_has_ended() {
    let program = || drop_a_guard(&env::var("KIND").unwrap());
    if is_child() {
        return program();
    }
    let server = RedisServer::start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let delay = |_: &[u8]| ready(Fate::Delay(Duration::from_millis(50)));
    let proxy = runtime.block_on(Proxy::deciding(server.port(), Side::Client, delay));
    let lock = blocking::connect(server.url_at(server.port())).unwrap();
    for kind in ["one", "all", "reentrant", "panic", "ticket"] {
        let prepare = |child: &mut Command| _ = child.env("STORE", server.url_at(proxy.port())).env("KIND", kind);
        in_own_process(prepare, program);
        let is_parked = lock.inspect(kind).unwrap().holder.map(|holder| holder.owner.is_parked());
        assert_eq!(is_parked, (kind == "ticket").then_some(true), "{kind}");
    }
}

/// The drop of the locker's last guard and the drop of a blocking guard both wait for the release, at most for 2 s.
#[test]
fn the_last_guard_waits_only_once_for_a_server_that_hangs() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let proxy = runtime.block_on(Proxy::to(server.port()));
    let guard = blocking::connect(server.url_at(proxy.port())).unwrap().acquire("job").unwrap();
    proxy.freeze();
    let start = Instant::now();
    drop(guard);
    assert_eq!(start.elapsed().as_secs(), 2, "{:?}", start.elapsed());
}
