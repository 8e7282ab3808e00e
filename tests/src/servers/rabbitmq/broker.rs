//! A RabbitMQ server.

use std::{env, fs, ops::Deref, os::unix::fs::PermissionsExt, time::Duration};

use crate::servers::{
    Folder, PATIENT, Process, Remote, Server, accepts, free_port, make_certificates, make_signed, program, run, search,
};

const COOKIE: &str = "TASKLOCKTESTS";
/// Without `+sbwt none`, idle threads of Erlang spin, and take processors from other tests.
const ERLANG: &str = "+sbwt none +sbwtdcpu none +sbwtdio none";

/// The broker accepts OAuth 2 tokens that are signed with this key.
const TOKEN_KEY: &str = "tasklocktasklocktasklocktasklock";
/// The settings for these tokens. `k` is the key in Base64.
const TOKENS: &str = r#", {rabbitmq_auth_backend_oauth2, [{resource_server_id, <<"rabbitmq">>}, {key_config, [{signing_keys,
    #{<<"tests">> => {map, #{<<"kty">> => <<"oct">>, <<"alg">> => <<"HS256">>,
    <<"k">> => <<"dGFza2xvY2t0YXNrbG9ja3Rhc2tsb2NrdGFza2xvY2s">>}}}}]}]}"#;

/// The settings of a broker.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Settings of the application `rabbit`, as Erlang terms for `advanced.config`.
    pub rabbit: String,
    /// Whether the broker also accepts TLS, with a certificate for `localhost`. It then accepts two more logins: the certificate
    /// `client.pem` of the user `client`, and the tokens of [`Broker::token`].
    pub tls: bool,
    /// The IP address of a host that the broker has for itself. It then uses the usual ports, and other nodes can reach it.
    pub host: Option<String>,
}

/// A broker with its own node, ports, folder and name server. The broker ends when dropped, or with the test process.
#[derive(Debug)]
pub struct Broker {
    process: Process,
    _names: Process,
    node: String,
    port: u16,
    tls_port: u16,
    environment: Vec<(&'static str, String)>,
}

impl Server for Broker {
    async fn start() -> Self {
        Broker::start(Settings { tls: true, ..Settings::default() })
    }

    fn url(&self) -> String {
        self.url()
    }

    fn plain_url(&self) -> String {
        self.plain_url()
    }

    fn parameters(&self) -> &'static str {
        PATIENT
    }
}

impl Remote for Broker {
    fn port(&self) -> u16 {
        self.port
    }

    fn url_at(&self, port: u16) -> String {
        format!("amqp://127.0.0.1:{port}")
    }
}

impl Deref for Broker {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl Broker {
    /// Starts a broker for one test.
    ///
    /// # Panics
    ///
    /// If the broker does not start.
    #[must_use]
    pub fn start(settings: Settings) -> Self {
        let home = Folder::for_server();
        let file = |name: &str| home.file(name).display().to_string();
        let [port, tls_port, names, cluster] =
            if settings.host.is_some() { [5672, 5671, 4369, 25672] } else { [(); 4].map(|()| free_port()) };
        let address = settings.host.as_deref().unwrap_or("127.0.0.1");
        // By default, nodes notice only after a minute that another one is silent.
        let kernel = if settings.host.is_some() { "net_ticktime 4" } else { "inet_dist_use_interface {127,0,0,1}" };
        let node = format!("tasklock{port}@{}", settings.host.as_deref().unwrap_or("localhost"));
        let write = |name: &str, text: &str| fs::write(home.file(name), text).expect("a file");
        write(".erlang.cookie", COOKIE);
        fs::set_permissions(home.file(".erlang.cookie"), fs::Permissions::from_mode(0o400)).expect("a mode");
        write("rabbitmq.conf", &if settings.tls { with_tls(&home, tls_port) } else { String::new() });
        let (tokens, plugins) =
            if settings.tls { (TOKENS, "rabbitmq_auth_mechanism_ssl, rabbitmq_auth_backend_oauth2") } else { ("", "") };
        write("advanced.config", &format!("[{{rabbit, [{}]}}{tokens}].\n", settings.rabbit));
        write("plugins", &format!("[{plugins}].\n"));
        // The scripts of the broker find Erlang on the `PATH`.
        let path = env::join_paths(search::folders()).expect("folders");
        let environment = vec![
            ("PATH", path.to_string_lossy().into_owned()),
            ("HOME", home.path().display().to_string()),
            ("ERL_EPMD_PORT", names.to_string()),
            ("ERL_EPMD_ADDRESS", address.to_owned()),
            ("RABBITMQ_NODENAME", node.clone()),
            ("RABBITMQ_USE_LONGNAME", settings.host.is_some().to_string()),
            ("RABBITMQ_NODE_IP_ADDRESS", if settings.host.is_some() { "0.0.0.0" } else { address }.to_owned()),
            ("RABBITMQ_NODE_PORT", port.to_string()),
            ("RABBITMQ_DIST_PORT", cluster.to_string()),
            ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", format!("-kernel {kernel} {ERLANG}")),
            ("RABBITMQ_CTL_ERL_ARGS", format!("+S 1 {ERLANG}")),
            ("RABBITMQ_MNESIA_BASE", file("data")),
            ("RABBITMQ_LOG_BASE", file("logs")),
            ("RABBITMQ_CONF_ENV_FILE", file("none")),
            ("RABBITMQ_CONFIG_FILE", file("rabbitmq")),
            ("RABBITMQ_ADVANCED_CONFIG_FILE", file("advanced.config")),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", file("plugins")),
        ];
        // The broker would start a name server that outlives it.
        let (mut epmd, mut server) = (program("epmd"), program("setsid"));
        epmd.args(["-address", address, "-port", &names.to_string()]);
        let _names = Process::start(Folder::for_server(), epmd, move || accepts(names));
        // Linux shares the processors among sessions. Among the threads of the tests, Erlang would need minutes to start.
        server.arg(program("rabbitmq-server").get_program()).envs(environment.iter().cloned());
        let is_ready = move || accepts(port) && (!settings.tls || accepts(tls_port));
        Broker { process: Process::start(home, server, is_ready), _names, node, port, tls_port, environment }
    }

