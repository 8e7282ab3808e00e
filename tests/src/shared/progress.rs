//! The table of progress: each kind of waiter starts soon, however its way becomes free.
//!
//! A row is a kind of lock, whose caller waits or repeats a try. A column says how the last lease in its way ends. Where a row has two
//! holders, each column runs once for the oldest and once for the youngest.
//!
//! No cell measures time. The waiter's backend loses its slow polls (`client.rs`), so a waiter that needs them never starts. Other polls
//! and tries are counted (`cell.rs`), and a busy machine only makes them fewer.

mod cell;
mod client;

use futures_util::{StreamExt as _, future::LocalBoxFuture, stream};

use self::cell::{Cell, Clients};
use crate::{Scene, servers::Server};

/// Begins a transaction with this statement. The result commits it.
pub type Begin<'a> = &'a dyn Fn(String) -> LocalBoxFuture<'a, Commit>;

/// The future that commits a transaction.
#[allow(missing_debug_implementations)]
pub struct Commit(pub LocalBoxFuture<'static, ()>);

/// Cells mostly wait, so many run at once.
const AT_ONCE: usize = 48;
const KINDS: [Kind; 6] = [Kind::Exclusive, Kind::Writer, Kind::Reader, Kind::Permit, Kind::All, Kind::Any];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Exclusive,
    /// Behind two readers.
    Writer,
    /// Behind a writer.
    Reader,
    /// Both permits are taken, and one of them stays so.
    Permit,
    /// Both keys are held.
    All,
    /// Both keys are held, and one of them stays so.
    Any,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Caller {
    Waits,
    RepeatsTries,
}

/// How the last lease in the waiter's way ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Release,
    /// The waiter arrives after the release, and so gets no notification.
    EarlierRelease,
    Expiry,
    Break,
    TicketRelease,
}

/// What still delays the waiter after that end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Obstacle {
    None,
    /// A waiter ahead keeps its connection, but never takes its turn.
    FrozenWaiter,
    /// The holder has checked its token, and commits only after the waiter has polled.
    Transaction,
}

/// The columns for all stores.
pub async fn every_waiter_starts_when_its_way_is_free(server: &dyn Server) {
    let columns = [
        (End::Expiry, Obstacle::FrozenWaiter),
        (End::Expiry, Obstacle::None),
        (End::Release, Obstacle::FrozenWaiter),
        (End::Release, Obstacle::None),
        (End::Break, Obstacle::None),
        (End::TicketRelease, Obstacle::None),
    ];
    run(server, &columns, None).await;
}

/// The columns for PostgreSQL, where a transaction can outlast its lease.
pub async fn every_waiter_starts_after_a_commit(server: &dyn Server, begin: Begin<'_>) {
    let columns = [End::Expiry, End::Release, End::EarlierRelease].map(|end| (end, Obstacle::Transaction));
    run(server, &columns, Some(begin)).await;
}

async fn run(server: &dyn Server, columns: &[(End, Obstacle)], begin: Option<Begin<'_>>) {
    let clients = Clients::connect(&Scene::on(server)).await;
    let mut cells = Vec::new();
    for &(end, obstacle) in columns {
        for kind in KINDS {
            for caller in [Caller::Waits, Caller::RepeatsTries] {
                cells.extend((0..kind.holders()).map(|holder| Cell { kind, caller, end, holder, obstacle }));
            }
        }
    }
    cells.retain(|cell| clients.support(cell));
    let at_once = if server.is_slow() { AT_ONCE / 4 } else { AT_ONCE };
    let runs = stream::iter(&cells).map(async |cell| {
        let failure = cell.run(&clients, begin).await.err()?;
        Some(format!("{cell:?}: {failure}"))
    });
    let outcomes: Vec<_> = runs.buffer_unordered(at_once).collect().await;
    let failures: Vec<_> = outcomes.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{} of {} cells fail:\n{}", failures.len(), cells.len(), failures.join("\n"));
}
