//! Addresses and variables, as operators set them.

use std::sync::atomic::Ordering::Relaxed;

use tasklock_tests::{
    secrets::{addresses, has_mark, leads_to},
    servers::{Proxy, RedisServer, RedisSettings},
};

use crate::{Shell, status, text};

/// Runs the command with these variables alone. Returns its status and all its output.
async fn with(shell: &Shell, variables: &[(&str, &str)], words: &str) -> (i32, String) {
    let mut command = shell.command(words);
    command.env_clear().env("PATH", "/usr/bin:/bin").envs(variables.iter().copied());
    let output = command.output().await.unwrap();
    (status(&output), text(&output.stdout) + &text(&output.stderr))
}

fn server_with(arguments: &[&str]) -> RedisServer {
    let arguments = arguments.iter().map(ToString::to_string).collect();
    RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() })
}

#[tokio::test]
async fn redis_variables_are_used_as_they_are() {
    let server = server_with(&["--requirepass", "other", "--user", "app", "on", ">hunter2%41", "~*", "&*", "+@all"]);
    let shell = Shell::new(server.url());
    let host = format!("127.0.0.1:{}", server.port());
    let variables = [("REDIS_HOST", host.as_str()), ("REDIS_USERNAME", "app"), ("REDIS_PASSWORD", "hunter2%41")];
    let (status, said) = with(&shell, &variables, "-v run job -- true").await;
    assert!(status == 0 && said.contains(&host) && !has_mark(&said), "{said}");

    // A space belongs to the password.
    std::fs::write(shell.folder.file("password"), "other \n").unwrap();
    let with_file = format!("{}&password_file=password", shell.url);
    for padded in [&[("REDIS_HOST", host.as_str()), ("REDIS_PASSWORD", "other ")][..], &[("TASKLOCK_URL", &with_file)]]
    {
        let (status, said) = with(&shell, padded, "ls").await;
        assert!(status == 69 && said.contains("WRONGPASS"), "{said}");
    }

    // The password may belong to another server.
    let (status, said) = with(&shell, &[("TASKLOCK_URL", &shell.url), ("REDIS_PASSWORD", "other")], "ls").await;
    assert!(status == 69 && said.contains("REDIS_PASSWORD is ignored when TASKLOCK_URL is set"), "{said}");
}

#[tokio::test]
async fn a_variable_for_tls_encrypts_the_password() {
    let arguments = ["--requirepass", "hunter2"].map(str::to_owned).to_vec();
    let server = RedisServer::with(RedisSettings { tls: true, arguments, ..RedisSettings::default() });
    let (relay, passwords) = Proxy::searching(server.tls_port(), "hunter2").await;
    let (host, ca) = (format!("localhost:{}", relay.port()), server.folder().file("ca.pem"));
    for (switch, expected) in [
        (("REDIS_TLS", "true"), 0),
        (("REDIS_SSL", "1"), 0),
        (("REDIS_USE_SSL", "True"), 0),
        (("REDIS_SCHEME", "tls"), 0),
        (("REDIS_TLS_ENABLED", "true"), 0),
        (("REDIS_USE_TLS", "true"), 0),
        (("ENABLE_REDIS_TLS", "true"), 0),
        (("USE_SSL_REDIS", "on"), 0),
        (("REDIS_TLS", "perhaps"), 64),
        (("REDIS_SSL_ENABLED", "perhaps"), 64),
    ] {
        let variables =
            [("REDIS_HOST", &*host), ("REDIS_PASSWORD", "hunter2"), ("SSL_CERT_FILE", ca.to_str().unwrap()), switch];
        let (status, said) = with(&Shell::of_files(), &variables, "ls").await;
        assert_eq!((passwords.load(Relaxed), status), (0, expected), "{switch:?}: {said}");
    }
}

