//! Addresses, kubeconfigs, pods and credentials. No test reads the kubeconfig or the service account of this machine.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use tasklock::{
    kubernetes::KubernetesConfig,
    record::{Record, RecordStore as _},
};
use tasklock_tests::{
    Scene, eventually, logged, name, saved, secrets,
    servers::{
        Folder, Proxy, Records as _, Remote as _, Server as _, free_port,
        kubernetes::{ADMIN, Kubernetes, address},
        make_own_authority,
    },
    soon, status, text,
};
use tokio::{sync::Notify, time::timeout};

/// Runs `tasklock run job` in a home of its own, and with only these variables of Kubernetes.
async fn run(url: &str, home: &Folder, variables: &[(&str, String)]) -> (i32, String) {
    let scene = Scene::on(Kubernetes::shared().await);
    let mut command = scene.command("run job -- true");
    for name in ["KUBECONFIG", "KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"] {
        command.env_remove(name);
    }
    command.env("HOME", home.path()).env("TASKLOCK_URL", url).envs(variables.iter().cloned());
    let output = soon("the command ends", command.output()).await.unwrap();
    (status(&output), text(&output.stderr))
}

fn as_admin(server: &Kubernetes) -> Value {
    server.kubeconfig(server.port(), &json!({ "token": ADMIN }))
}

#[test]
fn a_wrong_address_says_what_to_write() {
    for (url, advice) in [
        ("kubernetes://api:6443", "write only `kubernetes://namespace`"),
        ("kubernetes://admin@shop", "write only `kubernetes://namespace`"),
        ("kubernetes://shop/job", "write only `kubernetes://namespace`"),
        ("kubernetes://a,b", "write only `kubernetes://namespace`"),
        ("kubernetes:shop", "write `kubernetes://shop`"),
        ("kubernetes://Shop", "at most 63 characters from a-z"),
        ("kubernetes://api.example.com", "at most 63 characters from a-z"),
        ("kubernetes://?exact_names=a,My_Job", "\"My_Job\": a Lease name"),
        ("kubernetes://?exact_names=a/../b", "a Lease name"),
        ("kubernetes://?contxt=a", "did you mean `context`"),
        ("kubernetes://?context=a&service_account=/b", "remove it"),
    ] {
        let error = KubernetesConfig::from_url(url).unwrap_err().to_string();
        assert!(error.contains(advice), "{url}: {error}");
    }
}

#[test]
fn no_address_shows_a_password() {
    let templates = ["kubernetes://app:PASSWORD@shop?context=a", "kubernetes://shop?password=PASSWORD&queue=off"];
    for url in secrets::addresses(&templates.map(str::to_owned)) {
        let shown = format!("{:?}", KubernetesConfig::from_url(&url).err());
        assert!(!secrets::has_mark(&shown), "{url}: {shown}");
    }
}

#[tokio::test]
async fn a_wrong_kubeconfig_is_named_without_its_secrets() {
    let (server, folder) = (Kubernetes::shared().await, Folder::new());
    make_own_authority(&folder, "other", "other");
    let with_user = |user| server.kubeconfig(server.port(), &user).to_string();
    let with_cluster = |field: &str, value: Value| {
        let mut kubeconfig = as_admin(server);
        kubeconfig["clusters"][0]["cluster"][field] = value;
        kubeconfig.to_string()
    };
    let program =
        |script| with_user(json!({ "exec": { "command": "sh", "args": ["-c", script], "interactiveMode": "Never" } }));
    let closed = format!("127.0.0.1:{}", free_port());
    let (log, _gathering) = logged();
    for (content, advice, is_retryable) in [
        ("users:\n- user: {token: hunter2\n  name: [".to_owned(), "is invalid in line", false),
        ("users: hunter2".to_owned(), "is invalid in line 1", false),
        (String::new(), "add `context=`", false),
        ("current-context: gone".to_owned(), "no context `gone`", false),
        (with_user(json!({ "token": "hunter2" })), "rejected the credentials", false),
        (with_user(json!({ "token": "hunter2\nhunter2" })), "write it on one line", false),
        (with_user(json!({ "tokenFile": "missing" })), "cannot read", false),
        (with_user(json!({ "client-key": "hunter2", "client-certificate": "other.pem" })), "check `client-key`", false),
        (program("echo hunter2; exit 3"), "the exec credential plugin \"sh\" failed", true),
        (program("echo hunter2"), "did not print valid credentials", false),
        (with_cluster("certificate-authority", "other.pem".into()), "not signed by a trusted CA", false),
        (with_cluster("server", format!("https://app:hunter2@{closed}").into()), "cannot be reached", true),
        (with_cluster("proxy-url", format!("ftp://app:hunter2@{closed}").into()), "must begin with `http://`", false),
    ] {
        fs::write(folder.file("config"), &content).unwrap();
        let error = tasklock::connect(address("locks", &folder.file("config"))).await.unwrap_err();
        assert!(error.to_string().contains(advice) && error.is_retryable() == is_retryable, "{content}: {error}");
        assert!(!secrets::has_mark(&format!("{error:?}")), "{error:?}");
    }
    assert!(!secrets::has_mark(&log.lines().concat()), "{:?}", log.lines());
    fs::File::create(folder.file("config")).unwrap().set_len(1 << 30).unwrap();
    let error = tasklock::connect(address("locks", &folder.file("config"))).await.unwrap_err();
    assert!(error.to_string().contains("limit of 16 MiB"), "{error}");
}

