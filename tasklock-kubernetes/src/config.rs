//! [`KubernetesConfig`]: the settings of the client, and how they are parsed from an address.

use std::path::PathBuf;

use tasklock_connect::{Address, Store};
use tasklock_core::{LockError, errors::InvalidOption};
use tasklock_record::RecordOptions;

use crate::layout::{is_lease_name, is_namespace};

/// The cluster and the namespace of the locks.
///
/// The address is `kubernetes://namespace`, or `kubernetes://` for the default namespace.
///
/// | parameter | default | method |
/// |---|---|---|
/// | `kubeconfig` | `KUBECONFIG`, then `~/.kube/config`, then the service account of the pod | [`kubeconfig`](Self::kubeconfig) |
/// | `context` | the current context | [`context`](Self::context) |
/// | `service_account` | the folder that Kubernetes mounts | [`service_account`](Self::service_account) |
/// | `exact_names` | none; separate names by commas | [`exact_name`](Self::exact_name) |
/// | `clock_margin`, `queue` | see [`RecordOptions`] | [`options`](Self::options) |
///
/// # Examples
///
/// ```no_run
/// # use tasklock_core::{LockError, Locker};
/// # use tasklock_kubernetes::KubernetesConfig;
/// # async fn example() -> Result<(), LockError> {
/// let store = KubernetesConfig::new().namespace("shop").exact_name("billing-leader").connect().await?;
/// let lock = Locker::builder(store).build()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct KubernetesConfig {
    pub(crate) namespace: Option<String>,
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) context: Option<String>,
    pub(crate) service_account: Option<PathBuf>,
    pub(crate) exact_names: Vec<String>,
    pub(crate) options: RecordOptions,
}

impl KubernetesConfig {
    /// Uses the cluster and the namespace that `kubectl` would use.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads an address.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidUrl`] if the address is invalid, or has an unknown parameter.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        Address::read(url, Self::from_address)
    }

    /// Takes the namespace and the parameters of this store out of an address.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidUrl`] if the address is invalid.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        address.scheme_of(&[Store::Kubernetes])?;
        address.refuse_fragment()?;
        let has_login = address.user()?.is_some() || address.password().is_some();
        let has_path = !address.path("path")?.is_empty();
        let namespace = match address.take_hosts()?.as_slice() {
            [host] if host.port.is_none() && !has_login && !has_path => host.name.clone(),
            _ => {
                let reason = "write only `kubernetes://namespace`: server and user come from the kubeconfig or the pod";
                return Err(address.wrong(reason).into());
            }
        };
        let options = RecordOptions::from_address(address)?;
        let mut take = |name| address.take(name).filter(|value| !value.is_empty());
        let config = KubernetesConfig {
            namespace: Some(namespace).filter(|name| !name.is_empty()),
            kubeconfig: take("kubeconfig").map(PathBuf::from),
            context: take("context"),
            service_account: take("service_account").map(PathBuf::from),
            exact_names: take("exact_names").iter().flat_map(|names| names.split(',')).map(str::to_owned).collect(),
            options,
        };
        config.check().map_err(|invalid| address.wrong(invalid.to_string()))?;
        Ok(config)
    }

    /// Sets the namespace, which must exist. The default is that of the context or the pod.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Reads only this kubeconfig.
    pub fn kubeconfig(mut self, file: impl Into<PathBuf>) -> Self {
        self.kubeconfig = Some(file.into());
        self
    }

    /// Selects a context of the kubeconfig.
    pub fn context(mut self, name: impl Into<String>) -> Self {
        self.context = Some(name.into());
        self
    }

    /// Connects as a pod, with the files `token`, `ca.crt` and `namespace` of this folder, and reads no kubeconfig.
    pub fn service_account(mut self, folder: impl Into<PathBuf>) -> Self {
        self.service_account = Some(folder.into());
        self
    }

    /// Keeps the lock with this name in the Lease with this name, for example to share it with client-go. Call it once
    /// for each name. The locker's prefix is no part of the name, and tasklock never deletes this Lease.
    ///
    /// All processes that use this lock must set its name. Otherwise they use two Leases, and do not exclude each
    /// other.
    pub fn exact_name(mut self, name: impl Into<String>) -> Self {
        self.exact_names.push(name.into());
        self
    }

    /// Sets the options that all stores of records have.
    pub fn options(mut self, options: RecordOptions) -> Self {
        self.options = options;
        self
    }

    pub(crate) fn check(&self) -> Result<(), InvalidOption> {
        if let Some(name) = self.exact_names.iter().find(|name| !is_lease_name(name)) {
            let limit = "a Lease name must have at most 253 characters from a-z, 0-9, `-` and `.`, with a letter or digit at each \
                 end and around each dot";
            return Err(InvalidOption::new("exact_names", name, limit));
        }
        match &self.service_account {
            Some(folder) if self.kubeconfig.is_some() || self.context.is_some() => {
                Err(InvalidOption::new("service_account", folder, "remove it, or remove `kubeconfig` and `context`"))
            }
            _ => self.namespace.as_deref().map_or(Ok(()), check_namespace),
        }
    }
}

pub(crate) fn check_namespace(name: &str) -> Result<(), InvalidOption> {
    let limit = "a namespace must have at most 63 characters from a-z, 0-9 and `-`, with a letter or digit at each end";
    if is_namespace(name) { Ok(()) } else { Err(InvalidOption::new("namespace", name, limit)) }
}