#[tokio::test]
async fn only_a_switch_decides_about_tls() {
    let server = server_with(&["--requirepass", "hunter2"]);
    let (relay, passwords) = Proxy::searching(server.port(), "hunter2").await;
    let host = format!("127.0.0.1:{}", relay.port());
    let list = async |further: &[(&str, &str)]| {
        let variables = [&[("REDIS_HOST", &*host), ("REDIS_PASSWORD", "hunter2")], further].concat();
        let (status, said) = with(&Shell::of_files(), &variables, "ls").await;
        (status, said, passwords.swap(0, Relaxed))
    };
    for variables in [
        &[("REDIS_SSL", "false"), ("REDIS_SSL_VERIFY", "true")][..],
        &[("REDIS_SSL_VERIFY", "true")],
        &[("REDIS_SSL_CERT_REQS", "required"), ("REDIS_TLS_PORT", "6380")],
        &[("REDIS_TLS_ENABLED", "0"), ("REDIS_CACHE_TLS", "true")],
    ] {
        let (status, said, in_plain_text) = list(variables).await;
        assert!(status == 0 && in_plain_text > 0 && !said.contains("TLS"), "{variables:?}: {said}");
    }
    let (status, said, in_plain_text) = list(&[("REDIS_CACHE_TLS", "true")]).await;
    assert!(status == 0 && in_plain_text > 0 && said.contains("does not read REDIS_CACHE_TLS"), "{said}");
}

#[tokio::test]
async fn a_switch_for_tls_never_falls_back_to_plain_text() {
    let server = server_with(&["--requirepass", "hunter2"]);
    let (relay, passwords) = Proxy::searching(server.port(), "hunter2").await;
    let host = format!("127.0.0.1:{}", relay.port());
    let variables =
        [("REDIS_HOST", &*host), ("REDIS_PASSWORD", "hunter2"), ("REDIS_SSL", "0"), ("REDIS_TLS_ENABLED", "1")];
    let (status, said) = with(&Shell::of_files(), &variables, "ls").await;
    assert_eq!((status, passwords.load(Relaxed)), (69, 0), "{said}");
}

#[tokio::test]
async fn a_rejected_login_names_what_to_change() {
    let server = server_with(&["--requirepass", "hunter2", "--user", "app", "on", ">of-app", "~*", "&*", "+@all"]);
    let (shell, host) = (Shell::of_files(), format!("127.0.0.1:{}", server.port()));
    let of_heroku = format!("redis://h:hunter2@{host}");
    for (variables, says) in [
        (&[("REDIS_PASSWORD", "null")][..], "REDIS_PASSWORD has Laravel's word for no value"),
        (&[("REDIS_PASSWORD", "of-app"), ("REDIS_USER", "app")], "set REDIS_USERNAME=\"$REDIS_USER\""),
        (&[("REDIS_PASSWORD", "hunter2hunter2")], "check REDIS_PASSWORD"),
        (&[], "set REDIS_PASSWORD"),
        (&[("TASKLOCK_URL", &of_heroku)], "write `redis://:PASSWORD@host`"),
    ] {
        let (status, said) = with(&shell, &[&[("REDIS_HOST", &*host)], variables].concat(), "ls").await;
        assert!(status == 69 && said.contains(says) && !has_mark(&said), "{said}");
    }

    // Laravel's stock server has no password.
    let open = RedisServer::start();
    let host = format!("127.0.0.1:{}", open.port());
    let (status, said) = with(&shell, &[("REDIS_HOST", &host), ("REDIS_PASSWORD", "null")], "ls").await;
    assert!(status == 0 || said.contains("REDIS_PASSWORD has Laravel's word"), "{said}");
}

#[tokio::test]
async fn the_address_of_go_redis_leads_to_the_same_locks() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let _holder = shell.start("run job", "echo in > in; exec sleep 1000");
    shell.written("in").await;
    let url = format!("{}&dial_timeout=3&read_timeout=6s&max_retries=2", shell.url);
    let (status, said) = with(&shell, &[("TASKLOCK_URL", &url)], "run job --try true").await;
    assert_eq!(status, 75, "{said}");
}

