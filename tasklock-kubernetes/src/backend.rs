//! [`KubernetesStore`]: the adapter.

use std::{fmt, sync::Arc, time::Duration};

use jiff::Timestamp;
use tasklock_core::{
    __private::{Expected, rounded, warn},
    LockError,
    backend::{BackendError, Findings, StepResult},
};
use tasklock_record::{Page, Record, RecordLock, RecordStore, Reply, Stored, Write};
use tokio::time::timeout;

use crate::{
    config::KubernetesConfig,
    connection::Connection,
    error::Verb,
    layout::{Names, Object},
    protocol::Leases,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for the dry-run write at `connect`. A webhook that hangs must not block a client that only reads.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// The name of the Lease that checks use. This Lease is never stored.
const PROBE: &str = "tasklock-probe";
/// The permissions that `doctor` checks, each with the consequence if it is missing.
const RIGHTS: [(Verb, &str); 5] = [
    (Verb::Create, "no new lock can be acquired"),
    (Verb::Update, "no lock can be acquired"),
    (Verb::Watch, "waiters poll"),
    (Verb::List, "locks cannot be listed, and unused Leases stay for ever"),
    (Verb::Delete, "unused Leases stay for ever"),
];

/// Locks in the Leases of one namespace. [`KubernetesConfig::connect`] makes it.
pub type KubernetesLock = RecordLock<KubernetesStore>;

/// The Leases of one namespace, as a store of records. Clones share their connections.
#[derive(Clone)]
pub struct KubernetesStore {
    leases: Arc<Leases>,
    names: Arc<Names>,
}

impl KubernetesConfig {
    /// Connects, and checks that the namespace exists. If the server answers reads and no writes, the user gets a
    /// warning.
    ///
    /// If the program has installed no default provider for `rustls`, this call installs `ring`.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if a name is invalid. [`LockError::Backend`] if no cluster is found, the server
    /// cannot be reached, the namespace is missing, or the user may not read Leases. Also if the kubeconfig's login
    /// program fails, or takes more than 25 s without a terminal.
    pub async fn connect(self) -> Result<KubernetesLock, LockError> {
        self.check()?;
        let leases = Arc::new(Leases::new(Connection::new(&self).await?));
        let store = KubernetesStore { leases, names: Arc::new(Names { exact: self.exact_names }) };
        let server = &store.leases.connection.place.server;
        let silent = |request, limit: Duration| {
            BackendError::transient(format!(
                "kubernetes at {server} has not answered {request} within {:?}",
                rounded(limit)
            ))
        };
        timeout(CONNECT_TIMEOUT, store.ping()).await.map_err(|_| silent("a read", CONNECT_TIMEOUT))??;
        let tried = timeout(WRITE_TIMEOUT, store.leases.try_write(store.probe())).await;
        if let Some(refusal) = tried.unwrap_or_else(|_| Ok(Some(silent("a write", WRITE_TIMEOUT))))? {
            warn(format_args!("this user may be unable to acquire locks: {refusal}"));
        }
        store.leases.connection.trust_settings();
        Ok(RecordLock::new(store, self.options))
    }

    /// Returns the capabilities and extensions to assume before connecting, for `start_offline=true`.
    #[doc(hidden)]
    #[must_use]
    pub fn expected(&self) -> Expected {
        KubernetesLock::expected(&self.options)
    }
}

impl KubernetesStore {
    /// Returns the name of the Lease that checks use. Prefers an exact name, because a Role may permit only those.
    fn probe(&self) -> &str {
        self.names.exact.first().map_or(PROBE, String::as_str)
    }
}

impl RecordStore for KubernetesStore {
    type Version = Object;

    const NAME: &'static str = "kubernetes";
    const WATCHES: bool = true;
    const DELETES: bool = true;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<Object>>>> {
        let reply = self.leases.get(&self.names.of(key)).await?;
        Ok(Reply::new(reply.value.map(|lease| lease.into_stored(key)).transpose()?, reply.time))
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<Object>>> {
        let lease = self.names.lease(record, None, Timestamp::now())?;
        self.leases.create(&self.names.of(record.key()), &lease).await
    }

    async fn replace(&self, record: &Record, version: &Object) -> StepResult<Reply<Write<Object>>> {
        let lease = self.names.lease(record, Some(version), Timestamp::now())?;
        self.leases.replace(&self.names.of(record.key()), &lease).await
    }

    async fn list(&self, _prefix: &str, from: Option<&str>) -> StepResult<Page> {
        let (leases, next) = self.leases.list(from).await?;
        Ok(Page::new(leases.iter().filter_map(Object::listed_record).collect(), next))
    }

    async fn delete(&self, key: &str, version: &Object) -> StepResult<bool> {
        Ok(version.may_be_deleted() && self.leases.delete(&self.names.of(key), version).await?)
    }

    async fn watch(&self, key: &str, since: &Object, changed: &(dyn Fn(Stored<Object>) + Sync)) -> StepResult<()> {
        // An invalid record ends the watch, and the next read reports it.
        self.leases.watch(&self.names.of(key), since, |lease| lease.into_stored(key).map(changed).is_ok()).await
    }

    async fn findings(&self) -> StepResult<Findings> {
        let connection = &self.leases.connection;
        let mut findings = Findings::default();
        if !connection.is_secure {
            let change = "use `https://` and `certificate-authority`, and remove `insecure-skip-tls-verify`: otherwise another \
                          machine can pose as the API server";
            findings.advise("the kubeconfig does not verify the server", change);
        }
        for (verb, effect) in RIGHTS {
            // A list names no Lease.
            let name = if verb == Verb::List { "" } else { self.probe() };
            let right = format!("right to {} Leases", verb.name());
            match self.leases.is_allowed(verb, name).await? {
                Some(true) => {}
                Some(false) => {
                    findings.advise(
                        format!("no {right}"),
                        format!("{}: otherwise {effect}", connection.place.permission_hint(verb)),
                    );
                }
                None => findings.skip(format!("the {right}"), "the right to create `selfsubjectaccessreviews`"),
            }
        }
        Ok(findings)
    }

    async fn ping(&self) -> StepResult<()> {
        self.leases.get(self.probe()).await.map(drop)
    }

    async fn close(&self) {
        self.leases.connection.close();
    }
}

impl fmt::Debug for KubernetesStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KubernetesStore").field(&self.leases.connection.place).field(&self.names).finish()
    }
}
