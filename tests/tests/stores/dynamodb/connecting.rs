//! Reaching the table: temporary errors, credentials that expire, ARNs and proxies.

use std::{assert_matches, error::Error as _, fs, process::Stdio, time::Duration};

use tasklock::{LockError, Locker, dynamodb::DynamoError};
use tasklock_tests::{
    eventually,
    processes::Worker,
    servers::{
        Folder, Proxy,
        dynamodb::{ARN, Emulator, Fault, Kind, REGION, TABLE},
        make_own_authority, make_signed,
    },
    soon,
};
use tokio::{io::AsyncReadExt as _, net::TcpListener, process::Command};

use super::processes::{program, url, with_credentials, without_credentials};

const TEMPORARY: [Fault; 3] =
    [Fault::Answer(500, "InternalServerError"), Fault::Answer(400, "ThrottlingException"), Fault::Reset];

fn worker(url: &str) -> Command {
    let mut command = program();
    with_credentials(&mut command).env("TASKLOCK_URL", url);
    command
}

/// A worker whose credentials come from a program, which first runs `script`. `$n` counts its calls. Unless it sets
/// `$lifetime`, the credentials expire so soon that the SDK loads new ones for each request. It rejects expired ones.
fn with_credentials_from(folder: &Folder, script: &str, url: &str) -> Command {
    let (calls, source, config) = (folder.file("calls"), folder.file("source"), folder.file("config"));
    let json = r#"{"Version":1,"AccessKeyId":"test","SecretAccessKey":"hunter2","Expiration":"%s"}"#;
    let count = format!("lifetime=4; echo >>{0}; n=$(wc -l <{0})", calls.display());
    let expiry = "$(date -u -d +${lifetime}sec +%FT%TZ)";
    fs::write(&source, format!("{count}\n{script}\nprintf '{json}' {expiry}\n")).unwrap();
    fs::write(&config, format!("[default]\ncredential_process = sh {}\n", source.display())).unwrap();
    let mut command = program();
    without_credentials(&mut command).env("AWS_CONFIG_FILE", config).env("PATH", "/usr/bin:/bin");
    command.env("TASKLOCK_URL", url);
    command
}

#[tokio::test]
async fn connect_repeats_temporary_errors() {
    let emulator = Emulator::start().await;
    TEMPORARY.into_iter().for_each(|fault| emulator.proxy().next(Kind::Check, fault));
    Worker::ready(worker(&url(&emulator, "30s"))).await.finish().await;
}

