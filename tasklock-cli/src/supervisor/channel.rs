//! [`Channel`]: the socket between `tasklock` and its watcher, with one line of JSON for each message.
//!
//! Either process can be stopped at any time, so neither ever blocks on the socket.
//!
//! The watcher has its end of the socket as its standard input, which the command therefore cannot inherit. The real
//! input travels through the socket, with the first byte.

use std::{
    collections::VecDeque,
    future::pending,
    io::{self, BufRead as _, ErrorKind, IoSlice, IoSliceMut, stdin},
    mem::MaybeUninit,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net::UnixStream,
    },
};

use rustix::{
    cmsg_space,
    io::{Errno, FdFlags, fcntl_setfd, read, write},
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
        recvmsg, sendmsg,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{io::Interest, net};

pub(super) struct Channel {
    socket: net::UnixStream,
    /// The bytes that have arrived, from the start of the next message.
    inbox: Vec<u8>,
    /// The bytes that did not fit into the socket.
    outbox: VecDeque<u8>,
    is_closed: bool,
}

impl Channel {
    /// Creates the socket. Returns the channel for `tasklock`, and the other end, which becomes the watcher's standard
    /// input.
    pub(super) fn to_watcher() -> io::Result<(Self, OwnedFd)> {
        let (socket, other_end) = UnixStream::pair()?;
        let input = stdin();
        let descriptors = [input.as_fd()];
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
        Ok((Self::new(socket)?, other_end.into()))
    }

    /// Opens the channel in the watcher. Also returns the real standard input, which the command gets.
    pub(super) fn to_tasklock() -> io::Result<(Self, OwnedFd)> {
        let socket = UnixStream::from(stdin().as_fd().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
        let input = match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(mut descriptors)) => descriptors.next(),
            _ => None,
        };
        let input = input.ok_or_else(|| io::Error::other("did not receive the standard input"))?;
        fcntl_setfd(&input, FdFlags::CLOEXEC)?;
        Ok((Self::new(socket)?, input))
    }

    fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Channel {
            socket: net::UnixStream::from_std(socket)?,
            inbox: Vec::new(),
            outbox: VecDeque::new(),
            is_closed: false,
        })
    }

    pub(super) fn send(&mut self, message: &impl Serialize) {
        // Our messages have no part that JSON cannot express.
        _ = serde_json::to_writer(&mut self.outbox, message);
        self.outbox.push_back(b'\n');
        self.write();
    }

    /// Returns the next message if it has arrived. Reads the socket directly, because tokio's readiness state is stale
    /// after SIGSTOP.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let mut bytes = [0; 4096];
        self.is_closed = loop {
            match read(&self.socket, &mut bytes) {
                Ok(length @ 1..) => self.inbox.extend(&bytes[..length]),
                end => break end != Err(Errno::AGAIN),
            }
        };
        let mut line = Vec::new();
        self.inbox.as_slice().read_until(b'\n', &mut line).ok()?;
        let message = serde_json::from_slice(line.strip_suffix(b"\n")?);
        self.inbox.drain(..line.len());
        message.ok()
    }

    /// Whether the last `receive` has found that the other process has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Waits until a message may have arrived, and sends waiting bytes meanwhile. Call `receive` until it returns
    /// `None` first.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    pub(super) async fn changed(&mut self) {
        if self.is_closed {
            return pending().await;
        }
        let interest =
            if self.outbox.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
        self.exchange(interest).await;
    }

    /// Waits until all messages are in the socket.
    pub(super) async fn flush(&mut self) {
        while !self.outbox.is_empty() {
            self.exchange(Interest::WRITABLE).await;
        }
    }

    async fn exchange(&mut self, interest: Interest) {
        _ = self.socket.ready(interest).await;
        // The reads and writes that follow bypass the runtime, so it must forget that the socket was ready.
        _ = self.socket.try_io(interest, || Err::<(), _>(ErrorKind::WouldBlock.into()));
        self.write();
    }

    fn write(&mut self) {
        while !self.outbox.is_empty() {
            match write(&self.socket, self.outbox.as_slices().0) {
                Ok(length) => _ = self.outbox.drain(..length),
                Err(Errno::AGAIN) => return,
                Err(_) => self.outbox.clear(), // the other process has ended
            }
        }
    }
}
