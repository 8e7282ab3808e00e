//! The stores of the sweep, as a process reaches them through its [`Network`].

use std::sync::Arc;

use tasklock::{
    Locker, MemoryLock, Ttl,
    backend::{
        AcquireReply, AsyncLock, BoxFuture, Claim, Extensions, LeaseId, ReleaseReply, RenewReply, Request, Revoke,
        StepResult, Transfer, TransferReply, ValueChange, ValueStore,
    },
    inspect::LockState,
    keys::Key,
    testing::AnyLock,
};
use tasklock_record::{Page, Record, RecordLock, RecordOptions, RecordStore, Reply, Stored, Write};
use tasklock_tests::{
    Seen,
    records::{Conflicts, Table},
};

use super::network::Network;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Kind {
    Memory,
    /// As etcd: a conflict returns the record.
    Records,
    /// As Kubernetes and S3: a conflict returns no record.
    BareConflicts,
}

pub(super) struct Store {
    pub(super) kind: Kind,
    memory: MemoryLock,
    table: Arc<Table>,
}

/// One instance of a service.
pub(super) struct Process {
    pub(super) lock: Locker,
    pub(super) network: Network,
    pub(super) events: Seen,
}

impl Store {
    pub(super) fn new(kind: Kind) -> Self {
        let conflicts = if kind == Kind::BareConflicts { Conflicts::Bare } else { Conflicts::WithRecord };
        Store { kind, memory: MemoryLock::new(), table: Table::new(conflicts) }
    }

    pub(super) fn process(&self, network: &Network) -> Process {
        let backend = match self.kind {
            Kind::Memory => AnyLock::new(Remote { store: self.memory.clone(), network: network.clone() }),
            _ => {
                let store = Remote { store: self.table.clone(), network: network.clone() };
                AnyLock::new(RecordLock::new(store, RecordOptions::new()))
            }
        };
        let events = Seen::default();
        let lock = Locker::builder(backend).add_observer(events.clone()).build().unwrap();
        Process { lock, network: network.clone(), events }
    }

    /// A process without faults.
    pub(super) fn healthy(&self) -> Process {
        self.process(&Network::default())
    }
}

struct Remote<S> {
    store: S,
    network: Network,
}

/// Sends a request, which owns copies of its arguments because it may arrive after its call has ended.
macro_rules! send {
    ($remote:expr, |$store:ident $(, $argument:ident)*| $request:expr) => {
        $remote.network.send(move || {
            let ($store, $($argument,)*) = ($remote.store.clone(), $($argument.to_owned(),)*);
            async move { $request }
        })
    };
}

impl AsyncLock for Remote<MemoryLock> {
    tasklock_tests::forward!(store: capabilities, wait);

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        send!(self, |store, request| store.try_acquire(&request).await).await
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let replies = send!(self, |store, claims| Ok(store.renew(&claims).await)).await;
        replies.unwrap_or_else(|error| vec![Err(error); claims.len()])
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        send!(self, |store, claim| store.release(&claim).await).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        send!(self, |store, key| store.inspect(&key).await).await
    }

    async fn ping(&self) -> StepResult<()> {
        send!(self, |store| store.ping().await).await
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_values(self).with_revoke(self).with_transfer(self)
    }
}

impl ValueStore for Remote<MemoryLock> {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(send!(self, |store, key| store.value(&key).await))
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(send!(self, |store, key, change| store.change(&key, &change).await))
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        Box::pin(send!(self, |store, claim, value| store.update(&claim, &value, keep).await))
    }
}

impl Revoke for Remote<MemoryLock> {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(send!(self, |store, key| store.revoke(&key, seen).await))
    }
}

impl Transfer for Remote<MemoryLock> {
    fn transfer<'a>(&'a self, from: &'a Claim, to: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>> {
        Box::pin(send!(self, |store, from, to| store.transfer(&from, &to).await))
    }
}

impl RecordStore for Remote<Arc<Table>> {
    type Version = u128;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<u128>>>> {
        send!(self, |table, key| table.read(&key)).await
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<u128>>> {
        send!(self, |table, record| table.write(record, None)).await
    }

    async fn replace(&self, record: &Record, version: &u128) -> StepResult<Reply<Write<u128>>> {
        send!(self, |table, record, version| table.write(record, Some(version))).await
    }

    async fn list(&self, _: &str, _: Option<&str>) -> StepResult<Page> {
        Ok(self.store.list())
    }
}
