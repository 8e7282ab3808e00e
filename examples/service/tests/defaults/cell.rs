//! One cell of the table: a ledger, three instances of the service, and their clients.

use std::{
    array, env, io,
    path::{self, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use tasklock_tests::{
    Random, eventually,
    servers::{Folder, PATIENCE, Process, Server, accepts, free_port, program},
    soon,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep, timeout},
};

use crate::ledger::{ACCOUNTS, Figures, Ledger};

pub(crate) const INSTANCES: usize = 3;
/// Three for each account, so that a holder usually has a waiter.
const CLIENTS: u64 = 3 * ACCOUNTS;
/// A client's pause after a call that has failed, or has reached no instance.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After the event, each client makes this many calls. Nine tenths of them must succeed within [`IN_TIME`].
const LAST_CALLS: u64 = 5;
const IN_TIME: Duration = Duration::from_secs(10);
/// The further clients of a traffic spike. Their calls take longer than their timeout, even if no body is cancelled.
const SPIKE_CLIENTS: u64 = 30 * ACCOUNTS;
const SPIKE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(crate) enum Route {
    /// A deposit under `#[synchronized]`.
    Attribute,
    /// A deposit under `LockLayer`.
    Layer,
    /// A debit and a credit, under the locks of both accounts.
    Transfer,
}

/// A request, and what its client does next.
#[derive(Clone, Copy)]
pub(crate) enum Call {
    /// The client waits for the response.
    Stays(Route),
    /// The client disconnects during the commit.
    Leaves(Route),
}

/// The length of a leader's work.
pub(crate) enum Terms {
    /// The work returns after about a second.
    Short,
    /// The work runs until it is cancelled.
    Endless,
}

pub(crate) struct Cell {
    instances: [Instance; INSTANCES],
    ledger: Ledger,
    is_over: AtomicBool,
    successful_calls: AtomicI64,
    failed_calls: AtomicI64,
    departures: AtomicI64,
}

impl Cell {
    /// Starts the service with the plain address of this store.
    pub(crate) async fn on(store: &impl Server, terms: Terms) -> Arc<Self> {
        Self::at(store.plain_url(), store.environment(), terms).await
    }

    pub(crate) async fn at(url: String, mut variables: Vec<(&str, String)>, terms: Terms) -> Arc<Self> {
        let ledger = Ledger::start().await;
        let updates_per_term = match terms {
            Terms::Short => 10,
            Terms::Endless => u32::MAX,
        };
        variables.push(("TASKLOCK_URL", url));
        variables.push(("LEDGER_URL", ledger.server.admin_url()));
        variables.push(("UPDATES_PER_TERM", updates_per_term.to_string()));
        Arc::new(Cell {
            instances: array::from_fn(|_| Instance::start(&variables)),
            ledger,
            is_over: AtomicBool::new(false),
            successful_calls: AtomicI64::new(0),
            failed_calls: AtomicI64::new(0),
            departures: AtomicI64::new(0),
        })
    }

    /// Repeats `event` until enough has happened, while the clients make random calls of `traffic`. Then prints the figures, and
    /// checks what every row must keep: the ledger is right, and work resumes.
    pub(crate) async fn run(
        self: &Arc<Self>,
        traffic: &[Call],
        is_enough: fn(&Figures) -> bool,
        event: impl AsyncFn(),
    ) -> Figures {
        let start = Instant::now();
        let clients: JoinSet<u64> =
            (0..CLIENTS).map(|client| self.clone().make_calls(client, traffic.to_vec())).collect();
        let mut has_enough = false;
        while !has_enough && start.elapsed() < 2 * PATIENCE {
            event().await;
            has_enough = is_enough(&self.figures().await);
        }
        self.is_over.store(true, Relaxed);
        let resumed = 100 * clients.join_all().await.iter().sum::<u64>() / (CLIENTS * LAST_CALLS);

        let figures = self.figures().await;
        println!("{figures}; {resumed} % of the calls succeed afterwards; {} s", start.elapsed().as_secs());
        assert!(figures.is_safe(), "the locks have not protected the ledger\n{}", self.logs());
        assert!(has_enough, "too little has happened to prove anything\n{}", self.logs());
        assert!(resumed >= 90, "work has not resumed\n{}", self.logs());
        figures
    }

    /// Returns how many calls succeed within this time.
    pub(crate) async fn successes_within(&self, time: Duration) -> i64 {
        let before = self.successful_calls.load(Relaxed);
        sleep(time).await;
        self.successful_calls.load(Relaxed) - before
    }

    /// Starts clients that give up after a timeout, and retry at once. They stop when the result is dropped.
    pub(crate) fn spike(self: &Arc<Self>) -> JoinSet<()> {
        let keep_calling = async |cell: Arc<Self>, client| {
            let mut random = Random::new(client);
            for number in 0..u64::MAX {
                let route = random.one_of(&[Route::Attribute, Route::Layer]);
                _ = timeout(SPIKE_TIMEOUT, cell.make_call(&mut random, Call::Stays(route), client, number)).await;
            }
        };
        (CLIENTS..CLIENTS + SPIKE_CLIENTS).map(|client| keep_calling(self.clone(), client)).collect()
    }

    /// Waits until an instance commits the first half of a transfer.
    pub(crate) async fn until_debit(&self, instance: usize) {
        soon("a transfer", self.ledger.until_committing(&format!("debit {instance}-%"))).await;
    }

    /// Waits until the clients have made this many further updates.
    pub(crate) async fn until_updates(&self, count: i64) {
        let goal = self.figures().await.updates + count;
        eventually("the clients make updates", async || self.figures().await.updates >= goal).await;
    }

    /// Sends SIGTERM to an instance, waits for its end, and starts its successor.
    pub(crate) async fn replace(self: &Arc<Self>, instance: usize) {
        let cell = self.clone();
        let replace = move || {
            cell.instances[instance].process.stop();
            cell.instances[instance].process.restart();
        };
        spawn_blocking(replace).await.expect("a new instance");
    }

    pub(crate) async fn replace_all(self: &Arc<Self>) {
        for instance in 0..INSTANCES {
            self.replace(instance).await;
        }
    }

    /// The last lines of each instance's output.
    pub(crate) fn logs(&self) -> String {
        let mut text = String::new();
        for (number, instance) in self.instances.iter().enumerate() {
            let log = instance.process.log();
            let older = log.lines().count().saturating_sub(3);
            text.extend(log.lines().skip(older).map(|line| format!("instance {number}: {line}\n")));
        }
        text
    }

    async fn figures(&self) -> Figures {
        self.ledger.figures(self.failed_calls.load(Relaxed), self.departures.load(Relaxed)).await
    }

    /// One client. It always finishes its call, so that the end of a row cancels no transfer. Returns how many of its last
    /// calls have succeeded in time.
    async fn make_calls(self: Arc<Self>, client: u64, traffic: Vec<Call>) -> u64 {
        let mut random = Random::new(client);
        let mut numbers = 0..u64::MAX;
        for number in numbers.by_ref().take_while(|_| !self.is_over.load(Relaxed)) {
            let call = random.one_of(&traffic);
            self.make_call(&mut random, call, client, number).await;
        }
        let mut in_time = 0;
        for number in numbers.take(LAST_CALLS as usize) {
            let (Call::Stays(route) | Call::Leaves(route)) = random.one_of(&traffic);
            let start = Instant::now();
            let has_succeeded = self.make_call(&mut random, Call::Stays(route), client, number).await;
            in_time += u64::from(has_succeeded && start.elapsed() < IN_TIME);
        }
        in_time
    }

    /// Calls a random instance, and returns whether that has succeeded.
    async fn make_call(&self, random: &mut Random, call: Call, client: u64, number: u64) -> bool {
        let instance = random.next(INSTANCES as u64) as usize;
        // A load balancer would skip an instance that is down, so this is no failed call.
        let Ok(stream) = TcpStream::connect(("127.0.0.1", self.instances[instance].port)).await else {
            sleep(RETRY_PAUSE).await;
            return false;
        };
        let name = format!("{instance}-{client}-{number}");
        if soon("a response", self.call(stream, call, client % ACCOUNTS, &name)).await.is_err() {
            self.failed_calls.fetch_add(1, Relaxed);
            sleep(RETRY_PAUSE).await;
            return false;
        }
        self.successful_calls.fetch_add(1, Relaxed);
        true
    }

    async fn call(&self, mut stream: TcpStream, call: Call, account: u64, name: &str) -> io::Result<()> {
        let (Call::Stays(route) | Call::Leaves(route)) = call;
        let path = match route {
            Route::Attribute => format!("attribute/{account}"),
            Route::Layer => format!("layer/{account}"),
            // The accounts form pairs, whose transfers go in both directions.
            Route::Transfer => format!("transfer/{account}/{}", account ^ 1),
        };
        let request = format!("POST /{path}/{name} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;

        let (own_commit, mut response) = (format!("% {name}"), String::new());
        tokio::select! {
            read = stream.read_to_string(&mut response) => {
                read?;
                if !response.starts_with("HTTP/1.1 200 ") {
                    return Err(io::Error::other(response));
                }
            }
            () = self.ledger.until_committing(&own_commit), if matches!(call, Call::Leaves(_)) => {
                drop(stream);
                // A delayed client may have missed the commit, and then its departure does not count.
                let was_in_time = self.ledger.is_committing(&own_commit).await;
                self.departures.fetch_add(was_in_time.into(), Relaxed);
            }
        }
        Ok(())
    }
}

struct Instance {
    process: Process,
    port: u16,
}

impl Instance {
    fn start(variables: &[(&str, String)]) -> Self {
        let service = env::var_os("TASKLOCK_TEST_SERVICE").map_or(env!("CARGO_BIN_EXE_ledger").into(), PathBuf::from);
        let port = free_port();
        // Like Kubernetes, `timeout` passes SIGTERM on, and kills a service that is still running 30 s later.
        let mut command = program("timeout");
        command.args(["--foreground", "--kill-after=30", "1h"]).arg(path::absolute(service).expect("a path"));
        command.envs(variables.iter().cloned()).env("ADDR", format!("127.0.0.1:{port}"));
        Instance { process: Process::start(Folder::for_server(), command, move || accepts(port)), port }
    }
}
