//! Resends recent releases after a change of master.
//!
//! Replication is asynchronous, so a new master may lack the last releases. The released locks would stay taken there
//! until their leases expire, or for ever. The former master also answers releases until its clients leave it.
//!
//! The client does not remember each release, because their number has no limit. It remembers the keys (`history.rs`),
//! and the lease IDs that are still in use (`in_use.rs`). At a new master, it reads the holders of these keys, and
//! releases its own leases that are not in use (`sweep.rs`). If there were too many keys to remember, the client finds
//! them with `SCAN`.

use std::{
    collections::HashMap,
    fmt,
    future::Future,
    mem,
    sync::{Arc, Mutex, MutexGuard, OnceLock, Weak},
    time::Duration,
};

use tasklock_core::{
    __private::{lock, stored_key, warn},
    Ttl,
    backend::{Claim, Clock, Mode, Mono, StepResult},
    keys::Key,
};
use tokio::runtime::Handle;

use crate::{
    backend::{
        history::{Forgotten, History, SweepTarget},
        in_use::InUse,
        sweep::MasterSweep,
    },
    connection::{nodes::Nodes, window},
    layout::{
        keys::{OwnerKey, pattern_of_all, pool_in},
        members::Client,
        slot::Slot,
    },
    protocol::step::LockAnswer,
};

/// The backoff before retrying a failed sweep. A new master may reject releases at first.
const BACKOFF: Duration = Duration::from_millis(500);

/// Targets to sweep, each with the time when its leases would have expired.
type Targets = Vec<(SweepTarget, Mono)>;

/// Recent releases of this client.
pub(crate) struct Releases {
    /// Set once the client is connected.
    nodes: Arc<OnceLock<Weak<Nodes>>>,
    runtime: Handle,
    client: Client,
    clock: Clock,
    pub(crate) in_use: InUse,
    state: Mutex<Repetitions>,
}

#[derive(Default)]
struct Repetitions {
    history: History,
    /// The targets to sweep, each until its leases would have expired.
    due: HashMap<SweepTarget, Mono>,
    /// Whether the next sweep must also `SCAN` for the targets that the history has evicted.
    must_search: bool,
    /// How often the master has changed.
    master_changes: u64,
    /// Whether a task is resending releases.
    is_repeating: bool,
}

impl Releases {
    pub(crate) fn new(nodes: Arc<OnceLock<Weak<Nodes>>>, runtime: Handle, client: Client, clock: Clock) -> Self {
        Releases { nodes, runtime, client, clock, in_use: InUse::new(clock), state: Mutex::default() }
    }

    /// Awaits the release `call`, and remembers its key in case of a failover.
    ///
    /// The lease counts as in use until the reply. Otherwise, a sweep could release it first, and this call would
    /// report a lost lock.
    pub(crate) async fn send<A>(
        self: &Arc<Self>,
        claim: &Claim,
        slot: Option<Slot>,
        call: impl Future<Output = StepResult<A>> + Send,
    ) -> StepResult<A> {
        let master_changes = self.state().master_changes;
        let answer = call.await?;
        self.in_use.remove(claim.lease_id);
        let target = if claim.mode == Mode::Member { SweepTarget::Pool } else { SweepTarget::Lock };
        self.remember(target(claim.key.clone()), slot, claim.ttl, master_changes);
        Ok(answer)
    }

    /// Sends a revocation by `call`, and remembers the revoked leases. A new master may still have them, and their
    /// holders may be dead. Returns whether there were any leases.
    pub(crate) async fn send_revocation(
        self: &Arc<Self>,
        key: &Key,
        slot: Option<Slot>,
        call: impl Future<Output = StepResult<LockAnswer>> + Send,
    ) -> StepResult<bool> {
        let master_changes = self.state().master_changes;
        let LockAnswer::Revoked(lease_ids) = call.await? else { return Ok(false) };
        // Skip empty lease IDs, which come from malformed records. An empty ID matches any lease, so resending that
        // revocation would end the next holder's lease.
        for lease_id in lease_ids.into_iter().filter(|lease_id| !lease_id.is_empty()) {
            self.remember(SweepTarget::Revoked(key.clone(), lease_id), slot, Ttl::Never, master_changes);
        }
        Ok(true)
    }

