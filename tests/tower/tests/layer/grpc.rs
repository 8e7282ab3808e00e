//! The layer under tonic. Messages are plain strings, so no code is generated.

use std::{
    convert::Infallible,
    error::Error,
    task::{Context, Poll},
    time::Duration,
};

use axum::http;
use futures_util::{FutureExt as _, future::BoxFuture, stream::poll_fn};
use tasklock::{
    LockError, Locker, LossReason, Wait,
    testing::{Fault, Op, lose},
    tower::LockLayer,
};
use tokio::{sync::mpsc, task::JoinHandle};
use tonic::{
    Code, Request, Response, Status, Streaming,
    body::Body,
    client, server,
    service::LayerExt as _,
    transport::{Channel, Server, server::TcpIncoming},
};
use tonic_prost::ProstCodec;
use tower::{Service, service_fn};

use super::{KEY, Lockers, SLOW, Visit, in_time};

const PUBLISH: &str = "/test.Documents/Publish";
const EXPORT: &str = "/test.Documents/Export";

type Codec = ProstCodec<String, String>;
/// The replies of a method. The unary method `Publish` takes only the first one.
type Replies = mpsc::UnboundedReceiver<Result<String, Status>>;

/// What tonic generates for a service with the methods `Publish` and `Export`.
#[derive(Clone)]
struct Documents(mpsc::UnboundedSender<Visit<Replies>>);

impl server::NamedService for Documents {
    const NAME: &'static str = "test.Documents";
}

impl<B> Service<http::Request<B>> for Documents
where
    B: http_body::Body<Error: Into<Box<dyn Error + Send + Sync>> + Send> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let visits = self.0.clone();
        let visit = move |request: Request<String>| Visit::handle(visits.clone(), request.extensions().get().cloned());
        let mut grpc = server::Grpc::new(Codec::default());
        if request.uri().path() == PUBLISH {
            let first = async |mut replies: Replies| replies.recv().await.expect("a reply").map(Response::new);
            let publish = service_fn(move |request| visit(request).then(first));
            async move { Ok(grpc.unary(publish, request).await) }.boxed()
        } else {
            let all = |mut replies: Replies| Ok(Response::new(poll_fn(move |cx| replies.poll_recv(cx))));
            let export = service_fn(move |request| visit(request).map(all));
            async move { Ok(grpc.server_streaming(export, request).await) }.boxed()
        }
    }
}

/// Locks the tenant in the metadata.
fn by_tenant(lock: &Locker) -> LockLayer {
    LockLayer::new(lock.clone(), |request| {
        let tenant = request.headers.get("tenant")?;
        Some(format!("tenant:{}", String::from_utf8_lossy(tenant.as_bytes())))
    })
}

fn exhausted(_: LockError) -> http::Response<Body> {
    Status::resource_exhausted("later").into_http()
}

/// Where the layer is.
#[derive(Clone, Copy)]
enum Around {
    Server,
    Service,
    /// As the two above, with `buffer_request` and this limit.
    BufferedServer(usize),
    BufferedService(usize),
}

/// A server and its client. The server ends with the runtime of the test.
struct Grpc {
    client: client::Grpc<Channel>,
    visits: mpsc::UnboundedReceiver<Visit<Replies>>,
}

impl Grpc {
    async fn start(layer: LockLayer, around: Around) -> Self {
        let (sender, visits) = mpsc::unbounded_channel();
        let service = Documents(sender);
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = incoming.local_addr().expect("an address");
        match around {
            Around::Server => {
                let server = Server::builder().layer(layer).add_service(service);
                tokio::spawn(server.serve_with_incoming(incoming));
            }
            Around::Service => {
                let server = Server::builder().add_service(layer.named_layer(service));
                tokio::spawn(server.serve_with_incoming(incoming));
            }
            Around::BufferedServer(limit) => {
                let server = Server::builder().layer(layer.buffer_request(limit)).add_service(service);
                tokio::spawn(server.serve_with_incoming(incoming));
            }
            Around::BufferedService(limit) => {
                let server = Server::builder().add_service(layer.buffer_request(limit).named_layer(service));
                tokio::spawn(server.serve_with_incoming(incoming));
            }
        }
        let endpoint = Channel::from_shared(format!("http://{address}")).expect("a URI");
        let channel = endpoint.connect().await.expect("the server listens");
        Grpc { client: client::Grpc::new(channel), visits }
    }

    fn publish(&self, tenant: &str) -> JoinHandle<Result<String, Status>> {
        let mut client = self.client.clone();
        let request = request(tenant);
        tokio::spawn(async move {
            client.ready().await.expect("a connection");
            let call = client.unary(request, PUBLISH.parse().expect("a path"), Codec::default());
            in_time(call).await.map(Response::into_inner)
        })
    }

    /// Begins the stream of `acme`, and reads its first message.
    async fn export(&mut self) -> (mpsc::UnboundedSender<Result<String, Status>>, Streaming<String>) {
        let mut client = self.client.clone();
        client.ready().await.expect("a connection");
        let call = client.server_streaming(request("acme"), EXPORT.parse().expect("a path"), Codec::default());
        let (source, replies) = mpsc::unbounded_channel();
        source.send(Ok("first".to_owned())).expect("a receiver");
        let (response, ()) = tokio::join!(in_time(call), async { self.visit().await.reply(replies) });
        let mut stream = response.expect("a stream").into_inner();
        assert_eq!(in_time(stream.message()).await.expect("no error").as_deref(), Some("first"));
        (source, stream)
    }

