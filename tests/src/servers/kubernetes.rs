//! A kube-apiserver with its etcd.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    eventually,
    servers::{Folder, free_port, make_own_authority, make_signed},
};
use kube::{Client, Config, config::Kubeconfig};
use serde_json::{Value, json};
use tasklock::{
    backend::LeaseId,
    kubernetes::{KubernetesConfig, KubernetesLock, KubernetesStore},
};
use tokio::time::Duration;

use super::{Durable, HOST_NAME, ONE_CLOCK, Process, Records, Remote, Server, accepts, http_status, program};
use futures_util::future::LocalBoxFuture;

/// The token of the administrator.
pub const ADMIN: &str = "admin";
/// The namespace of the common tests.
const NAMESPACE: &str = "locks";
/// The file `audit.log` gets the requests of service accounts.
const AUDIT: &str =
    "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{ level: Metadata, userGroups: ['system:serviceaccounts'] }]";

/// A cluster without nodes. Its folder has `ca.pem`, and the client certificate `admin.pem` with `admin.key`.
#[derive(Debug)]
pub struct Kubernetes {
    api: Process,
    _etcd: Process,
    port: u16,
}

impl Server for Kubernetes {
    async fn start() -> Self {
        let (etcd, etcd_url) = start_etcd();
        let (folder, port) = (Folder::for_server(), free_port());
        make_own_authority(&folder, "ca", "tasklock-tests");
        make_signed(&folder, "server", "api", Some(&format!("subjectAltName=IP:127.0.0.1,DNS:{HOST_NAME}")));
        make_signed(&folder, "admin", "admin/O=system:masters", Some("extendedKeyUsage=clientAuth"));
        fs::write(folder.file("tokens.csv"), format!("{ADMIN},admin,1,system:masters\n")).expect("a file");
        fs::write(folder.file("audit.yaml"), AUDIT).expect("a file");
        let flags = format!(
            "--etcd-servers={etcd_url} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
             --endpoint-reconciler-type=none --tls-cert-file=server.pem --tls-private-key-file=server.key --client-ca-file=ca.pem \
             --token-auth-file=tokens.csv --authorization-mode=RBAC --service-cluster-ip-range=10.0.0.0/24 \
             --service-account-issuer=https://127.0.0.1:{port} --service-account-key-file=server.pem \
             --service-account-signing-key-file=server.key --audit-policy-file=audit.yaml --audit-log-path=audit.log"
        );
        let mut command = program("kube-apiserver");
        command.args(flags.split(' '));
        let server = Kubernetes { api: Process::start(folder, command, move || accepts(port)), _etcd: etcd, port };
        server.until_ready().await;
        server.create("/api/v1/namespaces", json!({ "metadata": { "name": NAMESPACE } })).await;
        server
    }

    fn url(&self) -> String {
        self.url_at(self.port)
    }

    fn with_host_name(&self, url: &str) -> String {
        let (_, kubeconfig) = url.split_once("kubeconfig=").expect("a kubeconfig");
        let text = fs::read_to_string(kubeconfig).expect("a file").replace("127.0.0.1", HOST_NAME);
        address(NAMESPACE, &self.write(&serde_json::from_str(&text).expect("JSON")))
    }

    fn is_slow(&self) -> bool {
        true
    }

    fn parameters(&self) -> &'static str {
        ONE_CLOCK
    }
}

impl Remote for Kubernetes {
    fn port(&self) -> u16 {
        self.port
    }

    fn url_at(&self, port: u16) -> String {
        address(NAMESPACE, &self.write(&self.kubeconfig(port, &json!({ "token": ADMIN }))))
    }
}

impl Durable for Kubernetes {
    fn kill(&self) {
        self.api.kill();
    }

    fn restart(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.api.restart();
            self.until_ready().await;
        })
    }
}

impl Records for Kubernetes {
    type Store = KubernetesStore;

    async fn connect(&self, url: &str) -> KubernetesLock {
        KubernetesConfig::from_url(url).expect("an address").connect().await.expect("a connection")
    }
}

impl Kubernetes {
    /// A file in the folder of the server.
    pub fn file(&self, name: &str) -> PathBuf {
        self.api.folder().file(name)
    }

    /// A kubeconfig with the context `test`, for a server at this port of `127.0.0.1`.
    pub fn kubeconfig(&self, port: u16, user: &Value) -> Value {
        let cluster =
            json!({ "server": format!("https://127.0.0.1:{port}"), "certificate-authority": self.file("ca.pem") });
        kubeconfig(&cluster, user)
    }

    /// Writes a kubeconfig to a new file in the folder of the server.
    ///
    /// # Panics
    ///
    /// If the file cannot be written.
    pub fn write(&self, kubeconfig: &Value) -> PathBuf {
        let file = self.file(&format!("{}.kubeconfig", LeaseId::fresh()));
        fs::write(&file, kubeconfig.to_string()).expect("a file");
        file
    }

    /// The address of a namespace for the user with this token.
    pub fn url_for(&self, namespace: &str, token: &str) -> String {
        address(namespace, &self.write(&self.kubeconfig(self.port, &json!({ "token": token }))))
    }

