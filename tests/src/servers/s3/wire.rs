//! As much of HTTP/1 as a gateway needs.

use std::{collections::BTreeMap, io};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

/// A request or a reply.
#[derive(Clone, Debug)]
pub struct Message {
    /// The first line.
    pub line: String,
    /// The headers, with names in lower case, and without `content-length`.
    pub headers: BTreeMap<String, String>,
    /// The content.
    pub body: String,
}

impl Message {
    /// Creates a request.
    #[must_use]
    pub fn request(method: &str, target: &str, body: &str) -> Self {
        Message { line: format!("{method} {target} HTTP/1.1"), headers: BTreeMap::new(), body: body.to_owned() }
    }

    /// Creates a reply with an error of S3. An empty code gives the page of a web server.
    #[must_use]
    pub fn refusal(status: u16, code: &str) -> Self {
        let body = match code {
            "" => "<html><body>Oops</body></html>".to_owned(),
            code => format!("<Error><Code>{code}</Code><Message>No.</Message><Token-0>hunter2</Token-0></Error>"),
        };
        Message { line: format!("HTTP/1.1 {status} Refused"), headers: BTreeMap::new(), body }
    }

    /// The method of a request.
    #[must_use]
    pub fn method(&self) -> &str {
        self.line.split(' ').next().unwrap_or_default()
    }

    /// The path and the query of a request.
    #[must_use]
    pub fn target(&self) -> &str {
        self.line.split(' ').nth(1).unwrap_or_default()
    }

    /// The status of a reply.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.target().parse().unwrap_or(0)
    }

    /// A header that Signature Version 4 must cover on Amazon S3, but that the signature of this request omits. MinIO is less strict.
    pub(super) fn unsigned_header(&self) -> Option<&str> {
        let (_, signed) = self.headers.get("authorization")?.split_once("SignedHeaders=")?;
        let signed: Vec<&str> = signed.split(',').next()?.split(';').collect();
        let needs_signature =
            |name: &&str| matches!(*name, "host" | "content-md5" | "content-type") || name.starts_with("x-amz-");
        self.headers.keys().map(String::as_str).filter(needs_signature).find(|name| !signed.contains(name))
    }

    pub(super) async fn read(stream: &mut BufReader<TcpStream>) -> Option<Self> {
        let mut lines = (&mut *stream).lines();
        let (line, mut headers) = (lines.next_line().await.ok()??, BTreeMap::new());
        while let Some((name, value)) = lines.next_line().await.ok()??.split_once(':') {
            headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
        }
        let without_length = if line.starts_with("HTTP/") { u64::MAX } else { 0 };
        let length = headers.remove("content-length").map_or(Ok(without_length), |text| text.parse()).ok()?;
        let mut body = String::new();
        stream.take(length).read_to_string(&mut body).await.ok()?;
        Some(Message { line, headers, body })
    }

    pub(super) async fn write(&self, stream: &mut BufReader<TcpStream>) -> io::Result<()> {
        let Message { line, headers, body } = self;
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let content = match self.headers.contains_key("transfer-encoding") {
            true if body.is_empty() => "\r\n0\r\n\r\n".to_owned(),
            true => format!("\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len()),
            false => format!("content-length: {}\r\n\r\n{body}", body.len()),
        };
        stream.write_all(format!("{line}\r\n{headers}{content}").as_bytes()).await
    }
}
