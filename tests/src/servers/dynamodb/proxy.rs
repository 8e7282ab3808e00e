//! A proxy between the SDK and the emulator. It counts requests and injects faults.

use std::{
    collections::BTreeSet,
    fmt, io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::servers;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::watch,
};

/// The table that [`Emulator::start`](super::Emulator::start) creates.
pub const TABLE: &str = "locks";
/// The ARN of that table.
pub const ARN: &str = "arn:aws:dynamodb:eu-north-1:123456789012:table/locks";

/// The purpose of a request, derived from its text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Acquires a lock.
    Acquire,
    /// Renews a lease.
    Renew,
    /// Releases a lock.
    Release,
    /// Withdraws an attempt: its lease ID can no longer acquire the lock.
    Withdraw,
    /// Reads an item, consistently.
    Read,
    /// Checks that the table exists.
    Check,
    /// Checks the right to write.
    CheckWrite,
    /// Writes several items in one transaction.
    Many,
    /// Describes the table.
    Describe,
    /// Changes a value.
    Value,
    /// Lists the held locks.
    Scan,
    /// Anything else.
    Other,
}

/// A fault that the proxy injects into a request.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The proxy answers with this status and error: a code, or `code: message`. The emulator does not receive the request.
    Answer(u16, &'static str),
    /// The emulator executes the request. The proxy replaces the answer by this status and error.
    AnswerAfter(u16, &'static str),
    /// The connection breaks before the request arrives.
    Reset,
    /// The emulator executes the request. The connection breaks before the answer.
    LoseReply,
    /// The emulator executes the request. The connection breaks in the middle of the answer.
    Truncate,
    /// The request arrives when the gate is opened.
    HoldRequest(Gate),
    /// The emulator executes the request. The answer arrives when the gate is opened.
    HoldReply(Gate),
    /// The request arrives twice. The client gets the second answer.
    Twice,
}

/// Delays requests or answers until the test opens the gate.
#[derive(Clone)]
pub struct Gate {
    arrived: Arc<watch::Sender<usize>>,
    open: Arc<watch::Sender<bool>>,
    passed: Arc<watch::Sender<usize>>,
}

impl Default for Gate {
    fn default() -> Self {
        let count = || Arc::new(watch::channel(0).0);
        Gate { arrived: count(), open: Arc::new(watch::channel(false).0), passed: count() }
    }
}

impl Gate {
    /// Waits until a request or an answer has reached the gate.
    ///
    /// # Panics
    ///
    /// Never.
    pub async fn arrived(&self) {
        let _ = self.arrived.subscribe().wait_for(|count| *count > 0).await.expect("the sender is here");
    }

    /// Lets everything pass, now and later.
    pub fn open(&self) {
        self.open.send_replace(true);
    }

    /// Waits until the emulator has answered a delayed request.
    ///
    /// # Panics
    ///
    /// Never.
    pub async fn carried_out(&self) {
        let _ = self.passed.subscribe().wait_for(|count| *count > 0).await.expect("the sender is here");
    }

    async fn pass(&self) {
        self.arrived.send_modify(|count| *count += 1);
        let _ = self.open.subscribe().wait_for(|open| *open).await;
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("open", &*self.open.borrow()).finish_non_exhaustive()
    }
}

/// The proxy. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Proxy {
    network: Arc<servers::Proxy>,
    board: Arc<Mutex<Board>>,
}

#[derive(Debug, Default)]
struct Board {
    rules: Vec<Rule>,
    seen: Vec<Kind>,
    actions: BTreeSet<String>,
}

#[derive(Debug)]
struct Rule {
    kind: Kind,
    contains: String,
    skip: usize,
    times: usize,
    fault: Fault,
}

impl Proxy {
    /// Starts a proxy for this address, on the current runtime.
    pub(crate) async fn start(behind: SocketAddr) -> Self {
        let board = Arc::<Mutex<Board>>::default();
        let shared = board.clone();
        // Many faults break the connection, so errors are expected.
        let forward = move |client, server| {
            let serving = serve(shared.clone(), client, server);
            async { drop(serving.await) }
        };
        Proxy { network: Arc::new(servers::Proxy::with(behind.port(), forward).await), board }
    }

    /// The address of the proxy.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.network.port()).into()
    }

    /// Injects the fault into the next request of this kind.
    pub fn next(&self, kind: Kind, fault: Fault) {
        self.add(kind, "", 0, 1, fault);
    }

    /// Injects the fault into one request of this kind, after `skip` others.
    pub fn after(&self, kind: Kind, skip: usize, fault: Fault) {
        self.add(kind, "", skip, 1, fault);
    }

    /// Injects the fault into every request of this kind that contains this text.
    pub fn always(&self, kind: Kind, contains: &str, fault: Fault) {
        self.add(kind, contains, 0, usize::MAX, fault);
    }

    /// Removes all faults.
    pub fn clear(&self) {
        self.board().rules.clear();
    }

    /// Forgets the requests counted so far.
    pub fn reset_counts(&self) {
        self.board().seen.clear();
    }

    /// The kinds of the counted requests, in order.
    #[must_use]
    pub fn seen(&self) -> Vec<Kind> {
        self.board().seen.clone()
    }

    /// The number of counted requests of this kind.
    #[must_use]
    pub fn count(&self, kind: Kind) -> usize {
        self.board().seen.iter().filter(|seen| **seen == kind).count()
    }

    /// The actions that a policy of IAM would have to allow for all requests so far, such as `GetItem`.
    #[must_use]
    pub fn actions(&self) -> BTreeSet<String> {
        self.board().actions.clone()
    }

    fn add(&self, kind: Kind, contains: &str, skip: usize, times: usize, fault: Fault) {
        let contains = contains.to_owned();
        self.board().rules.push(Rule { kind, contains, skip, times, fault });
    }

    fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Board {
    /// Counts a request, and returns the fault for it.
    fn meet(&mut self, kind: Kind, body: &str) -> Option<Fault> {
        self.seen.push(kind);
        self.actions.extend(actions_of(body));
        for rule in self.rules.iter_mut().filter(|rule| rule.kind == kind && body.contains(&rule.contains)) {
            if rule.skip > 0 {
                rule.skip -= 1;
            } else if rule.times > 0 {
                rule.times -= 1;
                return Some(rule.fault.clone());
            }
        }
        None
    }
}

