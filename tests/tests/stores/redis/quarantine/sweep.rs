//! Each command of the check meets each fault: once, and always.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use tasklock::{LockError, Locker, connector};
use tasklock_tests::{eventually, logged, servers::RedisServer};

use super::{
    UNPROTECTED, checked_locker,
    evictions::{cache, fill},
    hold, locker, mark, pretend_restart, refusal,
    relay::{Action, Relay, is_mark_script, without_info_in_scripts},
};

const BUSY: Action = Action::Fail("BUSY Redis is busy running a script");
const LOADING: Action = Action::Fail("LOADING Redis is loading the dataset in memory");
const FORBIDDEN: Action = Action::Fail("NOPERM this user has no permissions to run this command");
/// The error of a proxy whose server is away.
const UNKNOWN_ERROR: Action = Action::Fail("upstream failure");
/// The faults that do not look transient.
const PERMANENT: [Action; 6] = [
    FORBIDDEN,
    Action::Fail("ERR unknown command"),
    UNKNOWN_ERROR,
    Action::Answer("return 'OK'"),
    Action::Answer("return {}"),
    Action::Answer("return false"),
];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Command {
    Script,
    /// The plain `INFO`, on a server that forbids it in scripts.
    Info,
    /// The script that counts evictions.
    Count,
    /// `INFO stats`, on a server that forbids `INFO` in scripts.
    PlainCount,
    MyId,
    /// `CLUSTER NODES`, on a server without `CLUSTER MYID`.
    Nodes,
    Slots,
}

impl Command {
    fn is(self, words: &[String]) -> bool {
        match self {
            Command::Script => is_mark_script(words),
            Command::Info => words == ["INFO"],
            Command::Count => words[0] == "EVAL" && words[1].contains("'stats'"),
            Command::PlainCount => words == ["INFO", "stats"],
            Command::MyId => words == ["CLUSTER", "MYID"],
            Command::Nodes => words == ["CLUSTER", "NODES"],
            Command::Slots => words == ["CLUSTER", "SLOTS"],
        }
    }

    /// Treats the other commands so that the check needs this one.
    fn treat_other(self, words: &[String]) -> Action {
        match self {
            Command::Info | Command::PlainCount => without_info_in_scripts(words),
            Command::Nodes if Command::MyId.is(words) => Action::Fail("ERR command is not allowed"),
            // The documented user may not run this command.
            Command::MyId if Command::Nodes.is(words) => FORBIDDEN,
            _ => Action::Pass,
        }
    }
}

/// A server with a mark, behind a relay.
struct Cell {
    command: Command,
    server: RedisServer,
    relay: Relay,
}

impl Cell {
    async fn start(command: Command) -> Self {
        if matches!(command, Command::MyId | Command::Nodes | Command::Slots) {
            let (server, relay) = Relay::with_cluster().await;
            hold(&locker(&relay.url(), "1h").await, "first").await.release().await.unwrap();
            return Cell { command, server, relay };
        }
        let server = cache();
        mark(&server).await;
        let cell = Cell { command, relay: Relay::to(&server).await, server };
        cell.heal();
        cell
    }

    /// Lets `fault` hit the command if `hits` accepts its number, which starts at 0. Returns the count of the command.
    fn inject(&self, fault: &Action, hits: impl Fn(usize) -> bool + Send + 'static) -> Arc<AtomicUsize> {
        let count = Arc::new(AtomicUsize::new(0));
        let (command, fault, counter) = (self.command, fault.clone(), count.clone());
        self.relay.follow(move |words| {
            let is_hit = command.is(words) && hits(counter.fetch_add(1, SeqCst));
            if is_hit { fault.clone() } else { command.treat_other(words) }
        });
        count
    }

    fn heal(&self) {
        self.inject(&Action::Pass, |_| false);
    }

    /// Returns a client whose check has worked.
    async fn protected(&self, quarantine: &str) -> Locker {
        checked_locker(&self.relay.url(), quarantine).await
    }

    /// Returns a client whose first attempt will check the mark.
    async fn connect(&self, quarantine: &str) -> Result<Locker, LockError> {
        connector(format!("{}?timeout=30s&quarantine={quarantine}", self.relay.url())).await?.build()
    }
}

