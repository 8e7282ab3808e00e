//! The issuers of keys on one loopback port: STS, single sign-on, and the services of a container and an instance.

use std::{
    collections::{BTreeSet, VecDeque},
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::UNIX_EPOCH,
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{CONTAINER_KEY, TOKEN};
use crate::servers::run;

/// The lifetime in seconds of the first keys of each identity, if the mock shortens it.
pub(super) const FIRST_LIFETIME: u64 = 8;
/// The end of each access key that replaces such keys.
pub(super) const RENEWED: &str = "-renewed";
const INSTANCE_ROLES: &str = "/latest/meta-data/iam/security-credentials/";

#[derive(Debug, Default)]
pub(super) struct Mock {
    /// The keys that the store accepts.
    pub(super) key: String,
    pub(super) secret: String,
    /// The next replies of STS or of a container's service, before they work again. The status 0 closes the connection instead.
    pub(super) faults: Mutex<VecDeque<(u16, String)>>,
    pub(super) requests: AtomicUsize,
    pub(super) shortens_first_keys: AtomicBool,
    /// The access keys that have been issued with a short lifetime.
    shortened: Mutex<BTreeSet<String>>,
    /// The path `/once` issues keys that need a refresh at once, and fails from then on.
    has_issued: AtomicBool,
}

/// An access key, and its expiry in seconds since 1970 and as text.
struct Issued {
    key: String,
    seconds: u64,
    expiry: String,
}

impl Mock {
    pub(super) fn new(key: String, secret: String) -> Self {
        Mock { key, secret, ..Mock::default() }
    }

    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            let mut client = BufReader::new(client);
            let Some(request) = read_request(&mut client).await else { continue };
            self.requests.fetch_add(1, Ordering::Relaxed);
            let (status, body) = self.answer(&request);
            if status == 0 {
                continue;
            }
            let headers = "connection: close\r\nx-aws-ec2-metadata-token-ttl-seconds: 21600";
            let head = format!("HTTP/1.1 {status} Mock\r\n{headers}\r\ncontent-length: {}", body.len());
            let _ = client.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await;
        }
    }

    fn answer(&self, request: &str) -> (u16, String) {
        let words: Vec<_> = request.split([' ', '&', '=', '?', '\r', '\n']).collect();
        let unless_faulty = |body: &dyn Fn() -> String| {
            let fault = self.faults.lock().unwrap().pop_front();
            fault.unwrap_or_else(|| (200, body()))
        };
        // A role with the name `as-X` has the key X. Any other role has the key that the store accepts.
        let role = words.iter().find_map(|word| Some(word.split_once("role%2Fas-")?.1));
        match (words.get(1).copied().unwrap_or_default(), words.contains(&TOKEN)) {
            ("/container", _) => unless_faulty(&|| self.json(self.issue(CONTAINER_KEY))),
            ("/once", _) if self.has_issued.swap(true, Ordering::Relaxed) => (503, String::new()),
            ("/once", _) => (200, self.json(Issued { expiry: "2020-01-01T00:00:00Z".into(), ..self.issue(&self.key) })),
            ("/guarded", true) => unless_faulty(&|| self.json(self.issue(&self.key))),
            ("/latest/api/token" | INSTANCE_ROLES, _) => (200, "word".to_owned()),
            (path, _) if path.starts_with(INSTANCE_ROLES) => (200, self.json(self.issue("instance"))),
            ("/federation/credentials", _) => (200, self.sso(self.issue("sso"))),
            (_, true) => {
                unless_faulty(&|| self.xml("AssumeRoleWithWebIdentity", self.issue(role.unwrap_or(&self.key))))
            }
            _ if words.contains(&"AssumeRole") => {
                let key = role.zip(signing_key(request)).map(|(role, source)| format!("{role}.{source}"));
                unless_faulty(&|| self.xml("AssumeRole", self.issue(key.as_ref().unwrap_or(&self.key))))
            }
            _ => (403, String::new()),
        }
    }

    fn issue(&self, key: &str) -> Issued {
        let lasting = |key| Issued { key, seconds: 7_258_118_400, expiry: "2200-01-01T00:00:00Z".to_owned() };
        if !self.shortens_first_keys.load(Ordering::Relaxed) {
            return lasting(key.to_owned());
        }
        if !self.shortened.lock().unwrap().insert(key.to_owned()) {
            return lasting(format!("{key}{RENEWED}"));
        }
        let seconds = UNIX_EPOCH.elapsed().expect("a clock").as_secs() + FIRST_LIFETIME;
        let expiry = run(Command::new("date").args(["-u", "-d", &format!("@{seconds}"), "+%FT%TZ"]));
        Issued { key: key.to_owned(), seconds, expiry: expiry.trim().to_owned() }
    }

    fn json(&self, Issued { key, expiry, .. }: Issued) -> String {
        let keys = format!(r#""AccessKeyId":"{key}","SecretAccessKey":"{}","Token":"""#, self.secret);
        format!(r#"{{"Code":"Success",{keys},"Expiration":"{expiry}"}}"#)
    }

    fn sso(&self, Issued { key, seconds, .. }: Issued) -> String {
        let keys = format!(r#""accessKeyId":"{key}","secretAccessKey":"{}","sessionToken":"""#, self.secret);
        format!(r#"{{"roleCredentials":{{{keys},"expiration":{seconds}000}}}}"#)
    }

    fn xml(&self, action: &str, Issued { key, expiry, .. }: Issued) -> String {
        let keys = format!("<AccessKeyId>{key}</AccessKeyId><SecretAccessKey>{}</SecretAccessKey>", self.secret);
        let keys =
            format!("<Credentials>{keys}<SessionToken></SessionToken><Expiration>{expiry}</Expiration></Credentials>");
        format!("<{action}Response><{action}Result>{keys}</{action}Result></{action}Response>")
    }
}

/// Returns the access key that has signed a request.
pub(super) fn signing_key(request: &str) -> Option<&str> {
    Some(request.split_once("Credential=")?.1.split_once('/')?.0)
}

async fn read_request(client: &mut BufReader<TcpStream>) -> Option<String> {
    let mut request = String::new();
    while client.read_line(&mut request).await.ok()? > "\r\n".len() {}
    let length = request.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    client.take(length.unwrap_or(0)).read_to_string(&mut request).await.ok()?;
    Some(request)
}
