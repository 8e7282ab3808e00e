//! Bodies that acquire two locks in opposite order.

use tasklock::{LockError, Locker, Observed, Observer};

use crate::eventually;

/// Runs a body under `held`. It waits until another task holds `wanted`, and acquires that lock, too.
pub(crate) async fn nest(lock: &Locker, held: &str, wanted: &str) -> Result<(), LockError> {
    let body = async {
        eventually("the other lock is held", async || lock.inspect(wanted).await.is_ok_and(|state| !state.is_free()))
            .await;
        lock.synchronized(wanted, async {}).await
    };
    lock.synchronized(held, body).await?
}

/// Prints each deadlock: the process ID, the held key and the wanted key of each body.
pub(super) struct Deadlocks;

impl Observer for Deadlocks {
    fn observe(&self, event: &Observed<'_>) {
        let Observed::Deadlock { cycle, .. } = event else { return };
        let pid = |holder: &str| holder.rsplit(':').next().unwrap_or_default().to_owned();
        let bodies: Vec<_> =
            cycle.iter().map(|body| format!("{} {} {}", pid(&body.holder), body.holds, body.wants)).collect();
        println!("deadlock {}", bodies.join(", "));
    }
}
