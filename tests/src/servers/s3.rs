//! MinIO, and a gateway that lets it behave like other servers.
//!
//! Each client has dummy keys and an endpoint on this machine. Without keys, a client would turn to a metadata service.

mod seaweed;
mod wire;

use std::{future::Future, sync::Arc};

use crate::servers::{Folder, Proxy, free_port};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use tasklock::{
    backend::LeaseId,
    s3::{S3Config, S3Lock, S3Store},
};
use tokio::{io::BufReader, net::TcpStream};

pub use self::{seaweed::Seaweed, wire::Message};
use super::{Durable, ONE_CLOCK, Process, Records, Remote, Server, http_status, program};
use futures_util::future::LocalBoxFuture;

/// The access key of the administrator.
pub const KEY: &str = "dummy";
/// The secret of [`KEY`].
pub const SECRET: &str = "dummydummy";

/// The host below which each bucket has a host of its own.
pub const DOMAIN: &str = "storage.localhost";

/// A single MinIO server with the bucket `locks`.
#[derive(Debug)]
pub struct Minio {
    process: Process,
    port: u16,
}

impl Server for Minio {
    async fn start() -> Self {
        let (port, mut command) = (free_port(), program("minio"));
        command.args(["server", "data", "--certs-dir", "certs", "--quiet", "--address", &format!("127.0.0.1:{port}")]);
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        command.env("MINIO_DOMAIN", DOMAIN);
        command.env("MINIO_ROOT_USER", KEY).env("MINIO_ROOT_PASSWORD", SECRET);
        let is_ready = move || http_status(port, "/minio/health/cluster") == Some(200);
        let server = Minio { process: Process::start(Folder::for_server(), command, is_ready), port };
        server.put("/locks", "").await;
        server
    }

    fn url(&self) -> String {
        self.url_at(self.port)
    }

    fn is_slow(&self) -> bool {
        true
    }

    fn parameters(&self) -> &'static str {
        ONE_CLOCK
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        let fixed = [
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            ("AWS_SESSION_TOKEN", ""),
            ("AWS_CA_BUNDLE", ""),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        let endpoint = ("AWS_ENDPOINT_URL_S3", format!("http://127.0.0.1:{}", self.port));
        fixed.into_iter().map(|(name, value)| (name, value.to_owned())).chain([endpoint]).collect()
    }
}

impl Remote for Minio {
    fn port(&self) -> u16 {
        self.port
    }

    fn url_at(&self, port: u16) -> String {
        url(&format!("{KEY}:{SECRET}@locks/team"), port)
    }
}

impl Durable for Minio {
    fn kill(&self) {
        self.process.kill();
    }

    fn restart(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { self.process.restart() })
    }
}

impl Records for Minio {
    type Store = S3Store;

    async fn connect(&self, url: &str) -> S3Lock {
        S3Config::from_url(url).expect("a valid address").connect().await.expect("a connection")
    }
}

#[allow(clippy::missing_panics_doc)]
impl Minio {
    /// See [`send`].
    pub async fn send(&self, request: Message) -> Message {
        send(self.port, request).await
    }

    /// Creates a bucket, or stores an object or a setting.
    pub async fn put(&self, target: &str, body: &str) {
        let mut request = Message::request("PUT", target, body);
        request.headers.insert("content-md5".to_owned(), BASE64_STANDARD.encode(Md5::digest(body)));
        let reply = self.send(request).await;
        assert_eq!(reply.status(), 200, "{target}: {}", reply.body);
    }

    /// Creates a bucket, and returns its name.
    pub async fn bucket(&self) -> String {
        let name = format!("test-{}", LeaseId::fresh());
        self.put(&format!("/{name}"), "").await;
        name
    }

    /// Returns the variables with temporary keys that have only the rights of this policy.
    pub async fn keys_with(&self, policy: &str) -> [(&'static str, String); 3] {
        let policy: String = policy.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let mut request =
            Message::request("POST", "/", &format!("Action=AssumeRole&Version=2011-06-15&Policy={policy}"));
        request.headers.insert("content-type".to_owned(), "application/x-www-form-urlencoded".to_owned());
        let reply = self.send(request).await.body;
        let element = |name: &str| {
            let text = reply.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split('<').next());
            text.unwrap_or_else(|| panic!("{reply}")).to_owned()
        };
        [
            ("AWS_ACCESS_KEY_ID", element("AccessKeyId")),
            ("AWS_SECRET_ACCESS_KEY", element("SecretAccessKey")),
            ("AWS_SESSION_TOKEN", element("SessionToken")),
        ]
    }

    /// See [`gateway`].
    pub async fn gateway<F, Fut>(&self, serve: F) -> Proxy
    where
        F: Fn(Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Option<Message>> + Send,
    {
        gateway(self.port, serve).await
    }
}

/// Signs a request as the administrator, and returns the reply of the server at this port.
pub async fn send(port: u16, request: Message) -> Message {
    let keys = AwsCredential { key_id: KEY.to_owned(), secret_key: SECRET.to_owned(), token: None };
    send_as(&keys, port, request).await
}

/// As [`send`], with these credentials.
#[allow(clippy::missing_panics_doc)]
pub async fn send_as(keys: &AwsCredential, port: u16, mut request: Message) -> Message {
    let service = if request.method() == "POST" { "sts" } else { "s3" };
    let host = format!("127.0.0.1:{port}");
    let mut signed = http::Request::builder().method(request.method());
    signed = signed.uri(format!("http://{host}{}", request.target()));
    for (name, value) in request.headers.iter().filter(|(name, _)| !matches!(&***name, "host" | "authorization")) {
        signed = signed.header(name, value);
    }
    let mut signed = signed.body(request.body.clone().into()).expect("a request");
    AwsAuthorizer::new(keys, service, "us-east-1").try_authorize(&mut signed, None).expect("a signature");
    let headers = signed.headers().iter().map(|(name, value)| (name.to_string(), value.to_str().unwrap().into()));
    request.headers = headers.chain([("host".to_owned(), host)]).collect();
    // A reply in HTTP/1.0 has no chunks.
    request.line = request.line.replace("HTTP/1.1", "HTTP/1.0");

    let mut server = BufReader::new(TcpStream::connect(("127.0.0.1", port)).await.expect("a connection"));
    request.write(&mut server).await.expect("a sent request");
    let mut reply = Message::read(&mut server).await.expect("a reply");
    reply.line = reply.line.replace("HTTP/1.0", "HTTP/1.1");
    reply.headers.remove("connection");
    reply
}

/// Starts a gateway that answers each request with `serve`. Without a reply, it closes the connection.
///
/// Like Amazon, the gateway first rejects each request whose signature omits a header that it must cover.
pub async fn gateway<F, Fut>(port: u16, serve: F) -> Proxy
where
    F: Fn(Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Option<Message>> + Send,
{
    let serve = Arc::new(serve);
    Proxy::with(port, move |client, _| {
        let (serve, mut client) = (serve.clone(), BufReader::new(client));
        async move {
            while let Some(request) = Message::read(&mut client).await {
                let reply = match request.unsigned_header() {
                    Some(_) => Some(Message::refusal(403, "AccessDenied")),
                    None => serve(request).await,
                };
                let Some(reply) = reply else { break };
                let _ = reply.write(&mut client).await;
            }
        }
    })
    .await
}

/// The address of a place such as `key:secret@bucket/folder`, at this port of `127.0.0.1`.
#[must_use]
pub fn url(place: &str, port: u16) -> String {
    format!("s3://{place}?region=us-east-1&endpoint=http://127.0.0.1:{port}")
}
