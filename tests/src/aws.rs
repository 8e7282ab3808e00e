//! How clients log in at AWS: the scenarios that S3 and DynamoDB share.
//!
//! The CLI gets a home folder of its own and no variable of this machine. One mock on a loopback port plays each issuer of
//! keys. A proxy before the store records the access key of each request, which shows the client's identity.

#![allow(clippy::missing_panics_doc)]

mod mock;
pub mod shapes;

use std::{
    collections::BTreeSet,
    fs,
    future::ready,
    process::Stdio,
    sync::{Arc, Mutex, atomic::Ordering},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpListener,
    process::Command,
    task::JoinSet,
    time::sleep,
};

use self::mock::{FIRST_LIFETIME, Mock, RENEWED, signing_key};
use crate::{
    Shell, name,
    processes::Worker,
    saved,
    servers::{Fate, Proxy, Remote, Side, built},
    soon, status, text,
};

/// The only token that the mock accepts.
pub const TOKEN: &str = "hunter2.token";
/// The access key of the container's role. Only the user's own key may succeed in these scenarios.
pub const CONTAINER_KEY: &str = "container";
const ROLE: &str = "[profile work]\nrole_arn = arn:aws:iam::1:role/Internal\nsource_profile = work\n";
const OTHER_KEYS: &str = "[work]\naws_access_key_id = other\naws_secret_access_key = hunter2\n";

/// A machine on AWS.
#[derive(Debug)]
pub struct Machine {
    shell: Shell,
    mock: Arc<Mock>,
    mock_url: String,
    used_keys: Arc<Mutex<BTreeSet<String>>>,
    _running: (Proxy, JoinSet<()>),
}

/// The result of `tasklock run`.
#[derive(Debug)]
pub struct Run {
    /// The exit status.
    pub status: i32,
    /// The errors and warnings.
    pub messages: String,
    /// The access keys that have reached the store.
    pub keys: Vec<String>,
}

impl Machine {
    /// `address` returns the address of the store at a port, without keys.
    pub async fn new(server: &impl Remote, address: impl Fn(u16) -> String) -> Self {
        let variable = |name| server.environment().into_iter().find(|(known, _)| *known == name).expect("a key").1;
        Machine::before(server.port(), address, (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")))
            .await
    }

    /// As [`new`](Self::new), for a server at this port, which accepts these keys.
    async fn before(port: u16, address: impl Fn(u16) -> String, (key, secret): (String, String)) -> Self {
        let mock = Arc::new(Mock::new(key, secret));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mock_url = format!("http://{}", listener.local_addr().expect("an address"));
        let mut serving = JoinSet::new();
        serving.spawn(mock.clone().serve(listener));

        let used_keys = Arc::<Mutex<BTreeSet<String>>>::default();
        let recorded = used_keys.clone();
        let record_key = move |packet: &[u8]| {
            recorded.lock().unwrap().extend(signing_key(&text(packet)).map(str::to_owned));
            ready(Fate::Pass)
        };
        let proxy = Proxy::deciding(port, Side::Client, record_key).await;
        let shell = Shell::new(address(proxy.port()));
        fs::create_dir(shell.folder.file(".aws")).expect("a folder");
        Machine { shell, mock, mock_url, used_keys, _running: (proxy, serving) }
    }

    /// Writes a file in the home folder, which is also the working directory.
    pub fn save(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.shell.folder.file(file), content).expect("a file");
    }

    /// Returns a profile with the user's own keys.
    #[must_use]
    pub fn profile(&self, name: &str) -> String {
        format!("[{name}]\naws_access_key_id = {}\naws_secret_access_key = {}\n", self.mock.key, self.mock.secret)
    }

    /// Returns the address of the store.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.shell.url
    }

    /// Takes a lock. `variables` has the form `A=1 B=2`, where `MOCK` stands for the address of the mock.
    pub async fn run(&self, variables: &str) -> Run {
        self.run_program(variables, &["/bin/true"]).await
    }

    /// As [`run`](Self::run), with this program under the lock.
    pub async fn run_program(&self, variables: &str, program: &[&str]) -> Run {
        self.finish(self.command(variables, program)).await
    }

    async fn finish(&self, mut command: Command) -> Run {
        let output = soon("the command ends", command.output()).await.expect("the command starts");
        let run = Run { status: status(&output), messages: text(&output.stderr), keys: self.take_used_keys() };
        assert!(!run.messages.contains("hunter2"), "{run:?}");
        run
    }

