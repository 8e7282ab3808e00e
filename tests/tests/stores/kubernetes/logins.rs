//! The login program of a kubeconfig.

use std::{fs, process::Stdio, time::Duration};

use serde_json::json;
use tasklock::record::RecordStore as _;
use tasklock_tests::{
    Shell, eventually,
    servers::{
        Records as _, Remote as _, Server as _, is_alive,
        kubernetes::{ADMIN, Kubernetes, address},
    },
    soon, status, text,
};
use tokio::{io::AsyncWriteExt as _, time::timeout};

/// A shell whose kubeconfig runs `script` in the shell's folder. `token SECONDS` prints credentials, and `$n` counts the calls.
async fn with_login(script: &str) -> Shell {
    let (server, mut shell) = (Kubernetes::shared().await, Shell::new(String::new()));
    let credential = json!({ "kind": "ExecCredential", "status": { "token": ADMIN, "expirationTimestamp": "%s" } });
    let start = format!(
        r#"cd {}; echo "$KUBERNETES_EXEC_INFO" >>calls; n=$(wc -l <calls)
        token() {{ printf '{credential}' "$(date -u -d "+$1 seconds" +%FT%TZ)"; }}"#,
        shell.folder.path().display()
    );
    let user = json!({ "exec": { "command": "sh", "args": ["-c", format!("{start}\n{script}")] } });
    shell.url = address(&server.namespace().await, &server.write(&server.kubeconfig(server.port(), &user)));
    shell
}

#[tokio::test]
async fn it_runs_once_and_leaves_the_input_to_the_job() {
    let shell = with_login("cat >stolen; token 900").await;
    let mut command = shell.guarding("run job", "cat").stdin(Stdio::piped()).spawn().unwrap();
    command.stdin.take().unwrap().write_all(b"input").await.unwrap();
    let output = soon("the command ends", command.wait_with_output()).await.unwrap();
    assert_eq!((status(&output), text(&output.stdout).as_str()), (0, "input"), "{output:?}");
    let calls = shell.read("calls");
    assert!(calls.lines().count() == 1 && calls.contains(r#""interactive":false"#), "{calls}");
}

#[tokio::test]
async fn a_hung_program_is_named_and_ended_at_the_end_of_the_wait() {
    let shell = with_login("sleep 600 & echo $! >child; wait").await;
    let output = shell.run("run job --wait 5", "true").await;
    assert!(
        status(&output) == 69 && text(&output.stderr).contains(r#"plugin "sh" did not finish within 5s"#),
        "{output:?}"
    );
    assert_eq!(shell.read("calls").lines().count(), 1);
    eventually("its child has ended", async || !is_alive(shell.read("child").trim())).await;
}

#[tokio::test]
async fn a_valid_token_stays_in_use_while_the_program_fails_or_hangs() {
    let shell = with_login("case $n in 1) token 2;; 2) exit 1;; *) sleep 600;; esac").await;
    let store = Kubernetes::shared().await.connect(&shell.url).await.store().clone();
    let has_hung = async || {
        let has_begun = shell.read("calls").lines().count() == 3;
        timeout(Duration::from_secs(20), store.ping()).await.expect("no wait for the program").unwrap();
        has_begun
    };
    eventually("the third login", has_hung).await;
}

#[tokio::test]
async fn it_may_print_a_certificate_as_yaml() {
    let server = Kubernetes::shared().await;
    let indented = |file| fs::read_to_string(server.file(file)).unwrap().replace('\n', "\n    ");
    let (certificate, key) = (indented("admin.pem"), indented("admin.key"));
    let shell = with_login("cat printed").await;
    let printed = format!("status:\n  clientCertificateData: |\n    {certificate}\n  clientKeyData: |\n    {key}\n");
    fs::write(shell.folder.file("printed"), printed).unwrap();
    server.connect(&shell.url).await;
}
