//! Measures how long the server does not answer other clients.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tasklock::redis::{self, Client};
use tasklock_tests::servers::RedisServer;

use crate::{stats::micros, subject::Failure};

/// Sends PINGs on a thread and a connection of its own.
pub(super) struct Pings {
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<Result<(f64, usize), redis::RedisError>>,
}

impl Pings {
    pub(super) fn start(server: &RedisServer) -> Result<Self, Failure> {
        let mut connection = Client::open(server.plain_url())?.get_connection()?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            let (mut longest, mut count) = (0.0_f64, 0);
            while !stopped.load(Ordering::Relaxed) {
                let sent = Instant::now();
                redis::cmd("PING").query::<String>(&mut connection)?;
                longest = longest.max(micros(sent.elapsed()) / 1000.0);
                count += 1;
                thread::sleep(Duration::from_micros(200));
            }
            Ok((longest, count))
        });
        Ok(Pings { stop, thread })
    }

    /// Returns the longest time to an answer, in milliseconds, and the number of PINGs.
    pub(super) fn stop(self) -> Result<(f64, usize), Failure> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(self.thread.join().map_err(|_| "the pinging thread panicked")??)
    }
}