    /// Adds a target to the history. `master_changes` is the value of that counter before the release was sent.
    fn remember(self: &Arc<Self>, target: SweepTarget, slot: Option<Slot>, ttl: Ttl, master_changes: u64) {
        let now = self.clock.now();
        let lease_end = ttl.duration().map_or(Mono::NEVER, |ttl| now.after(ttl));
        let mut state = self.state();
        // If the master has changed since, the answer may come from the former master.
        let due = (state.master_changes != master_changes).then(|| target.clone());
        state.history.add(target, slot, lease_end, now);
        if let Some(target) = due {
            mark(&mut state.due, target, lease_end);
            self.start_repeating(state);
        }
    }

    /// Resends the releases in these slots in the background, after a change of master.
    pub(crate) fn repeat(self: &Arc<Self>, has_new_master: impl Fn(Option<Slot>) -> bool) {
        let mut state = self.state();
        let Repetitions { history, due, must_search, master_changes, .. } = &mut *state;
        *master_changes += 1;
        *must_search = true;
        for (target, _, lease_end) in history.targets().filter(|(_, slot, _)| has_new_master(*slot)) {
            mark(due, target.clone(), lease_end);
        }
        self.start_repeating(state);
    }

    fn start_repeating(self: &Arc<Self>, mut state: MutexGuard<'_, Repetitions>) {
        if !mem::replace(&mut state.is_repeating, true) {
            drop(state);
            self.runtime.spawn(self.clone().repeat_due_releases());
        }
    }

    async fn repeat_due_releases(self: Arc<Self>) {
        while let Some((due, forgotten)) = self.take_due() {
            let mut has_failed = !self.sweep(due).await;
            if let Some(forgotten) = forgotten {
                match self.search(&forgotten).await {
                    Ok(is_done) => has_failed |= !is_done,
                    Err(error) if error.is_retryable() => (self.state().must_search, has_failed) = (true, true),
                    Err(error) => warn(format_args!("released locks may stay taken at a new master: {error}")),
                }
            }
            if has_failed {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }

    /// Takes the targets that are due for a sweep. After `None`, the task that resends releases must end.
    fn take_due(&self) -> Option<(Targets, Option<Forgotten>)> {
        let mut state = self.state();
        let now = self.clock.now();
        let due: Vec<_> = mem::take(&mut state.due).into_iter().filter(|(_, lease_end)| *lease_end > now).collect();
        let must_search = mem::take(&mut state.must_search);
        let forgotten = state.history.forgotten(now).filter(|_| must_search);
        state.is_repeating = !due.is_empty() || forgotten.is_some();
        state.is_repeating.then_some((due, forgotten))
    }

    /// Sweeps the targets in small batches, so that other calls can run in between. Returns `false` if a target has
    /// failed and was queued for a retry.
    async fn sweep(&self, targets: Targets) -> bool {
        let mut is_done = true;
        for part in targets.chunks(window::MAX_BATCH) {
            let Some(nodes) = self.nodes() else { break };
            let sweep = MasterSweep { nodes, client: self.client, in_use: &self.in_use };
            let targets = part.iter();
            let failed = sweep.run(targets.map(|(target, _)| target).collect::<Vec<_>>()).await;
            for (target, lease_end) in part.iter().filter(|(target, _)| failed.contains(&target)) {
                mark(&mut self.state().due, target.clone(), *lease_end);
                is_done = false;
            }
        }
        is_done
    }

    /// Scans for the held locks and the pools that the history may have evicted, and sweeps them.
    async fn search(&self, forgotten: &Forgotten) -> StepResult<bool> {
        let pattern = pattern_of_all(&forgotten.begin);
        let mut from = None;
        let mut is_done = true;
        let target = |key: &String| {
            let lock = OwnerKey::name_in(key).map(|name| SweepTarget::Lock(stored_key(&name)));
            Some((lock.or_else(|| Some(SweepTarget::Pool(stored_key(&pool_in(key)?))))?, forgotten.last_end))
        };
        while let Some(nodes) = self.nodes() {
            let page = nodes.scan(&pattern, from.as_deref()).await?;
            is_done &= self.sweep(page.keys.iter().filter_map(target).collect()).await;
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        Ok(is_done)
    }

    fn nodes(&self) -> Option<Arc<Nodes>> {
        self.nodes.get()?.upgrade()
    }

    fn state(&self) -> MutexGuard<'_, Repetitions> {
        lock(&self.state)
    }
}

fn mark(due: &mut HashMap<SweepTarget, Mono>, target: SweepTarget, lease_end: Mono) {
    due.entry(target).and_modify(|end| *end = lease_end.max(*end)).or_insert(lease_end);
}

impl fmt::Debug for Releases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Releases").finish_non_exhaustive()
    }
}
