//! [`EtcdStore`]: the trait `RecordStore` on top of the requests.

mod checkup;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use tasklock_core::{
    __private::{Expected, warn},
    LockError,
    backend::{BackendError, Findings, StepResult},
};
use tasklock_record::{Page, Record, RecordLock, RecordStore, Reply, StoreTime, Stored, Write};
use tokio::time::timeout;

use crate::{
    config::EtcdConfig,
    connection::{Cluster, link::Link, socket},
    error::{Failure, Kind},
    layout::Folder,
    protocol::{self, EtcdVersion},
};

/// The time limit for `GET /version`. It is short, so that an acquisition has enough time left if the port ignores
/// HTTP/1.
const HTTP_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The backend for etcd. Create it with [`EtcdConfig::connect`].
pub type EtcdLock = RecordLock<EtcdStore>;

/// The records in one folder of an etcd cluster. Clones share the connection.
#[derive(Clone)]
pub struct EtcdStore {
    cluster: Arc<Cluster>,
}

impl EtcdConfig {
    /// Connects to the cluster to which most of the hosts belong, and checks the user's permissions. The client then
    /// stays with that cluster. A user with only the right to read gets a warning.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] if a file of certificates is invalid.
    /// - [`LockError::Backend`] if no member works, if the login fails, or if the user may not read the folder. Also if
    ///   two clusters have equally many of the hosts.
    pub async fn connect(self) -> Result<EtcdLock, LockError> {
        self.check_certificates()?;
        let options = self.options.clone();
        let store = EtcdStore { cluster: Arc::new(Cluster::connect(self).await.map_err(BackendError::from)?) };
        if let Err(failure) = store.cluster.call(&protocol::trial_write(store.folder())).await {
            store.ping().await?;
            // `doctor` must be able to connect to a full database, too.
            warn(format_args!("locks can be inspected, but a write has failed: {}", failure.text()));
        }
        Ok(RecordLock::new(store, options))
    }

    /// Returns the capabilities and extensions to assume before connecting, for `start_offline=true`.
    #[doc(hidden)]
    #[must_use]
    pub fn expected(&self) -> Expected {
        EtcdLock::expected(&self.options)
    }
}

impl EtcdStore {
    fn folder(&self) -> &Folder {
        &self.cluster.config.folder
    }

    async fn write(&self, record: &Record, version: Option<&EtcdVersion>) -> StepResult<Reply<Write<EtcdVersion>>> {
        let folder = self.folder();
        let value = Bytes::from(record.encode());
        let reply = self.cluster.call(&protocol::write(folder.key(record.key()), value.clone(), version)).await?;
        let revision = reply.header.revision;
        let outcome = match reply.responses.into_iter().find_map(|reply| reply.range) {
            _ if reply.succeeded => Write::Written(EtcdVersion::written(revision, value)),
            Some(present) => Write::Conflict(protocol::parse_read(folder, present, revision)?),
            None => Write::Conflict(None),
        };
        Ok(Reply::new(outcome, None))
    }
}

impl RecordStore for EtcdStore {
    type Version = EtcdVersion;

    const NAME: &'static str = "etcd";
    const WATCHES: bool = true;
    const DELETES: bool = true;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<EtcdVersion>>>> {
        let reply = self.cluster.call(&protocol::read(self.folder().key(key))).await?;
        let revision = reply.header.revision;
        Ok(Reply::new(protocol::parse_read(self.folder(), reply, revision)?, None))
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<EtcdVersion>>> {
        self.write(record, None).await
    }

    async fn replace(&self, record: &Record, version: &EtcdVersion) -> StepResult<Reply<Write<EtcdVersion>>> {
        self.write(record, Some(version)).await
    }

    async fn list(&self, prefix: &str, from: Option<&str>) -> StepResult<Page> {
        let reply = self.cluster.call(&protocol::page(self.folder(), prefix, from)).await?;
        Ok(protocol::parse_page(self.folder(), reply))
    }

    async fn delete(&self, key: &str, version: &EtcdVersion) -> StepResult<bool> {
        Ok(self.cluster.call(&protocol::delete(self.folder().key(key), version)).await?.succeeded)
    }

    async fn watch(
        &self,
        key: &str,
        since: &EtcdVersion,
        changed: &(dyn Fn(Stored<EtcdVersion>) + Sync),
    ) -> StepResult<()> {
        let request = &protocol::watch(self.folder().key(key), since);
        let start = |link: Arc<Link>| async move {
            let member = &link.member().shown;
            let full =
                || Failure::new(Kind::Busy, member, "no stream is left for a watch: raise `--max-concurrent-streams`");
            let place = link.reserve_watch().ok_or_else(full)?;
            let mut call = link.start(request).await?;
            match call.next().await? {
                first if first.canceled => {
                    // etcd 3.4.16 reports an expired token as a missing right. A read names the true cause.
                    link.test().await?;
                    Err(Failure::of_status(member, "3", &first.cancel_reason))
                }
                _ => Ok((call, place, link)),
            }
        };
        // The next read notices a failure of the member.
        let (mut call, _place, _link) = self.cluster.run(false, start).await?;
        while let Some(mut reply) = call.next().await.ok().filter(|reply| !reply.canceled) {
            if reply.events.iter().any(|event| event.is_delete) {
                break;
            }
            let Some(last) = reply.events.pop() else { continue };
            let revision = last.kv.mod_revision;
            changed(protocol::parse_record(self.folder(), last.kv, revision)?);
        }
        Ok(())
    }

    async fn time(&self) -> StepResult<Option<StoreTime>> {
        let config = &self.cluster.config;
        let limit = HTTP_TIMEOUT.min(config.timeout / 2);
        let get = |link: Arc<Link>| async move {
            let member = link.member();
            let page = tokio::select! {
                page = timeout(limit, socket::get(config, link.endpoint, "/version")) => page,
                () = link.retired() => return Err(Failure::new(Kind::Closed, &member.shown, "the connection has ended")),
            };
            match page.ok().flatten().and_then(|page| page.date?.duration_since(UNIX_EPOCH).ok()) {
                // Report that there is no time only if the member is healthy. If it has failed, another member may
                // supply the time.
                None => link.test().await.map(|()| None),
                date => Ok(date),
            }
        };
        let date = self.cluster.run(false, get).await?;
        Ok(date.map(|date| StoreTime::new(date, Duration::from_secs(1))))
    }

    async fn findings(&self) -> StepResult<Findings> {
        let mut findings = checkup::findings(&self.cluster).await?;
        if self.time().await?.is_none() {
            findings.advise(
                "no `Date` from `GET /version`",
                "let HTTP/1.0 reach the client port, or name the port of `--listen-client-http-urls` in `http_port=`; without \
                 the store's time, a process must observe a dead holder for a whole ttl, and unused records stay",
            );
        }
        Ok(findings)
    }

    async fn close(&self) {
        self.cluster.close();
    }
}

impl fmt::Debug for EtcdStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EtcdStore({})", self.cluster.config.shown)
    }
}