    fn take_used_keys(&self) -> Vec<String> {
        std::mem::take(&mut *self.used_keys.lock().unwrap()).into_iter().collect()
    }

    fn command(&self, variables: &str, program: &[&str]) -> Command {
        let mut command = self.program("tasklock", variables);
        command.args(["run", &name("job"), "--wait", "30", "--"]).args(program);
        command
    }

    fn program(&self, name: &str, variables: &str) -> Command {
        let mut command = self.shell.program(built(name));
        command.env_clear();
        command.env("TASKLOCK_URL", &self.shell.url).env("HOME", self.shell.folder.path());
        command.env("AWS_EC2_METADATA_DISABLED", "true").env("AWS_ENDPOINT_URL_STS", &self.mock_url);
        let variables = variables.replace("MOCK", &self.mock_url);
        command.envs(variables.split(' ').filter_map(|pair| pair.split_once('=')));
        command
    }

    /// Asserts that the CLI succeeds with the user's own keys, and returns its warnings.
    pub async fn logs_in(&self, variables: &str) -> String {
        let run = self.run(variables).await;
        assert!(run.status == 0 && run.keys == [self.mock.key.as_str()], "{variables}: {run:?}");
        run.messages
    }

    /// Asserts that the CLI fails with these words, before any request reaches the store.
    pub async fn fails(&self, variables: &str, words: &[&str]) {
        let run = self.run(variables).await;
        let has_words = words.iter().all(|word| run.messages.contains(word));
        assert!(run.status != 0 && run.keys.is_empty() && has_words, "{variables}: {run:?}");
    }

    /// Lets STS, or the service of a container, answer its next requests with this error. An empty code gives the page of a proxy.
    pub fn fail_sts(&self, requests: usize, status: u16, code: &str) {
        let body = match code {
            "" => "<html>Oops</html>".to_owned(),
            code => format!(
                "<ErrorResponse><Error><Code>{code}</Code><Message>Internal role</Message></Error></ErrorResponse>"
            ),
        };
        *self.mock.faults.lock().unwrap() = vec![(status, body); requests].into();
    }

    /// Lets the first keys of each identity expire soon.
    fn shorten_first_keys(&self) {
        self.mock.shortens_first_keys.store(true, Ordering::Relaxed);
    }
}

/// The keys expire while the issuer fails, and 200 callers need new ones. The store must accept any keys.
pub async fn locks_work_as_soon_as_the_issuer_does(machine: &Machine) {
    machine.shorten_first_keys();
    let mut worker =
        Worker::ready(machine.program("worker", "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/container")).await;
    machine.fail_sts(100_000, 503, "");
    sleep(Duration::from_secs(FIRST_LIFETIME)).await;
    machine.take_used_keys();

    let start = Instant::now();
    let failures = worker.ask(&format!("burst {} 200", name("job"))).await;
    let requests = machine.mock.requests.load(Ordering::Relaxed);
    assert_eq!((failures.as_str(), machine.take_used_keys()), ("200", vec![]), "a call has signed with expired keys");
    let seconds = start.elapsed().as_secs_f64();
    assert!(requests as f64 <= 30.0 + 15.0 * seconds, "{requests} requests to the issuer in {seconds} s");

    machine.fail_sts(0, 503, "");
    worker.number(&format!("try {}", name("job")), "taken").await;
    assert_eq!(machine.take_used_keys(), [format!("{CONTAINER_KEY}{RENEWED}")]);
}

/// Without the config file, the profile has the keys of somebody else.
pub async fn a_role_is_read_in_each_encoding(machine: &Machine) {
    machine.save(".aws/credentials", OTHER_KEYS);
    for config in [saved::with_latin1_comment(ROLE), saved::as_utf16(ROLE)] {
        machine.save(".aws/config", config);
        assert_eq!(machine.logs_in("AWS_PROFILE=work").await, "");
    }
    let Mock { key, secret, .. } = &*machine.mock;
    machine.logs_in(&format!("AWS_PROFILE=work AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY={secret}")).await;

    machine.save(".aws/config", saved::as_utf16(&format!("{ROLE}[profile own]\nregion = us-east-1\n")));
    machine.save(".aws/credentials", machine.profile("own"));
    machine.logs_in("AWS_PROFILE=own").await;
}