#[tokio::test]
async fn a_private_authority_comes_from_the_bundle() {
    let (emulator, folder) = (Emulator::start().await, Folder::new());
    make_own_authority(&folder, "ca", "tests");
    make_signed(&folder, "server", "dynamodb", Some("subjectAltName=IP:127.0.0.1"));
    fs::write(folder.file("broken.pem"), "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    let encrypted = Proxy::with_tls(emulator.address().port(), &folder).await;
    let trusting = |file: &str| {
        let mut command =
            worker(&format!("dynamodb://{TABLE}?region={REGION}&endpoint=https://127.0.0.1:{}", encrypted.port()));
        command.env("AWS_CA_BUNDLE", folder.file(file));
        command
    };
    make_own_authority(&folder, "other", "other");
    for bundle in ["broken.pem", "other.pem"] {
        // The bundle replaces the system's CAs.
        let mut command = trusting(bundle);
        command.env("SSL_CERT_FILE", folder.file("ca.pem"));
        let said = Worker::spawn(command).answer().await;
        assert!(said.starts_with("failed false") && said.contains("not signed by a trusted CA"), "{said}");
        assert!(said.contains("AWS_CA_BUNDLE"), "{said}");
    }
    Worker::ready(trusting("ca.pem")).await.finish().await;
}

#[tokio::test]
async fn a_permanent_error_ends_connect_at_once() {
    for code in ["AccessDeniedException", "UnrecognizedClientException"] {
        let emulator = Emulator::start().await;
        emulator.proxy().always(Kind::Check, "", Fault::Answer(400, code));
        emulator.proxy().always(Kind::CheckWrite, "", Fault::Answer(400, code));
        let said = Worker::spawn(worker(&url(&emulator, "30s"))).answer().await;
        assert!(said.starts_with("failed false") && said.contains(code), "{said}");
        assert_eq!(emulator.proxy().count(Kind::Check), 1);
    }
}

#[tokio::test]
async fn a_denial_keeps_the_reason_and_names_the_key_of_the_check() {
    let emulator = Emulator::start().await;
    for kind in [Kind::Check, Kind::CheckWrite, Kind::Acquire] {
        emulator.proxy().always(kind, "", Fault::Answer(400, "AccessDeniedException: no policy allows kms:Decrypt"));
    }
    let lock = Locker::new(emulator.store()).unwrap();
    let of_connect = Worker::spawn(worker(&url(&emulator, "30s"))).answer().await;
    let of_doctor = lock.findings().await.unwrap().advice.remove(0).change;
    for said in [of_connect, of_doctor] {
        assert!(said.contains("kms:Decrypt") && said.contains(r#""?check" under ForAllValues:StringLike"#), "{said}");
    }
    let Err(LockError::Backend(error)) = lock.acquire("job").await else { panic!("no denial") };
    assert!(error.to_string().contains("kms:Decrypt") && !error.to_string().contains("?check"), "{error}");
    // Programs may compare the code.
    for error in [error.source().unwrap().downcast_ref().unwrap(), &emulator.store().check().await.unwrap_err()] {
        assert_matches!(error, DynamoError::Denied { code, .. } if code == "AccessDeniedException");
    }
}

#[tokio::test]
async fn every_other_call_repeats_temporary_errors() {
    let emulator = Emulator::empty();
    let (store, fail) =
        (emulator.store(), |kind| TEMPORARY.into_iter().for_each(|fault| emulator.proxy().next(kind, fault)));
    [Kind::Other, Kind::Describe].into_iter().for_each(fail);
    store.create_table([("", ""); 0]).await.unwrap();
    let lock = Locker::new(store).unwrap();
    let _guard = lock.acquire("job").await.unwrap();
    [Kind::Scan, Kind::Read, Kind::Check].into_iter().for_each(fail);
    assert_eq!(lock.list("").next().await.unwrap().unwrap().len(), 1);
    lock.ping().await.unwrap();
    fail(Kind::Read);
    for kind in [Kind::Value, Kind::Release] {
        emulator.proxy().next(kind, Fault::Answer(400, "ThrottlingException"));
    }
    lock.value("job").set("text", Duration::from_secs(60)).await.unwrap();
    assert!(lock.break_lock("job").await.unwrap());
}

/// Not every server of AWS knows new credentials at once.
#[tokio::test]
async fn credentials_that_are_refused_later_are_tried_again() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    lock.ping().await.unwrap();
    emulator.proxy().next(Kind::Acquire, Fault::Answer(400, "UnrecognizedClientException"));
    lock.acquire("job").await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_waiter_survives_failed_refreshes_of_credentials() {
    let (emulator, folder) = (Emulator::start().await, Folder::new());
    let lock = Locker::new(emulator.store()).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    let broken = folder.file("broken");
    let script = format!("[ $n != 1 ] && [ ! -e {} ] || exit 1", broken.display());
    let mut waiter = Worker::ready(with_credentials_from(&folder, &script, &url(&emulator, "30s"))).await;
    let calls = || fs::read(folder.file("calls")).unwrap().len();
    waiter.order("take job").await;
    fs::write(&broken, "").unwrap();
    let before = calls();
    // More calls than one load makes.
    eventually("the request", async || calls() > before + 5).await;
    fs::remove_file(&broken).unwrap();
    guard.release().await.unwrap();
    waiter.taken().await;
}

/// A request has 3 s.
#[tokio::test]
async fn credentials_may_take_longer_than_a_request() {
    let (emulator, folder) = (Emulator::start().await, Folder::new());
    let command = with_credentials_from(&folder, "sleep 3.5; lifetime=3600", &url(&emulator, "30s"));
    Worker::ready(command).await.take("job").await;
}

#[tokio::test]
async fn a_source_of_credentials_that_never_worked_is_a_permanent_error() {
    let (emulator, folder) = (Emulator::start().await, Folder::new());
    let command = with_credentials_from(&folder, "echo unknown profile >&2; exit 1", &url(&emulator, "30s"));
    let said = Worker::spawn(command).answer().await;
    assert!(said.starts_with("failed false no credentials") && said.contains("unknown profile"), "{said}");
}

/// The ARN gives the region, and reaches DynamoDB whole, because the table may belong to another account.
#[tokio::test]
async fn the_address_can_have_an_arn() {
    let emulator = Emulator::start().await;
    for part in [ARN, "/eu-north-1/dynamodb/aws4_request"] {
        let mut worker =
            Worker::ready(worker(&format!("dynamodb://{ARN}?endpoint=http://{}", emulator.address()))).await;
        worker.take("job").await;
        emulator.proxy().always(Kind::Acquire, part, Fault::Answer(400, "Seen"));
        assert!(worker.ask("take other").await.contains("Seen"), "{part}");
        emulator.proxy().clear();
        worker.finish().await;
    }
}

/// Nothing listens at these endpoints.
#[tokio::test]
async fn requests_use_the_proxy_of_the_environment() {
    let emulator = Emulator::start().await;
    let through = |scheme: &str, variable: &str, proxy: String| {
        let mut command = worker(&format!("dynamodb://{TABLE}?region={REGION}&endpoint={scheme}://127.0.0.1:1"));
        command.env(variable, format!("http://{proxy}")).stderr(Stdio::null());
        command
    };
    Worker::ready(through("http", "HTTP_PROXY", emulator.address().to_string())).await.take("job").await;

    let mut exempt = through("http", "HTTP_PROXY", emulator.address().to_string());
    exempt.env("NO_PROXY", "127.0.0.1");
    assert!(Worker::spawn(exempt).answer().await.contains("was not sent"));

    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _worker = Worker::spawn(through("https", "HTTPS_PROXY", proxy.local_addr().unwrap().to_string()));
    let mut first = [0; 19];
    soon("the next step", proxy.accept()).await.unwrap().0.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"CONNECT 127.0.0.1:1");
}

/// The endpoint may come from a variable that the operator has forgotten.
#[tokio::test]
async fn an_error_of_the_connection_names_the_endpoint() {
    let mut command = worker(&format!("dynamodb://{TABLE}?region={REGION}"));
    command.env("AWS_ENDPOINT_URL", "http://127.0.0.1:1");
    let said = Worker::spawn(command).answer().await;
    assert!(said.starts_with("failed true") && said.contains("(endpoint http://127.0.0.1:1)"), "{said}");
}
