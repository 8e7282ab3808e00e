//! A relay that changes single commands on their way to a real server.

use std::sync::{Arc, Mutex};

use tasklock::redis::{self, Value};
use tasklock_tests::servers::{Proxy, RedisServer};
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy},
    net::TcpStream,
};

use crate::restricted::one_shard;

/// What the relay does with a command.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Pass,
    /// The server gets this command instead.
    Send(Vec<String>),
    /// The client gets this error.
    Fail(&'static str),
    /// The client gets the result of this script.
    Answer(&'static str),
    Close,
}

type Rule = Box<dyn FnMut(&[String]) -> Action + Send>;

pub(super) struct Relay {
    pub(super) proxy: Proxy,
    rule: Arc<Mutex<Rule>>,
    scheme: &'static str,
}

impl Relay {
    /// Starts a relay that passes all commands.
    pub(super) async fn to(server: &RedisServer) -> Self {
        let rule: Arc<Mutex<Rule>> = Arc::new(Mutex::new(Box::new(|_| Action::Pass)));
        let shared = rule.clone();
        let proxy = Proxy::with(server.port(), move |client, server| forward(client, server, shared.clone())).await;
        Relay { proxy, rule, scheme: "redis" }
    }

    /// Starts a cluster of one node, which announces the relay as its address.
    pub(super) async fn with_cluster() -> (RedisServer, Self) {
        let node = one_shard(&["--cluster-announce-ip", "127.0.0.1"]).await;
        let relay = Relay { scheme: "redis-cluster", ..Relay::to(&node).await };
        let _: Value = node.ask(&["CONFIG", "SET", "cluster-announce-port", &relay.proxy.port().to_string()]).await;
        (node, relay)
    }

    pub(super) fn url(&self) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.proxy.port())
    }

    /// Sets the rule for all further commands.
    pub(super) fn follow(&self, rule: impl FnMut(&[String]) -> Action + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }
}

/// Passes a command as a server does that forbids `INFO` in scripts.
pub(super) fn without_info_in_scripts(words: &[String]) -> Action {
    Action::Send(words.iter().map(|word| word.replace("call('INFO'", "call('FORBIDDEN'")).collect())
}

pub(super) fn is_mark_script(words: &[String]) -> bool {
    words[0] == "EVAL" && words[1].contains("run_id")
}

async fn forward(mut client: TcpStream, mut server: TcpStream, rule: Arc<Mutex<Rule>>) {
    let (commands, mut to_client) = client.split();
    let (mut replies, mut to_server) = server.split();
    let mut commands = BufReader::new(commands);
    // The server produces every reply, so the replies stay in order.
    let script = |text: &str| vec!["EVAL".to_owned(), text.to_owned(), "0".to_owned()];
    let change = async {
        loop {
            let words = read_command(&mut commands).await?;
            let action = rule.lock().unwrap()(&words);
            let words = match action {
                Action::Pass => words,
                Action::Send(other) => other,
                Action::Fail(error) => script(&format!("return {{err = [[{error}]]}}")),
                Action::Answer(text) => script(text),
                Action::Close => return Some(()),
            };
            to_server.write_all(&redis::Cmd::new().arg(words).get_packed_command()).await.ok()?;
        }
    };
    tokio::select! {
        _ = copy(&mut replies, &mut to_client) => {}
        _ = change => {}
    }
}

async fn read_command(from: &mut (impl AsyncBufRead + Unpin)) -> Option<Vec<String>> {
    let mut words = Vec::new();
    for _ in 0..read_length(from).await? {
        let length = read_length(from).await?;
        let mut word = vec![0; length + "\r\n".len()];
        from.read_exact(&mut word).await.ok()?;
        words.push(String::from_utf8_lossy(&word[..length]).into_owned());
    }
    Some(words)
}

/// Reads a line such as `*3` or `$4`.
async fn read_length(from: &mut (impl AsyncBufRead + Unpin)) -> Option<usize> {
    let mut line = String::new();
    from.read_line(&mut line).await.ok()?;
    line.get(1..)?.trim_end().parse().ok()
}