/// The SDK alone would reject each of these files.
pub async fn files_that_the_sdk_rejects_are_read(machine: &Machine) {
    let indented = machine.profile("work").replace("\naws", "\n    # comment\n    aws");
    machine.save(".aws/credentials", indented);
    assert_eq!(machine.logs_in("AWS_PROFILE=work").await, "");

    machine.save(".aws/credentials", machine.profile("work") + "aws_session_token = # none\n");
    assert_eq!(machine.logs_in("AWS_PROFILE=work").await, "");

    machine.save(".aws/credentials", saved::with_bom(OTHER_KEYS));
    machine.save(".aws/config", saved::with_bom(ROLE));
    assert_eq!(machine.logs_in("AWS_PROFILE=work").await, "");

    machine.save(".aws/credentials", "[work]\nhunter2\n");
    machine.fails("AWS_PROFILE=work", &["line 2 of", ".aws/credentials"]).await;
}

/// STS fails for this number of requests, which must outlast the immediate retries of the backend.
pub async fn an_outage_of_sts_is_retried(machine: &Machine, requests: usize) {
    machine.save(".aws/credentials", OTHER_KEYS);
    machine.save(".aws/config", ROLE);
    // The SDK does not retry this status, so the test need not wait for its pauses.
    machine.fail_sts(requests, 520, "");
    machine.logs_in("AWS_PROFILE=work").await;

    machine.fail_sts(requests, 403, "AccessDenied");
    machine.fails("AWS_PROFILE=work", &["AccessDenied"]).await;
}

/// The endpoint fails for this number of requests, which must outlast the immediate retries of the backend.
pub async fn an_outage_of_a_container_is_retried(machine: &Machine, requests: usize, status: u16) {
    let container =
        format!("AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/guarded AWS_CONTAINER_AUTHORIZATION_TOKEN={TOKEN}");
    machine.fail_sts(requests, status, "");
    machine.logs_in(&container).await;
}

/// STS gives this answer while it cannot fetch the keys of the token's issuer.
pub async fn an_unverified_web_identity_is_retried(machine: &Machine) {
    machine.save("token", TOKEN);
    machine.fail_sts(1000, 400, "InvalidIdentityToken");
    let mut command = machine.command("AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn", &["/bin/true"]);
    let mut waiting = command.stderr(Stdio::piped()).spawn().expect("the command starts");
    let mut lines = BufReader::new(waiting.stderr.take().expect("a pipe")).lines();
    let said = soon("the first failure", lines.next_line()).await.expect("text").unwrap_or_default();
    assert!(said.contains("InvalidIdentityToken") && said.contains("retrying"), "{said}");
}

/// The errors have the words of an outage. A retry would succeed, or take the whole `--wait`.
pub async fn a_refusal_or_a_broken_profile_is_not_retried(machine: &Machine) {
    let container =
        format!("AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/guarded AWS_CONTAINER_AUTHORIZATION_TOKEN={TOKEN}");
    machine.fail_sts(8, 403, "ServiceUnavailable");
    machine.fails(&container, &["403"]).await;

    let program = "echo >> calls; test $(wc -l < calls) -gt 8 && touch retried; echo Throttling timed out >&2; exit 1";
    machine.save("login", program);
    machine.save(".aws/config", "[profile work]\ncredential_process = /bin/sh login\n");
    machine.fails("AWS_PROFILE=work PATH=/bin:/usr/bin", &["timed out"]).await;
    assert!(!machine.shell.folder.file("retried").exists());
}

/// Such texts come from `echo | base64`, and from Windows.
pub async fn credentials_with_a_line_break_are_named(machine: &Machine) {
    let keys = "AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=hunter2";
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/guarded";
    for (others, variable, value) in [
        (keys, "AWS_ACCESS_KEY_ID", "hunter2\n"),
        (keys, "AWS_SESSION_TOKEN", "hunter2\r\nhunter2"),
        (container, "AWS_CONTAINER_AUTHORIZATION_TOKEN", "hunter2\nhunter2"),
    ] {
        machine.fails(&format!("{others} {variable}={value}"), &[&format!("{variable} has a line break")]).await;
    }
}

/// The mock ignores what follows the `=` in the token.
pub async fn a_token_of_a_container_needs_no_printable_ascii(machine: &Machine) {
    let container =
        format!("AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/guarded AWS_CONTAINER_AUTHORIZATION_TOKEN={TOKEN}");
    machine.logs_in(&format!("{container}=a\tb")).await;

    // The version of the SDK decides whether it sends this token. `run` asserts that no message quotes it.
    let run = machine.run(&format!("{container}=“a”")).await;
    assert!(run.status == 0 || run.messages.contains("AWS_CONTAINER_AUTHORIZATION_TOKEN has a curly quote"), "{run:?}");
}
