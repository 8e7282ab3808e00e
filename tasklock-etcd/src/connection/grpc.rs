//! [`Call`]: one request of gRPC and its replies, on a stream of HTTP/2.

use std::marker::PhantomData;

use bytes::{Buf as _, Bytes, BytesMut};
use h2::{RecvStream, SendStream, client::SendRequest};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use prost::Message as _;
use tasklock_connect::Shown;

use crate::{
    error::{Failure, Kind},
    protocol::messages::Method,
};

/// The length of the prefix of each message: one byte for the compression flag, and four for the message's length.
const PREFIX_LENGTH: usize = 5;

/// A gRPC call in flight. Dropping the value cancels the call.
pub(crate) struct Call<M> {
    member: Shown,
    replies: RecvStream,
    buffer: BytesMut,
    _requests: SendStream<Bytes>,
    _method: PhantomData<fn() -> M>,
}

impl<M: Method> Call<M> {
    /// Sends the request, and waits for the headers of the reply. `server` has scheme and host.
    pub(super) async fn start(
        sender: SendRequest<Bytes>,
        server: &str,
        member: &Shown,
        token: Option<&HeaderValue>,
        message: &M,
    ) -> Result<Self, Failure> {
        let not_sent =
            |error| Failure::new(Kind::Closed, member, format!("the connection has ended ({})", member.quote(error)));
        let mut request = Request::post(format!("{server}{}", M::PATH))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if M::NEEDS_LEADER {
            // Without this header, a partitioned member keeps requests and watches waiting.
            request = request.header("hasleader", "true");
        }
        if let Some(token) = token {
            request = request.header("token", token);
        }
        let request = request.body(()).map_err(|_| Failure::new(Kind::Invalid, member, "the host is invalid"))?;
        let (reply, mut requests) =
            sender.ready().await.and_then(|mut sender| sender.send_request(request, false)).map_err(not_sent)?;
        // Ignore a send error: the reply then fails too, with a more useful error.
        let _ = requests.send_data(frame(&message.encode_to_vec()), !M::STREAMS);
        let (head, replies) = reply.await.map_err(|error| Failure::of_stream(member, &error))?.into_parts();
        check_status(member, &head.headers)?;
        if head.status != StatusCode::OK {
            return Err(Failure::new(Kind::Broken, member, format!("the reply is not gRPC, but HTTP {}", head.status)));
        }
        Ok(Call { member: member.clone(), replies, buffer: BytesMut::new(), _requests: requests, _method: PhantomData })
    }

    /// Returns the next reply. The end of the stream is a failure.
    pub(crate) async fn next(&mut self) -> Result<M::Reply, Failure> {
        let broken = |error| Failure::of_stream(&self.member, &error);
        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                let invalid = |_| Failure::new(Kind::Broken, &self.member, "the reply is not an etcd message");
                return M::Reply::decode(message).map_err(invalid);
            }
            let Some(data) = self.replies.data().await.transpose().map_err(broken)? else { break };
            self.replies.flow_control().release_capacity(data.len()).map_err(broken)?;
            self.buffer.extend_from_slice(&data);
        }
        check_status(&self.member, &self.replies.trailers().await.map_err(broken)?.unwrap_or_default())?;
        Err(Failure::new(Kind::Broken, &self.member, "the reply has no message"))
    }

    /// Returns the only reply.
    pub(super) async fn single_reply(mut self) -> Result<M::Reply, Failure> {
        let reply = self.next().await?;
        // Dropping the stream before its end would send a reset for each request, which proxies take for an attack.
        while let Some(Ok(_)) = self.replies.data().await {}
        Ok(reply)
    }
}

fn check_status(member: &Shown, headers: &HeaderMap) -> Result<(), Failure> {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    match text("grpc-status") {
        None | Some("0") => Ok(()),
        Some(code) => Err(Failure::of_status(member, code, text("grpc-message").unwrap_or_default())),
    }
}

fn frame(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat().into()
}

fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = buffer.get(1..PREFIX_LENGTH)?.get_u32() as usize;
    if buffer.len() - PREFIX_LENGTH < length {
        return None;
    }
    buffer.advance(PREFIX_LENGTH);
    // A copy, because a cached version would otherwise keep the whole buffer alive.
    let message = Bytes::copy_from_slice(&buffer[..length]);
    buffer.advance(length);
    Some(message)
}

/// Takes messages from a stream that arrives in small pieces, and reads each one as every kind of reply.
#[cfg(any(test, fuzzing))]
pub fn fuzz(stream: &[u8]) {
    use crate::protocol::messages::{AuthenticateReply, RangeReply, StatusReply, TxnReply, WatchReply};

    fn read<M: prost::Message + Default>(message: &Bytes) -> Option<M> {
        let reply = M::decode(message.clone()).ok()?;
        let written = reply.encode_to_vec();
        assert_eq!(M::decode(written.as_slice()).map(|again| again.encode_to_vec()).ok(), Some(written));
        Some(reply)
    }

    assert_eq!(take_message(&mut frame(stream).into()).as_deref(), Some(stream));
    let mut buffer = BytesMut::new();
    for piece in stream.chunks(7) {
        buffer.extend_from_slice(piece);
        while let Some(message) = take_message(&mut buffer) {
            _ = read::<RangeReply>(&message)
                .map(|reply| crate::protocol::parse_page(&crate::layout::Folder::new(""), reply));
            _ = (read::<TxnReply>(&message), read::<WatchReply>(&message));
            _ = (read::<StatusReply>(&message), read::<AuthenticateReply>(&message));
        }
    }
    Failure::of_status(&Shown::harmless("etcd"), "14", &String::from_utf8_lossy(stream));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_may_arrive_in_any_pieces() {
        let mut buffer = BytesMut::new();
        let mut messages = Vec::new();
        for byte in [frame(b"one"), frame(b""), frame(b"three")].concat() {
            buffer.extend_from_slice(&[byte]);
            messages.extend(take_message(&mut buffer));
        }
        assert_eq!(messages, ["one", "", "three"]);
    }
}