#[tokio::test]
async fn each_kind_of_login_works() {
    let server = Kubernetes::shared().await;
    fs::write(server.file("token-with-line-break"), format!("{ADMIN}\n")).unwrap();
    let credential = json!({ "kind": "ExecCredential", "status": { "token": ADMIN } }).to_string();
    for user in [
        json!({ "client-certificate": "admin.pem", "client-key": "admin.key" }),
        json!({ "tokenFile": "token-with-line-break" }),
        json!({ "exec": { "command": "echo", "args": [credential], "interactiveMode": "Never" } }),
    ] {
        let lock = tasklock::connect(address("locks", &server.write(&server.kubeconfig(server.port(), &user)))).await;
        assert_eq!(lock.unwrap().findings().await.unwrap().advice, [], "{user}");
    }
    let mut kubeconfig = as_admin(server);
    kubeconfig["clusters"][0]["cluster"]["insecure-skip-tls-verify"] = true.into();
    let lock = tasklock::connect(address("locks", &server.write(&kubeconfig))).await.unwrap();
    assert_eq!(lock.findings().await.unwrap().advice[0].found, "the kubeconfig does not verify the server");
}

#[tokio::test]
async fn files_work_as_people_save_them() {
    let (server, folder) = (Kubernetes::shared().await, Folder::new());
    let connect = async |save: saved::Form, user: &Value| {
        let mut kubeconfig = server.kubeconfig(server.port(), user);
        kubeconfig["clusters"][0]["cluster"]["certificate-authority"] = "ca.pem".into();
        fs::write(folder.file("config"), save(&kubeconfig.to_string())).unwrap();
        tasklock::connect(address("locks", &folder.file("config"))).await
    };
    let certified = json!({ "client-certificate": "admin.pem", "client-key": "admin.key" });
    for save in saved::FORMS {
        for file in ["ca.pem", "admin.pem", "admin.key"] {
            fs::write(folder.file(file), save(&fs::read_to_string(server.file(file)).unwrap())).unwrap();
        }
        connect(save, &certified).await.unwrap();
    }
    fs::write(folder.file("token"), saved::as_utf16(&format!("{ADMIN}\n"))).unwrap();
    connect(saved::with_bom, &json!({ "tokenFile": "token" })).await.unwrap();

    for file in ["admin.key", "admin.pem", "ca.pem"] {
        fs::write(folder.file(file), "hunter2").unwrap();
        let error = connect(saved::with_bom, &certified).await.unwrap_err().to_string();
        assert!(error.contains(&format!("{file}` has no")) && !secrets::has_mark(&error), "{error}");
    }
}

#[tokio::test]
async fn embedded_certificates_may_have_the_lines_of_base64() {
    let server = Kubernetes::shared().await;
    let wrapped = |file| text(&std::process::Command::new("base64").arg(server.file(file)).output().unwrap().stdout);
    let user = json!({ "client-certificate-data": wrapped("admin.pem"), "client-key-data": wrapped("admin.key") });
    let mut kubeconfig = server.kubeconfig(server.port(), &user);
    let cluster = kubeconfig["clusters"][0]["cluster"].as_object_mut().unwrap();
    cluster.remove("certificate-authority");
    cluster.insert("certificate-authority-data".to_owned(), wrapped("ca.pem").replace('\n', "\r\n").into());
    tasklock::connect(address("locks", &server.write(&kubeconfig))).await.unwrap();
}

#[tokio::test]
async fn the_cluster_is_found_as_kubectl_finds_it() {
    let (server, home) = (Kubernetes::shared().await, Folder::new());
    let (code, error) = run("kubernetes://", &home, &[]).await;
    assert!(code != 0 && error.contains("set KUBECONFIG"), "{error}");

    let [at_home, named, listed] = [server.namespace().await, server.namespace().await, server.namespace().await];
    let context = |name, namespace| json!({ "name": name, "context": { "cluster": "test", "user": "test", "namespace": namespace } });
    let mut kubeconfig = as_admin(server);
    kubeconfig["contexts"] = json!([context("test", &at_home), context("admin@shop", &named)]);
    fs::create_dir(home.file(".kube")).unwrap();
    fs::write(home.file(".kube/config"), kubeconfig.to_string()).unwrap();
    let first = server.write(&json!({ "contexts": [context("test", &listed)] }));
    let list =
        [home.file("missing"), first, home.file(".kube/config")].map(|file| file.display().to_string()).join(":");
    for (url, variables, namespace) in [
        ("kubernetes://?exact_names=job", vec![("HTTPS_PROXY", format!("http://127.0.0.1:{}", free_port()))], &at_home),
        ("kubernetes://?exact_names=job&context=admin@shop", vec![], &named),
        ("kubernetes://?exact_names=job", vec![("KUBECONFIG", list)], &listed),
    ] {
        assert_eq!(run(url, &home, &variables).await, (0, String::new()));
        assert!(server.lease(namespace, "job").await.is_some(), "{url} with {variables:?}");
    }
}