#[tokio::test]
async fn doctor_shows_no_password() {
    let server = server_with(&["--requirepass", "hunter2"]);
    let shell = Shell::new(server.url());
    let port = server.port();
    let whole = format!("redis://default:hunter2@127.0.0.1:{port}/0?prefix=a");
    let mut all = addresses(&[whole.replace("hunter2", "PASSWORD")]);
    all.retain(|address| leads_to(address, port));
    for address in all.iter().step_by(all.len() / 40).chain([&whole]) {
        let (_, said) = with(&shell, &[("TASKLOCK_URL", address)], "-v doctor").await;
        assert!(!said.is_empty() && !has_mark(&said), "{address}: {said}");
    }
}

#[tokio::test]
async fn variables_set_defaults_as_for_a_service() {
    let server = RedisServer::start();
    let shell = Shell::new(server.plain_url());
    let url = server.plain_url();
    let tasklock = env!("CARGO_BIN_EXE_tasklock");
    for (parameters, flags, ttl) in
        [("", "", 600_000), ("?ttl=5min", "", 300_000), ("?ttl=5min", " --ttl 2min", 120_000)]
    {
        let variables = [("TASKLOCK_URL", &*format!("{url}{parameters}")), ("DEFAULT_LOCK_DURATION_SEC", "600")];
        let (_, shown) = with(&shell, &variables, &format!("run job{flags} {tasklock} who job --json")).await;
        let state: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert!((ttl - 60_000..=ttl).contains(&state["holders"][0]["expires_in_ms"].as_u64().unwrap()), "{shown}");
    }
    // Files answer at once. A server on a busy machine may not answer within a short wait, and the status is then 69.
    let shell = Shell::of_files();
    let url = shell.url.clone();
    let _holder = shell.start("run job", "echo in > in; exec sleep 1000");
    let _in = shell.written("in").await;
    for (wait, words) in [("0.05", "run job true"), ("0", "once job --every 1d true")] {
        assert_eq!(with(&shell, &[("TASKLOCK_URL", &url), ("DEFAULT_TIMEOUT_SEC", wait)], words).await.0, 75);
    }
    let (status, said) = with(&shell, &[("TASKLOCK_URL", &url), ("IS_DEBUG", "verbose")], "run other true").await;
    assert_eq!((status, said.lines().count()), (0, 1), "{said}");
    assert!(said.starts_with("tasklock: warning: IS_DEBUG = \"verbose\""), "{said}");
}

#[tokio::test]
async fn wrong_arguments_are_explained_without_a_password() {
    let shell = Shell::of_files();
    for (words, says) in [
        ("doctor redis://:hunter2@cache", "belongs after --url"),
        ("redis://:hunter2@cache ls", "belongs after --url"),
        ("run job --wait=redis://:hunter2@cache -- true", "belongs after --url"),
        ("ls a -- --url=redis://:hunter2@cache", "belongs after --url"),
        ("run job --max-hold 15M -- true", "write `m` for minutes"),
    ] {
        let (status, said) = with(&shell, &[("TASKLOCK_URL", &shell.url)], words).await;
        assert!(status == 64 && said.contains(says) && !has_mark(&said), "{words}: {said}");
    }
}

#[tokio::test]
async fn a_pkcs_12_archive_is_named() {
    let shell = Shell::of_files();
    tasklock_tests::servers::make_own_authority(&shell.folder, "client", "client");
    let export = "pkcs12 -export -in client.pem -inkey client.key -passout pass: -out client.p12";
    assert!(shell.program("openssl").args(export.split(' ')).status().await.unwrap().success());
    for files in ["cert=client.pem&key=client.p12", "cert=client.p12&key=client.p12"] {
        let (_, said) = with(&shell, &[("TASKLOCK_URL", &format!("rediss://127.0.0.1:1?{files}"))], "ls").await;
        assert!(said.contains("`client.p12` is a PKCS #12 archive"), "{said}");
    }
}
