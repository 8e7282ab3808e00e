//! Kubeconfigs as installers and templates write them.

use std::{fs, process::Command};

use serde_json::{Value, json};
use tasklock_tests::{
    Shell,
    servers::{
        Folder, Proxy, Remote as _, Server as _,
        kubernetes::{ADMIN, Kubernetes, address},
        make_signed,
    },
    soon, status, text,
};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};

/// Runs a job with these kubeconfigs, and returns its status and its messages. Only the administrator can do that.
async fn run(kubeconfigs: &[&Value]) -> (i32, String) {
    let server = Kubernetes::shared().await;
    let files: Vec<_> = kubeconfigs.iter().map(|kubeconfig| server.write(kubeconfig).display().to_string()).collect();
    let shell = Shell::new(format!("kubernetes://{}", server.namespace().await));
    let mut command = shell.command("run job --try -- true");
    command.env("KUBECONFIG", files.join(":")).env_remove("NO_PROXY").env_remove("no_proxy");
    let output = soon("the command ends", command.output()).await.unwrap();
    (status(&output), text(&output.stderr))
}

/// Returns a folder with `old.pem` and `old.key`: a certificate of the administrator without extensions.
fn certificate_of_version_1(server: &Kubernetes) -> Folder {
    let folder = Folder::new();
    for file in ["ca.pem", "ca.key"] {
        fs::copy(server.file(file), folder.file(file)).unwrap();
    }
    make_signed(&folder, "old", "admin/O=system:masters", None);
    folder
}

fn old_user(folder: &Folder) -> Value {
    json!({ "client-certificate": folder.file("old.pem"), "client-key": folder.file("old.key") })
}

fn plugin_that_prints(status: &Value) -> Value {
    let credential = json!({ "kind": "ExecCredential", "status": status });
    json!({ "command": "printf", "args": ["%s", credential.to_string()] })
}

#[tokio::test]
async fn a_client_certificate_may_have_version_1() {
    let server = Kubernetes::shared().await;
    let folder = certificate_of_version_1(server);
    let encoded = |file| text(&Command::new("base64").arg(folder.file(file)).output().unwrap().stdout);
    let read = |file| fs::read_to_string(folder.file(file)).unwrap();
    let printed = json!({ "clientCertificateData": read("old.pem"), "clientKeyData": read("old.key") });
    for user in [
        old_user(&folder),
        json!({ "client-certificate-data": encoded("old.pem"), "client-key-data": encoded("old.key") }),
        json!({ "exec": plugin_that_prints(&printed) }),
    ] {
        assert_eq!(run(&[&server.kubeconfig(server.port(), &user)]).await, (0, String::new()), "{user}");
    }
    let mismatch = json!({ "client-certificate": folder.file("old.pem"), "client-key": "admin.key" });
    let (code, error) = run(&[&server.kubeconfig(server.port(), &mismatch)]).await;
    assert!(code == 69 && error.contains("belongs to a different certificate"), "{error}");
}

#[tokio::test]
async fn that_certificate_works_through_each_kind_of_proxy() {
    let server = Kubernetes::shared().await;
    let folder = certificate_of_version_1(server);
    let http = Proxy::with(server.port(), |client, mut server| async move {
        let (mut client, mut head) = (BufReader::new(client), String::new());
        while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await.unwrap() > 0 {}
        // This is `app:p@ss`.
        if head.contains("Basic YXBwOnBAc3M=") {
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            _ = copy_bidirectional(&mut client, &mut server).await;
        }
    });
    let socks = Proxy::with(server.port(), |mut client, mut server| async move {
        // The greeting, and the request for an IPv4 address.
        for (length, reply) in [(3, &[5, 0][..]), (10, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])] {
            client.read_exact(&mut vec![0; length]).await.unwrap();
            client.write_all(reply).await.unwrap();
        }
        _ = copy_bidirectional(&mut client, &mut server).await;
    });
    for (start, proxy) in [("http://app:p%40ss@", http.await), ("socks5://", socks.await)] {
        let mut kubeconfig = server.kubeconfig(server.port(), &old_user(&folder));
        kubeconfig["clusters"][0]["cluster"]["proxy-url"] = format!("{start}127.0.0.1:{}", proxy.port()).into();
        assert_eq!(run(&[&kubeconfig]).await, (0, String::new()), "{start}");
        assert!(proxy.accepted() > 0, "{start}");
    }
}

#[tokio::test]
async fn the_name_of_the_server_is_checked() {
    let server = Kubernetes::shared().await;
    let mut kubeconfig = server.kubeconfig(server.port(), &json!({ "token": ADMIN }));
    kubeconfig["clusters"][0]["cluster"]["tls-server-name"] = "other.invalid".into();
    let error = tasklock::connect(address("locks", &server.write(&kubeconfig))).await.unwrap_err();
    assert!(error.to_string().contains("TLS failed"), "{error}");
}

#[tokio::test]
async fn an_empty_string_is_a_missing_value() {
    const OF_USER: &str = "token tokenFile username password client-certificate client-certificate-data client-key \
                           client-key-data as as-uid";
    let server = Kubernetes::shared().await;
    fs::write(server.file("token-of-admin"), ADMIN).unwrap();
    let mut plugin = plugin_that_prints(&json!({ "token": ADMIN }));
    plugin["interactiveMode"] = "".into();
    for mut user in [
        json!({ "token": ADMIN }),
        json!({ "tokenFile": "token-of-admin" }),
        json!({ "client-certificate": "admin.pem", "client-key": "admin.key" }),
        json!({ "exec": plugin }),
        // As with kubectl, a certificate makes the plugin needless.
        json!({ "client-certificate": "admin.pem", "client-key": "admin.key", "exec": { "command": "missing" } }),
    ] {
        for name in OF_USER.split(' ') {
            user.as_object_mut().unwrap().entry(name).or_insert("".into());
        }
        let mut kubeconfig = server.kubeconfig(server.port(), &user);
        for name in ["certificate-authority-data", "tls-server-name", "proxy-url"] {
            kubeconfig["clusters"][0]["cluster"][name] = "".into();
        }
        let first = json!({ "current-context": "", "kind": "", "apiVersion": "" });
        assert_eq!(run(&[&first, &kubeconfig]).await, (0, String::new()), "{user}");
    }
}

#[tokio::test]
async fn an_empty_ca_does_not_give_way_to_those_of_the_system_in_silence() {
    let server = Kubernetes::shared().await;
    for name in ["certificate-authority", "certificate-authority-data"] {
        let mut kubeconfig = server.kubeconfig(server.port(), &json!({ "token": ADMIN }));
        kubeconfig["clusters"][0]["cluster"].as_object_mut().unwrap().remove("certificate-authority");
        kubeconfig["clusters"][0]["cluster"][name] = Value::Null;
        let (_, said) = run(&[&kubeconfig]).await;
        assert!(said.contains("so the system's CAs are trusted"), "{name}: {said}");

        kubeconfig["clusters"][0]["cluster"][name] = "".into();
        let (code, error) = run(&[&kubeconfig]).await;
        assert!(code == 69 && error.contains("to trust the system's CAs"), "{name}: {error}");

        kubeconfig["clusters"][0]["cluster"]["insecure-skip-tls-verify"] = true.into();
        assert_eq!(run(&[&kubeconfig]).await.0, 0, "{name}");
    }
}