/// The process has the variables and the files of a pod. Only the folder of the files differs.
#[tokio::test]
async fn a_pod_uses_its_service_account_and_namespace() {
    let (server, folder) = (Kubernetes::shared().await, Folder::new());
    let url = format!("kubernetes://?exact_names=job&service_account={}", folder.path().display());
    let pod =
        [("KUBERNETES_SERVICE_HOST", "127.0.0.1".to_owned()), ("KUBERNETES_SERVICE_PORT", server.port().to_string())];
    let (code, error) = run(&url, &folder, &pod).await;
    assert!(code != 0 && error.contains("automountServiceAccountToken"), "{error}");

    let namespace = server.namespace().await;
    fs::write(folder.file("token"), server.apply_manifest(&namespace, str::to_owned).await).unwrap();
    fs::write(folder.file("namespace"), &namespace).unwrap();
    fs::copy(server.file("ca.pem"), folder.file("ca.crt")).unwrap();
    assert_eq!(run(&url, &folder, &pod).await, (0, String::new()));
    assert!(server.lease(&namespace, "job").await.is_some());

    for file in ["token", "namespace", "ca.crt"].map(|file| folder.file(file)) {
        fs::write(&file, saved::with_bom(&fs::read_to_string(&file).unwrap())).unwrap();
    }
    assert_eq!(run(&url, &folder, &pod).await, (0, String::new()));
}

#[tokio::test]
async fn a_new_token_is_read_but_no_new_context() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let token = server.apply_manifest(&namespace, |manifest| manifest.replace("list, ", "")).await;
    let file = server.write(&server.kubeconfig(server.port(), &json!({ "token": token })));
    let store = server.connect(&address(&namespace, &file)).await.store().clone();
    let account = format!("/api/v1/namespaces/{namespace}/serviceaccounts/app");
    server.request("DELETE", &account, String::new()).await.unwrap();
    let mut kubeconfig = as_admin(server);
    kubeconfig["current-context"] = "another".into();
    fs::write(&file, kubeconfig.to_string()).unwrap();

    // The server accepts the old token for 10 s more. Only the new one may list.
    eventually("the new token is used", async || store.list("", None).await.is_ok()).await;
}

#[tokio::test]
async fn one_silent_connection_ends_all_idle_ones() {
    let server = Kubernetes::shared().await;
    let proxy = Proxy::to(server.port()).await;
    let store = server.connect(&server.url_at(proxy.port())).await.store().clone();
    let mut pings: tokio::task::JoinSet<_> =
        (0..20).map(|_| store.clone()).map(|store| async move { store.ping().await }).collect();
    while pings.join_next().await.is_some() {}
    let idle = proxy.accepted();
    proxy.freeze();
    let mut silent = 0;
    while proxy.accepted() == idle {
        silent += usize::from(timeout(Duration::from_millis(1100), store.ping()).await.is_err());
    }
    assert!(silent < idle, "all {idle} connections were tried");
    store.ping().await.unwrap();
}

/// Without its check, the watch would miss the second change for minutes.
#[tokio::test]
async fn a_watch_on_a_dead_connection_ends() {
    let server = Kubernetes::shared().await;
    let proxy = Proxy::to(server.port()).await;
    let (store, key) = (server.connect(&server.url_at(proxy.port())).await.store().clone(), name("watched"));
    store.create(&Record::new(&key)).await.unwrap();
    let (version, changes) = (store.read(&key).await.unwrap().value.unwrap().version, Notify::new());
    let freeze = async {
        let other = server.client().await.store().clone();
        other.replace(&Record::new(&key), &version).await.unwrap();
        changes.notified().await;
        proxy.freeze();
        other.replace(&Record::new(&key), &other.read(&key).await.unwrap().value.unwrap().version).await.unwrap();
    };
    let note = |_| changes.notify_one();
    let (ended, ()) = soon("the watch ends", async { tokio::join!(store.watch(&key, &version, &note), freeze) }).await;
    ended.unwrap();
}

/// The first request never ends, so only its copy can release the lock.
#[tokio::test]
async fn a_release_passes_a_dead_connection() {
    let server = Kubernetes::shared().await;
    let (proxy, scene) = (Proxy::to(server.port()).await, Scene::on(server));
    let lock = scene.locker_at(&server.url_at(proxy.port())).await;
    let guard = lock.key("leader").ttl(Duration::from_secs(3600)).acquire().await.unwrap();
    proxy.freeze();
    assert_eq!(guard.release().await.unwrap(), tasklock::locks::ReleaseOutcome::Released);
    assert!(scene.locker().await.acquire_if_free("leader").await.unwrap().is_some());
}
