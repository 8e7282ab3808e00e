//! The name of this holder, and the holder that this process waits for.

use std::{convert::Infallible, time::Duration};

use tasklock::{Locker, inspect::Owner};
use tokio::time::sleep;

/// Precedes the number of permits at the end of a holder's name. The name carries that number, because no store keeps
/// it.
const PERMITS: &str = " --permits ";
/// Delay before the first poll of the holders. A free lock is acquired within this time.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns this process as others see it.
pub(crate) fn this_owner(name: Option<&str>, permits: Option<u32>) -> Owner {
    let owner = name.map_or_else(Owner::this_process, Owner::named);
    permits.map_or(owner.clone(), |permits| Owner::named(format!("{}{PERMITS}{permits}", owner.name())))
}

/// Returns the name of a holder, and its `--permits` if it is a command that has some.
pub(crate) fn name_and_permits(owner: &Owner) -> (&str, Option<u32>) {
    let split = owner.name().rsplit_once(PERMITS).and_then(|(name, permits)| Some((name, permits.parse().ok()?)));
    split.map_or((owner.name(), None), |(name, permits)| (name, Some(permits)))
}

/// Says which holders have the lock, whenever they change while this process waits.
pub(crate) async fn announce(lock: &Locker, key: &str, waits: impl Fn() -> bool) -> Infallible {
    let this = Owner::this_process();
    let mut said = Vec::new();
    sleep(FIRST_POLL_DELAY).await;
    loop {
        if waits()
            && let Ok(state) = lock.inspect(key).await
            && waits()
            && state.holders().all(|holder| (holder.owner.host(), holder.owner.pid()) != (this.host(), this.pid()))
        {
            let owners: Vec<_> = state.holders().map(|holder| holder.owner.clone()).collect();
            if let Some(holder) = state.holder.as_ref().filter(|_| owners != said) {
                let others = if owners.len() > 1 { format!(", and {} more", owners.len() - 1) } else { String::new() };
                say!("waiting for {key:?}, which is held by {holder}{others}");
                said = owners;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