    async fn visit(&mut self) -> Visit<Replies> {
        in_time(self.visits.recv()).await.expect("the server runs")
    }
}

fn request(tenant: &str) -> Request<String> {
    let mut request = Request::new(String::new());
    request.metadata_mut().insert("tenant", tenant.parse().expect("ASCII"));
    request
}

fn only(reply: Result<String, Status>) -> Replies {
    let (source, replies) = mpsc::unbounded_channel();
    source.send(reply).expect("a receiver");
    replies
}

#[tokio::test]
async fn a_method_runs_under_its_lock() {
    let lockers = Lockers::new();
    let layer = by_tenant(&lockers.server);
    for around in [Around::Server, Around::Service] {
        for layer in [layer.clone(), layer.clone().hold_until_response_ends().detach()] {
            let mut grpc = Grpc::start(layer, around).await;
            let first = grpc.publish("acme");
            let visit = grpc.visit().await;
            assert_eq!(visit.key(), Some(KEY));
            assert!(visit.current.is_some());
            let second = grpc.publish("acme");
            lockers.until_waiting_keys(1).await;

            visit.reply(only(Ok("published".to_owned())));
            assert_eq!(first.await.unwrap().unwrap(), "published");
            grpc.visit().await.reply(only(Err(Status::not_found("no draft"))));
            assert_eq!(second.await.unwrap().unwrap_err().code(), Code::NotFound);
            assert!(!lockers.is_held().await);
        }
    }
}

/// An empty message has five bytes.
#[tokio::test]
async fn a_buffered_message_must_fit_its_limit() {
    for around in [Around::BufferedServer, Around::BufferedService] {
        let lockers = Lockers::new();
        let mut grpc = Grpc::start(by_tenant(&lockers.server), around(5)).await;
        let call = grpc.publish("acme");
        let visit = grpc.visit().await;
        assert_eq!(visit.key(), Some(KEY));
        visit.reply(only(Ok("done".to_owned())));
        assert_eq!(call.await.expect("no panic").expect("a reply"), "done");

        let strict = Grpc::start(by_tenant(&lockers.server), around(4)).await;
        assert_eq!(
            strict.publish("acme").await.expect("no panic").expect_err("a status").code(),
            Code::ResourceExhausted
        );
    }
}

#[tokio::test]
async fn errors_become_statuses() {
    let lockers = Lockers::new();
    // With a holder in another locker, a short wait could end before the store has answered, which is another error.
    let _guard = lockers.server.acquire(KEY).await.unwrap();
    let layer = by_tenant(&lockers.server);
    let too_long = "x".repeat(600);
    let cases = [
        (layer.clone().wait(Wait::Try), "acme", Code::Aborted, "locked"),
        (layer.clone().wait(Duration::from_millis(20)), "acme", Code::Unavailable, "busy"),
        (layer.clone(), &too_long, Code::InvalidArgument, "not a name for a lock"),
        (layer.clone().ttl(Duration::ZERO), "zeta", Code::Internal, "internal error"),
        (layer.wait(Wait::Try).on_error(exhausted), "acme", Code::ResourceExhausted, "later"),
    ];
    for (layer, tenant, code, message) in cases {
        for around in [Around::Server, Around::Service] {
            let grpc = Grpc::start(layer.clone(), around).await;
            let status = grpc.publish(tenant).await.unwrap().unwrap_err();
            assert_eq!((status.code(), status.message()), (code, message));
            assert!(grpc.visits.is_empty());
        }
    }
}

#[tokio::test]
async fn a_stream_holds_the_lock_until_its_status() {
    let lockers = Lockers::new();
    lockers.faults.always(Op::Release, Fault::DelayRequest(SLOW));
    let mut grpc = Grpc::start(by_tenant(&lockers.server).hold_until_response_ends(), Around::Server).await;
    let (source, mut stream) = grpc.export().await;
    assert!(lockers.is_held().await);
    drop(source);
    assert_eq!(in_time(stream.message()).await.unwrap(), None);
    assert!(!lockers.is_held().await);
}

#[tokio::test]
async fn a_lost_lock_ends_a_stream_with_a_status() {
    let lockers = Lockers::new();
    let layer = by_tenant(&lockers.server).hold_until_response_ends();
    let cases = [
        (layer.clone(), Code::Internal),
        (layer.clone().detach(), Code::Internal),
        (layer.clone().on_error(exhausted), Code::ResourceExhausted),
        // A response without a gRPC status cannot become trailers, so the server resets the stream.
        (layer.on_error(|_| http::Response::new(String::new())), Code::Internal),
    ];
    for (layer, code) in cases {
        let mut grpc = Grpc::start(layer, Around::Server).await;
        let (source, mut stream) = grpc.export().await;
        assert_eq!(lose(&lockers.server, KEY, LossReason::Expired), 1);
        assert_eq!(in_time(stream.message()).await.unwrap_err().code(), code);
        assert!(source.is_closed());
    }
}

#[tokio::test]
async fn a_cancelled_call_releases_the_lock() {
    let lockers = Lockers::new();
    let mut grpc = Grpc::start(by_tenant(&lockers.server).hold_until_response_ends(), Around::Server).await;
    let call = grpc.publish("acme");
    let visit = grpc.visit().await;
    call.abort();
    visit.until_cancelled().await;
    lockers.until_free().await;

    let (source, stream) = grpc.export().await;
    drop(stream);
    in_time(source.closed()).await;
    lockers.until_free().await;
}
