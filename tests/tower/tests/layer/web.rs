//! An axum server with the layer on its route `/{tenant}`, and hyper's client.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, Request},
    http::{Method, Response, header},
    middleware::{Next, from_fn},
    routing::any,
};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tasklock::{Lease, Locker, tower::LockLayer};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinHandle,
};

use super::{Visit, in_time, until};

/// Locks the tenant in the path.
pub(super) fn by_tenant(lock: &Locker) -> LockLayer {
    LockLayer::from_extractor(lock.clone(), |Path(tenant): Path<String>| Some(format!("tenant:{tenant}")))
}

/// The server ends with the runtime of the test.
pub(super) struct Web {
    pub(super) address: SocketAddr,
    visits: mpsc::UnboundedReceiver<Visit<Response<Body>>>,
    /// See [`counting`].
    requests: Arc<()>,
}

impl Web {
    pub(super) async fn start(layer: LockLayer) -> Self {
        Self::with(|router| router.route_layer(layer)).await
    }

    pub(super) async fn with(add_layers: impl FnOnce(Router) -> Router) -> Self {
        let (sender, visits) = mpsc::unbounded_channel();
        let handler = move |lease: Option<Extension<Lease>>| Visit::handle(sender, lease.map(|lease| lease.0));
        let (router, requests) = counting(add_layers(Router::new().route("/{tenant}", any(handler))));

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(axum::serve(listener, router).into_future());
        Web { address, visits, requests }
    }

    pub(super) async fn post(&self, path: &str) -> Client {
        self.send(Method::POST, path).await
    }

    /// Sends a request on a connection of its own.
    pub(super) async fn send(&self, method: Method, path: &str) -> Client {
        let socket = TcpStream::connect(self.address).await.expect("the server listens");
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.expect("a connection");
        let request = Request::builder().method(method).uri(path).header(header::HOST, "test");
        let request = request.header(header::TE, "trailers").body(Body::empty()).expect("a request");
        Client { connection: tokio::spawn(connection), response: tokio::spawn(sender.send_request(request)) }
    }

    /// Waits until a request has reached the handler.
    pub(super) async fn visit(&mut self) -> Visit<Response<Body>> {
        in_time(self.visits.recv()).await.expect("the server runs")
    }

    pub(super) fn has_no_visit(&self) -> bool {
        self.visits.is_empty()
    }

    /// Disconnects the only client, and waits until the server has dropped its request.
    pub(super) async fn disconnect(&self, client: Client) {
        client.connection.abort();
        until(async || Arc::weak_count(&self.requests) == 0).await;
    }
}

/// Also returns a value with one weak reference for each request that the server has not answered or dropped.
pub(super) fn counting(router: Router) -> (Router, Arc<()>) {
    let requests = Arc::new(());
    let counted = requests.clone();
    let count = move |request: Request, next: Next| {
        let in_flight = Arc::downgrade(&counted);
        async move {
            let _in_flight = in_flight;
            next.run(request).await
        }
    };
    (router.layer(from_fn(count)), requests)
}

/// A POST whose body the test sends by itself. Dropping it disconnects.
pub(super) struct Upload(BufReader<TcpStream>);

impl Upload {
    /// Sends the head, and waits until the server wants the body.
    pub(super) async fn begin(server: SocketAddr, path: &str, length: usize) -> Self {
        let mut upload = Upload(BufReader::new(TcpStream::connect(server).await.expect("the server listens")));
        let head =
            format!("POST {path} HTTP/1.1\r\nHost: test\r\nContent-Length: {length}\r\nExpect: 100-continue\r\n\r\n");
        upload.0.write_all(head.as_bytes()).await.expect("a connection");
        assert_eq!(upload.status().await, 100);
        upload
    }

    pub(super) async fn send(&mut self, length: usize) {
        self.0.write_all(&vec![b'x'; length]).await.expect("a connection");
    }

    /// Waits for the next response.
    pub(super) async fn status(&mut self) -> u16 {
        let mut lines = (&mut self.0).lines();
        loop {
            let line = in_time(lines.next_line()).await.expect("a connection").expect("a response");
            if let Some(status) = line.strip_prefix("HTTP/1.1 ") {
                return status[..3].parse().expect("a status");
            }
        }
    }
}

/// A request in flight.
pub(super) struct Client {
    connection: JoinHandle<hyper::Result<()>>,
    response: JoinHandle<hyper::Result<Response<Incoming>>>,
}

impl Client {
    pub(super) async fn try_head(&mut self) -> hyper::Result<Response<Incoming>> {
        in_time(&mut self.response).await.expect("the client does not panic")
    }

    pub(super) async fn head(&mut self) -> Response<Incoming> {
        self.try_head().await.expect("a response")
    }

    /// Returns the status and the text of the whole response, as in `409 locked`.
    pub(super) async fn answer(mut self) -> String {
        let (head, body) = self.head().await.into_parts();
        let body = in_time(body.collect()).await.expect("a whole body").to_bytes();
        format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body))
    }
}

pub(super) fn done() -> Response<Body> {
    Response::new(Body::from("done"))
}