    /// Creates a namespace, and returns its name.
    pub async fn namespace(&self) -> String {
        let name = format!("test-{}", LeaseId::fresh());
        self.create("/api/v1/namespaces", json!({ "metadata": { "name": name } })).await;
        name
    }

    /// Applies the manifest of the documentation, after `edit`. Returns a token of its service account.
    ///
    /// # Panics
    ///
    /// If the server refuses the manifest.
    pub async fn apply_manifest(&self, namespace: &str, edit: impl Fn(&str) -> String) -> String {
        let page = include_str!("../../../docs/stores/kubernetes.md");
        let manifest = page.split("```").find_map(|block| block.strip_prefix("yaml\n")).expect("a manifest");
        let (core, rbac) = ("/api/v1", "/apis/rbac.authorization.k8s.io/v1");
        let kinds = [(core, "serviceaccounts"), (rbac, "roles"), (rbac, "rolebindings")];
        for ((group, kind), object) in kinds.into_iter().zip(edit(manifest).split("---\n")) {
            self.create(&format!("{group}/namespaces/{namespace}/{kind}"), object).await;
        }
        let user = format!("system:serviceaccount:{namespace}:app");
        let get = json!({ "group": "coordination.k8s.io", "resource": "leases", "verb": "get", "namespace": namespace, "name": "job" });
        let review = json!({ "spec": { "user": user, "resourceAttributes": get } });
        let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        eventually("the Role is in force", async || self.create(reviews, &review).await["status"]["allowed"] == true)
            .await;
        let token = self.create(&format!("{core}/namespaces/{namespace}/serviceaccounts/app/token"), "spec: {}").await;
        token["status"]["token"].as_str().expect("a token").to_owned()
    }

    /// Posts an object in JSON or YAML, as the administrator.
    ///
    /// # Panics
    ///
    /// If the request fails.
    pub async fn create(&self, path: &str, object: impl ToString) -> Value {
        self.request("POST", path, object.to_string()).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Returns a Lease, if it exists.
    pub async fn lease(&self, namespace: &str, name: &str) -> Option<Value> {
        self.request("GET", &format!("{}/{name}", leases(namespace)), String::new()).await.ok()
    }

    /// Sends a request as the administrator.
    ///
    /// # Errors
    ///
    /// If the request fails.
    ///
    /// # Panics
    ///
    /// If the request is invalid.
    pub async fn request(&self, method: &str, path: &str, body: String) -> Result<Value, Box<kube::Error>> {
        let _ = tasklock::__private::connect::crypto_provider().install_default();
        let text = self.kubeconfig(self.port, &json!({ "token": ADMIN })).to_string();
        let mut config = Config::try_from(Kubeconfig::from_yaml(&text).expect("a kubeconfig")).expect("a context");
        (config.proxy_url, config.default_retry) = (None, false);
        let request = http::Request::builder().method(method).uri(path).header("content-type", "application/yaml");
        let reply = Client::try_from(config)?.request_text(request.body(body.into_bytes()).expect("a request")).await?;
        Ok(serde_json::from_str(&reply).unwrap_or_default())
    }

    /// Starts a kube-scheduler, whose client-go competes for this Lease.
    ///
    /// It writes once a second. More often, it would defeat each conditional write of a client on a busy machine.
    pub fn scheduler(&self, namespace: &str, lease: &str, duration: Duration) -> Process {
        let (duration, deadline) = (duration.as_millis(), duration.as_millis() - 500);
        let mut command = program("kube-scheduler");
        command.arg("--kubeconfig").arg(self.write(&self.kubeconfig(self.port, &json!({ "token": ADMIN }))));
        let flags = format!(
            "--secure-port=0 --bind-address=127.0.0.1 --leader-elect-resource-namespace={namespace} \
             --leader-elect-resource-name={lease} --leader-elect-retry-period=1s \
             --leader-elect-lease-duration={duration}ms --leader-elect-renew-deadline={deadline}ms"
        );
        command.args(flags.split(' '));
        Process::start(Folder::for_server(), command, || true)
    }

    async fn until_ready(&self) {
        let is_ready = async || {
            // The server opens its port before it checks its flags.
            assert!(accepts(self.port), "kube-apiserver has ended:\n{}", self.api.log());
            self.request("GET", "/readyz", String::new()).await.is_ok()
        };
        eventually("the API server is ready", is_ready).await;
    }
}

/// A kubeconfig with the context `test`.
#[must_use]
pub fn kubeconfig(cluster: &Value, user: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        "clusters": [{ "name": "test", "cluster": cluster }],
        "users": [{ "name": "test", "user": user }],
    })
}

/// An address that reads only this kubeconfig.
#[must_use]
pub fn address(namespace: &str, kubeconfig: &Path) -> String {
    format!("kubernetes://{namespace}?kubeconfig={}", kubeconfig.display())
}

/// The path of the Leases of a namespace.
#[must_use]
pub fn leases(namespace: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases")
}

fn start_etcd() -> (Process, String) {
    let port = free_port();
    let (client, peer) = (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", free_port()));
    let flags = format!(
        "--data-dir data --unsafe-no-fsync --listen-client-urls {client} --advertise-client-urls {client} \
         --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    );
    let mut command = program("etcd");
    command.args(flags.split(' '));
    (Process::start(Folder::for_server(), command, move || http_status(port, "/health") == Some(200)), client)
}
