//! The loads on one busy lock. `benches/dlock` includes this file, too.

use std::{cell::Cell, error::Error, rc::Rc, time::Duration};

use tokio::{
    task::{JoinSet, LocalSet},
    time::{Instant, sleep, sleep_until},
};

type Failure = Box<dyn Error + Send + Sync>;

/// Each client has connections and state of its own, as a process has.
pub(crate) const CLIENTS: usize = 4;
const HOLD: Duration = Duration::from_millis(50);
/// The mean time between two calls of all clients together.
const GAP: Duration = Duration::from_millis(100);

/// The body of one call.
#[derive(Default)]
pub(crate) struct Turn(Cell<Option<Instant>>);

impl Turn {
    pub(crate) async fn hold(&self) {
        self.0.set(Some(Instant::now()));
        sleep(HOLD).await;
    }
}

/// Runs a load for this time. Each client holds a turn under the lock.
///
/// - `arrivals`: calls come at random times. Returns the wait of each call in ms.
/// - `crowd`: two tasks of each client call without a pause. Returns the turns of each client.
pub(crate) async fn run<C>(load: &str, span: Duration, clients: [C; CLIENTS]) -> Result<Vec<f64>, Failure>
where
    C: AsyncFn(&Turn) -> Result<(), Failure> + 'static,
{
    let (clients, end) = (clients.map(Rc::new), Instant::now() + span);
    let tasks = LocalSet::new();
    if load == "crowd" {
        tasks.run_until(crowd(&clients, end)).await
    } else {
        tasks.run_until(arrivals(&clients, end)).await
    }
}

async fn arrivals<C>(clients: &[Rc<C>], end: Instant) -> Result<Vec<f64>, Failure>
where
    C: AsyncFn(&Turn) -> Result<(), Failure> + 'static,
{
    // Every library gets the same calls.
    let mut generator = fastrand::Rng::with_seed(1);
    let mut random = || generator.f64();
    let (mut calls, mut due) = (JoinSet::new(), Instant::now());
    while due < end {
        let client = clients[(random() * CLIENTS as f64) as usize].clone();
        calls.spawn_local(async move {
            let (turn, start) = (Turn::default(), Instant::now());
            client(&turn).await?;
            Ok((turn.0.get().ok_or("the body has not run")? - start).as_secs_f64() * 1e3)
        });
        due += GAP.mul_f64(-(1.0 - random()).ln());
        sleep_until(due).await;
    }
    calls.join_all().await.into_iter().collect()
}

async fn crowd<C>(clients: &[Rc<C>], end: Instant) -> Result<Vec<f64>, Failure>
where
    C: AsyncFn(&Turn) -> Result<(), Failure> + 'static,
{
    let mut tasks = JoinSet::new();
    for (number, client) in clients.iter().cloned().enumerate().flat_map(|client| [client.clone(), client]) {
        tasks.spawn_local(async move {
            let mut turns = 0.0;
            while Instant::now() < end {
                client(&Turn::default()).await?;
                turns += 1.0;
            }
            Ok::<_, Failure>((number, turns))
        });
    }
    let mut turns = vec![0.0; CLIENTS];
    for task in tasks.join_all().await {
        let (number, own) = task?;
        turns[number] += own;
    }
    Ok(turns)
}