/// A new client of a restarted server meets the fault at the first call of the command, then at the second, and so on.
async fn once(command: Command, faults: &[Action]) {
    let cell = Cell::start(command).await;
    pretend_restart(&cell.server).await;
    let (log, _gathering) = logged();
    for fault in faults {
        for number in 0.. {
            println!("{fault:?} at call {number}");
            let count = cell.inject(fault, move |call| call == number);
            let lock = match cell.connect("1h").await {
                // The discovery of a cluster shares this command.
                Err(_) if command == Command::Slots => cell.connect("1h").await.unwrap(),
                connected => connected.unwrap(),
            };
            refusal(&lock, "job").await;
            let was_hit = count.load(SeqCst) > number;
            lock.shutdown().await;
            if !was_hit {
                assert!(number > 0, "the check has not sent {command:?}");
                break;
            }
        }
    }
    assert_eq!(log.count(UNPROTECTED), 0, "{:?}", log.lines());
}

/// The fault hits the count that follows the first attempt after an eviction.
async fn once_after_an_eviction(command: Command, faults: &[Action]) {
    for fault in faults {
        println!("{fault:?}");
        let cell = Cell::start(command).await;
        let lock = cell.protected("1h").await;
        fill(&cell.server).await;
        cell.inject(fault, |call| call == 0);
        refusal(&lock, "job").await;
    }
}

/// Lets the fault hit each call of the command. Only the discovery of a cluster keeps its `CLUSTER SLOTS`.
async fn connect_with_lasting_fault(cell: &Cell, fault: &Action) -> Locker {
    println!("{fault:?}");
    let spared = usize::from(cell.command == Command::Slots);
    cell.inject(fault, move |call| call >= spared);
    cell.connect("1h").await.unwrap()
}

async fn always_permanent(command: Command) {
    let cell = Cell::start(command).await;
    for fault in &PERMANENT {
        let (log, _gathering) = logged();
        let lock = connect_with_lasting_fault(&cell, fault).await;
        for _ in 0..3 {
            lock.acquire_if_free("job").await.unwrap().unwrap().release().await.unwrap();
        }
        assert_eq!((log.count(UNPROTECTED), log.count("`quarantine=0`")), (1, 1), "{:?}", log.lines());
        lock.shutdown().await;
    }
}

/// Without the count, a whole check follows each attempt.
async fn always_without_count(command: Command) {
    for fault in [BUSY, FORBIDDEN, Action::Answer("return 'OK'")] {
        let cell = Cell::start(command).await;
        let lock = connect_with_lasting_fault(&cell, &fault).await;
        lock.acquire_if_free("job").await.unwrap().unwrap().release().await.unwrap();
        fill(&cell.server).await;
        refusal(&lock, "job").await;
    }
}

/// Declares one test for each command.
macro_rules! for_commands {
    ($test:ident($command:ident) $body:block: $($name:ident $variant:ident)+) => {
        mod $test {
            use super::*;

            $(
                #[tokio::test]
                async fn $name() {
                    let $command = Command::$variant;
                    $body
                }
            )+
        }
    };
}

for_commands! { one_error_or_odd_answer_hides_no_restart(command) {
    once(command, &[&PERMANENT[..], &[BUSY, LOADING]].concat()).await;
}: script Script info Info }

for_commands! { one_closed_connection_hides_no_restart(command) {
    once(command, &[Action::Close]).await;
}: script Script info Info count Count }

for_commands! { one_fault_hides_no_eviction(command) {
    once_after_an_eviction(command, &[FORBIDDEN, Action::Answer("return 'OK'"), Action::Close]).await;
}: count Count plain_count PlainCount }

for_commands! { a_lasting_error_or_odd_answer_gives_locks_and_a_warning(command) {
    always_permanent(command).await;
}: script Script info Info myid MyId nodes Nodes slots Slots }

for_commands! { a_count_that_always_fails_costs_no_protection(command) {
    always_without_count(command).await;
}: count Count plain_count PlainCount }

/// The server has answered no attempt yet, so it may simply be away.
#[tokio::test]
async fn a_proxy_whose_server_is_away_during_connect_costs_no_protection() {
    let cell = Cell::start(Command::Script).await;
    pretend_restart(&cell.server).await;
    cell.inject(&UNKNOWN_ERROR, |_| true);
    let lock = checked_locker(&cell.relay.url(), "1h").await;
    cell.heal();
    refusal(&lock, "job").await;
}

#[tokio::test]
async fn no_fault_ends_a_quarantine() {
    let cell = Cell::start(Command::Script).await;
    pretend_restart(&cell.server).await;
    let lock = cell.protected("1h").await;
    // A check sends the script at most twice, so the first check has then ended.
    let count = cell.inject(&FORBIDDEN, |_| true);
    eventually("a check has failed", async || count.load(SeqCst) > 2).await;
    refusal(&lock, "job").await;
}

#[cfg(feature = "stress")]
mod long {
    use std::time::{Duration, Instant};

    use tasklock_tests::soon;

    use super::*;
    use crate::quarantine::assert_names;

