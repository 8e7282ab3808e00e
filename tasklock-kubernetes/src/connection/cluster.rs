//! Finds the cluster and the credentials as `kubectl` does. All of this blocks.

use std::{
    env,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use http::Uri;
use kube::{Config, config::Kubeconfig};
use tasklock_connect::{PASSWORD_LIMIT, read_text};
use tasklock_core::backend::StepResult;

use super::files;
use crate::{
    config::KubernetesConfig,
    error::{self, config_error},
};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The time limit for opening a connection. It is shorter than the backend's limit for a request, so that a write that
/// was never sent is not in doubt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the settings of the client come from.
pub(super) enum Source {
    /// The context is fixed at the first reading.
    Kubeconfig {
        files: Vec<PathBuf>,
        context: Option<String>,
    },
    Pod {
        folder: PathBuf,
    },
}

impl Source {
    /// Selects a kubeconfig or the pod's service account. Unlike `Config::infer`, this does not fall back to the pod's
    /// cluster if a kubeconfig is invalid.
    pub(super) fn of(config: &KubernetesConfig) -> StepResult<Self> {
        if let Some(folder) = &config.service_account {
            return Ok(Source::Pod { folder: folder.clone() });
        }
        let (mut files, searched): (Vec<_>, _) = match env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            Some(list) => (env::split_paths(&list).collect(), "none of the files in KUBECONFIG exists"),
            None => {
                (env::home_dir().iter().map(|home| home.join(".kube/config")).collect(), "~/.kube/config is missing")
            }
        };
        match &config.kubeconfig {
            Some(file) => files = vec![file.clone()],
            None => files.retain(|file| file.exists()),
        }
        if !files.is_empty() {
            Ok(Source::Kubeconfig { files, context: config.context.clone() })
        } else if config.context.is_none() && env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
            Ok(Source::Pod { folder: SERVICE_ACCOUNT.into() })
        } else {
            let other = if config.context.is_some() {
                "`context` needs a kubeconfig"
            } else {
                "this process is not running in a pod"
            };
            Err(config_error(format!("{searched}, and {other}: set KUBECONFIG, or add `kubeconfig=` to the address")))
        }
    }

    pub(super) fn read(&mut self) -> StepResult<Config> {
        let mut config = match self {
            Source::Kubeconfig { files, context } => load_from_kubeconfig(files, context)?,
            Source::Pod { folder } => load_from_pod(folder)?,
        };
        files::check_token(&mut config.auth_info)?;
        // A repeated write would hide that the first one may have taken effect.
        config.default_retry = false;
        config.connect_timeout = Some(CONNECT_TIMEOUT);
        Ok(config)
    }
}

fn load_from_kubeconfig(paths: &[PathBuf], context: &mut Option<String>) -> StepResult<Config> {
    let mut merged = Kubeconfig::default();
    for file in paths {
        let read = files::kubeconfig(file)?;
        merged = merged.merge(read).map_err(|error| error::kubeconfig(&files::name(file), &error))?;
    }
    *context = context.take().or(merged.current_context).filter(|name| !name.is_empty());
    merged.current_context = context.clone();
    let mut clusters = merged.clusters.iter().filter_map(|named| named.cluster.as_ref());
    let names_a_proxy = clusters.any(|cluster| cluster.proxy_url.is_some());
    let mut config = files::current_context_config(merged)?;
    // Like `kubectl`, ignore HTTPS_PROXY for a server on a loopback address.
    let host = config.cluster_url.host().unwrap_or_default().trim_matches(['[', ']']);
    if !names_a_proxy && (host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())) {
        config.proxy_url = None;
    }
    config.cluster_url = without_login(&config.cluster_url)
        .ok_or_else(|| config_error("`server` in the kubeconfig must begin with `https://`"))?;
    if config.default_namespace.is_empty() {
        "default".clone_into(&mut config.default_namespace);
    }
    Ok(config)
}

/// Removes the user and password from the server's URL, because `kube` ignores a password there, but logs it. Returns
/// `None` unless the URL is a valid HTTP or HTTPS URL.
fn without_login(url: &Uri) -> Option<Uri> {
    let scheme = url.scheme_str().filter(|scheme| matches!(*scheme, "https" | "http"))?;
    let server = url.authority()?.as_str().rsplit('@').next()?;
    format!("{scheme}://{server}{}", url.path()).parse().ok()
}

fn load_from_pod(folder: &Path) -> StepResult<Config> {
    let variable =
        |name| env::var(name).map_err(|_| config_error(format!("{name} is not set: outside a pod, use a kubeconfig")));
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    let server = if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") };
    let invalid = |_| config_error("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not a valid host and port");
    let mut config = Config::new(server.parse().map_err(invalid)?);
    let namespace = read_text(&folder.join("namespace"), PASSWORD_LIMIT)
        .map_err(|why| config_error(format!("{why}; the pod needs `automountServiceAccountToken: true`")))?;
    namespace.trim().clone_into(&mut config.default_namespace);
    files::trust(&mut config, folder.join("ca.crt"))?;
    config.auth_info.token_file = Some(folder.join("token").to_string_lossy().into_owned());
    Ok(config)
}