    /// [`plain_url`](Self::plain_url) with a time limit for a busy machine.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}?{PATIENT}", self.plain_url())
    }

    /// The address of the broker.
    #[must_use]
    pub fn plain_url(&self) -> String {
        format!("amqp://127.0.0.1:{}", self.port)
    }

    /// The address for TLS. The client trusts the certificate authority of this broker.
    #[must_use]
    pub fn tls_url(&self) -> String {
        format!("amqps://localhost:{}?ca={}", self.tls_port, self.folder().file("ca.pem").display())
    }

    /// The address for TLS. The client trusts only the certificate authorities of the system.
    #[must_use]
    pub fn tls_url_without_authority(&self) -> String {
        format!("amqps://localhost:{}", self.tls_port)
    }

    /// A file of this broker, such as `client.pem`.
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        self.folder().file(name).display().to_string()
    }

    /// The port without TLS.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The log of the broker.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder().file(&format!("logs/{}.log", self.node))).unwrap_or_default()
    }

    /// Lets the next start go on without the other nodes of the cluster, as `rabbitmqctl force_boot` does.
    ///
    /// # Panics
    ///
    /// If the broker has never run.
    pub fn force_boot(&self) {
        fs::write(self.folder().file(&format!("data/{}/force_load", self.node)), "").expect("the broker's data");
    }

    /// An OAuth 2 token with all permissions that expires after this time.
    ///
    /// # Panics
    ///
    /// If `openssl` fails.
    pub async fn token(lifetime: Duration) -> String {
        const SIGN: &str = r#"url() { openssl base64 -A | tr +/ -_ | tr -d =; }
            text=$(printf %s '{"alg":"HS256","kid":"tests"}' | url).$(printf %s "$1" | url)
            printf %s "$text.$(printf %s "$text" | openssl dgst -sha256 -binary -hmac "$2" | url)""#;
        let expiry = tasklock::backend::wall_micros() / 1_000_000 + lifetime.as_secs();
        let scope = "rabbitmq.configure:*/* rabbitmq.write:*/* rabbitmq.read:*/*";
        let claims = format!(r#"{{"sub":"service","aud":["rabbitmq"],"exp":{expiry},"scope":"{scope}"}}"#);
        let signed = tokio::process::Command::new("sh").args(["-c", SIGN, "sh", &claims, TOKEN_KEY]).output().await;
        String::from_utf8(signed.expect("sh").stdout).expect("a token")
    }

    /// Runs `rabbitmqctl` with these arguments, and returns its output.
    ///
    /// # Panics
    ///
    /// If the command fails.
    pub async fn control(&self, words: &[&str]) -> String {
        let mut command = program("rabbitmqctl");
        command.arg("--quiet").args(words).envs(self.environment.iter().cloned());
        tokio::task::spawn_blocking(move || run(&mut command)).await.expect("rabbitmqctl succeeds")
    }

    /// The names of all queues that contain `part`.
    pub async fn queues(&self, part: &str) -> Vec<String> {
        let all = self.control(&["list_queues", "name", "--no-table-headers"]).await;
        all.lines().filter(|line| line.contains(part)).map(str::to_owned).collect()
    }

    /// The number of holders and waiters of the lock whose name contains `part`. Passive queue declarations count only
    /// holders.
    pub async fn consumers(&self, part: &str) -> usize {
        let all = self.control(&["list_consumers", "queue_name", "--no-table-headers"]).await;
        all.lines().filter(|line| line.contains(part)).count()
    }

    /// The broker's memory, in MiB.
    ///
    /// # Panics
    ///
    /// If the broker does not answer with a number.
    pub async fn memory(&self) -> u64 {
        let bytes = self.control(&["eval", "erlang:memory(total)."]).await;
        bytes.trim().parse::<u64>().expect("a number") >> 20
    }
}

/// Creates certificates, and returns the lines of `rabbitmq.conf` that enable TLS.
fn with_tls(home: &Folder, port: u16) -> String {
    make_certificates(home);
    make_signed(home, "client", "client", Some("extendedKeyUsage=clientAuth"));
    let file = |name: &str| home.file(name).display().to_string();
    format!(
        "listeners.ssl.1 = 127.0.0.1:{port}\nssl_options.cacertfile = {}\nssl_options.certfile = {}\n\
         ssl_options.keyfile = {}\nssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = false\n\
         ssl_cert_login_from = common_name\nauth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = AMQPLAIN\n\
         auth_mechanisms.3 = EXTERNAL\nauth_backends.1 = internal\nauth_backends.2 = rabbit_auth_backend_oauth2\n",
        file("ca.pem"),
        file("server.pem"),
        file("server.key")
    )
}