    const TRANSIENT: [Action; 3] = [BUSY, LOADING, Action::Close];

    /// The parts of the error for a failed check.
    const NAMES_THE_CHECK: [&str; 2] = ["the check for a quarantine", "`quarantine=0`"];

    async fn always_transient(command: Command, faults: &[Action]) {
        let cell = Cell::start(command).await;
        for fault in faults {
            let lock = connect_with_lasting_fault(&cell, fault).await;
            let wait = lock.key("job").patience(Duration::from_secs(2));
            assert_names(&soon("the waiter gives up", wait.acquire()).await.unwrap_err(), NAMES_THE_CHECK);
            assert_names(&lock.acquire_if_free("other").await.unwrap_err(), NAMES_THE_CHECK);

            let spared = usize::from(command == Command::Slots);
            cell.inject(fault, move |call| call >= spared);
            let unprotected = cell.connect("0").await.unwrap();
            soon("a lock without the check", unprotected.synchronized("free", async {})).await.unwrap();

            cell.heal();
            soon("a lock after the fault", lock.synchronized("free", async {})).await.unwrap();
            lock.shutdown().await;
        }
    }

    for_commands! { one_fault_hides_no_restart(command) {
        once(command, &[&PERMANENT[..], &TRANSIENT].concat()).await;
    }: myid MyId nodes Nodes slots Slots }

    for_commands! { one_fault_hides_no_eviction(command) {
        once_after_an_eviction(command, &[&PERMANENT[..], &TRANSIENT].concat()).await;
    }: count Count plain_count PlainCount script Script }

    for_commands! { a_lasting_transient_fault_gives_an_error_that_names_the_check(command) {
        always_transient(command, &TRANSIENT).await;
    }: script Script info Info myid MyId nodes Nodes slots Slots }

    for_commands! { a_count_that_always_closes_the_connection_gives_an_error_that_names_the_check(command) {
        always_transient(command, &[Action::Close]).await;
    }: count Count plain_count PlainCount }

    #[tokio::test]
    async fn a_check_that_has_worked_must_fail_for_a_whole_quarantine() {
        let cell = Cell::start(Command::Script).await;
        let patient = cell.protected("1h").await;
        let lock = cell.protected("2s").await;
        let (log, _gathering) = logged();
        let start = Instant::now();
        cell.inject(&UNKNOWN_ERROR, |_| true);
        cell.relay.proxy.cut();
        let _guard = soon("a lock", lock.key("job").patience(Duration::from_secs(60)).acquire()).await.unwrap();
        assert!(start.elapsed() >= Duration::from_secs(2));
        assert_eq!(log.count(UNPROTECTED), 1, "{:?}", log.lines());
        assert_names(&patient.acquire_if_free("free").await.unwrap_err(), NAMES_THE_CHECK);
    }

    #[tokio::test]
    async fn the_protection_returns_when_the_check_works_again() {
        for fault in [FORBIDDEN, UNKNOWN_ERROR] {
            let cell = Cell::start(Command::Script).await;
            let lock = connect_with_lasting_fault(&cell, &fault).await;
            hold(&lock, "job").await.release().await.unwrap();
            pretend_restart(&cell.server).await;
            cell.heal();
            let is_quarantined = async || lock.acquire_if_free("job").await.is_err_and(|error| error.is_quarantined());
            eventually("a regular check finds the restart", is_quarantined).await;
        }
    }

    /// A proxy keeps the client's connection open while its server restarts.
    #[tokio::test]
    async fn after_a_failed_regular_check_the_next_attempt_checks_the_mark() {
        let cell = Cell::start(Command::Script).await;
        let lock = cell.protected("1h").await;
        let count = cell.inject(&UNKNOWN_ERROR, |call| call < 2);
        eventually("a regular check has failed", async || count.load(SeqCst) >= 2).await;
        pretend_restart(&cell.server).await;
        refusal(&lock, "job").await;
    }

    #[tokio::test]
    async fn an_uptime_that_never_rises_gives_locks_and_a_warning() {
        const INFO: &str = r"return (redis.call('INFO'):gsub('uptime_in_seconds:%d+', 'uptime_in_seconds:0'))";
        let server = RedisServer::start();
        let relay = Relay::to(&server).await;
        relay.follow(|words| if words == ["INFO"] { Action::Answer(INFO) } else { without_info_in_scripts(words) });
        let (log, _gathering) = logged();
        let lock = soon("a connection", locker(&relay.url(), "1h")).await;
        soon("a lock", hold(&lock, "job")).await.release().await.unwrap();
        assert_eq!(log.count(UNPROTECTED), 1, "{:?}", log.lines());
    }
}