async fn serve(board: Arc<Mutex<Board>>, mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    let (mut from_client, mut from_server) = (Vec::new(), Vec::new());
    while let Some(request) = message(&mut client, &mut from_client).await? {
        let text = String::from_utf8_lossy(&request).into_owned();
        let (request, mut held) = (without_arn(&text), None);
        let fault = board.lock().unwrap_or_else(PoisonError::into_inner).meet(kind_of(&text), &text);
        match fault {
            Some(Fault::Reset) => return Ok(()),
            Some(Fault::Answer(status, code)) => {
                client.write_all(&refusal(status, code)).await?;
                continue;
            }
            Some(Fault::HoldRequest(gate)) => {
                // The request arrives even if the client has disconnected.
                gate.pass().await;
                held = Some(gate);
            }
            Some(Fault::Twice) => {
                server.write_all(&request).await?;
                message(&mut server, &mut from_server).await?;
            }
            Some(fault) => {
                server.write_all(&request).await?;
                let Some(reply) = message(&mut server, &mut from_server).await? else { return Ok(()) };
                match fault {
                    Fault::LoseReply => return Ok(()),
                    Fault::Truncate => {
                        client.write_all(&reply[..reply.len() - 10]).await?;
                        return Ok(());
                    }
                    Fault::AnswerAfter(status, code) => client.write_all(&refusal(status, code)).await?,
                    Fault::HoldReply(gate) => {
                        gate.pass().await;
                        client.write_all(&reply).await?;
                    }
                    _ => client.write_all(&reply).await?,
                }
                continue;
            }
            None => {}
        }
        server.write_all(&request).await?;
        let Some(reply) = message(&mut server, &mut from_server).await? else { return Ok(()) };
        if let Some(gate) = held {
            gate.passed.send_modify(|count| *count += 1);
        }
        client.write_all(&reply).await?;
    }
    Ok(())
}

/// The emulator knows a table only by its name. Spaces keep the length of the request.
fn without_arn(request: &str) -> Vec<u8> {
    request.replace(&format!("{ARN:?}"), &format!("{:1$}", format!("{TABLE:?}"), ARN.len() + 2)).into_bytes()
}

/// Reads one HTTP message, head and body. Returns `None` at the end of the connection.
async fn message(stream: &mut TcpStream, rest: &mut Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    loop {
        if let Some(end) = rest.windows(4).position(|w| w == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&rest[..end]).to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
            let length: usize = length.and_then(|length| length.trim().parse().ok()).unwrap_or(0);
            let whole = end + 4 + length;
            if rest.len() >= whole {
                return Ok(Some(rest.drain(..whole).collect()));
            }
        }
        let mut part = [0; 8192];
        match stream.read(&mut part).await? {
            0 => return Ok(None),
            n => rest.extend_from_slice(&part[..n]),
        }
    }
}

fn refusal(status: u16, error: &str) -> Vec<u8> {
    let (code, message) = error.split_once(": ").unwrap_or((error, "injected"));
    let body = format!(r#"{{"__type":"com.amazonaws.dynamodb.v20120810#{code}","message":"{message}"}}"#);
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status} Injected\r\ncontent-type: application/x-amz-json-1.0\r\ncontent-length: {length}\r\n\r\n"
    );
    [head.into_bytes(), body.into_bytes()].concat()
}

/// A transaction needs the actions of its parts.
fn actions_of(request: &str) -> Vec<String> {
    let operation = request.split("DynamoDB_20120810.").nth(1).and_then(|rest| rest.lines().next()).unwrap_or_default();
    if operation != "TransactWriteItems" {
        return vec![operation.to_owned()];
    }
    let parts = ["ConditionCheck", "Delete", "Put", "Update"].into_iter();
    parts.filter(|part| request.contains(&format!("{part:?}:"))).map(|part| format!("{part}Item")).collect()
}

fn kind_of(request: &str) -> Kind {
    let has = |part: &str| request.contains(part);
    match () {
        () if has("DynamoDB_20120810.TransactWriteItems") => Kind::Many,
        () if has("DynamoDB_20120810.GetItem") && has(r#""ConsistentRead":true"#) => Kind::Read,
        () if has("DynamoDB_20120810.GetItem") => Kind::Check,
        () if has("DynamoDB_20120810.DescribeTable") => Kind::Describe,
        () if has("DynamoDB_20120810.Scan") => Kind::Scan,
        () if !has("DynamoDB_20120810.UpdateItem") => Kind::Other,
        () if has(r"\u0001check") => Kind::CheckWrite,
        () if has(":rev") => Kind::Value,
        () if has(":period") => Kind::Withdraw,
        () if has("SET own = :me") => Kind::Acquire,
        () if has("SET hb = hb + :one") => Kind::Renew,
        () if has("REMOVE own") => Kind::Release,
        () => Kind::Other,
    }
}
