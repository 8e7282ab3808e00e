//! [`Rotation`]: a resolver that lets the SDK skip an unresponsive address.
//!
//! The SDK tries the addresses of a name in turn, under one time limit, so it never gets past one that drops all
//! packets. It accepts no other connector, but it accepts a resolver. So after a failure to connect, the next connection
//! begins with the next address.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use aws_smithy_runtime_api::client::dns::{DnsFuture, ResolveDns, ResolveDnsError};
use tasklock_core::__private::lock;
use tokio::net::lookup_host;

/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rotation(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The number of skipped addresses.
    position: usize,
    /// Whether a request has had a reply at this position.
    has_reply: bool,
    /// The address at position 0, which the system's resolver has chosen.
    first: Option<IpAddr>,
}

impl Rotation {
    pub(crate) fn position(&self) -> usize {
        lock(&self.0).position
    }

    pub(crate) fn note_reply(&self, position: usize) {
        let mut state = lock(&self.0);
        state.has_reply |= state.position == position;
    }

    /// Skips the address at this position, unless another request has already done so: many requests fail together.
    pub(crate) fn skip(&self, position: usize) {
        let mut state = lock(&self.0);
        if state.position == position {
            state.position = position.wrapping_add(1);
            state.has_reply = false;
        }
    }

    /// As [`skip`](Self::skip), for a request that was given up. If the address has ever replied, it is probably just slow.
    pub(crate) fn skip_if_silent(&self, position: usize) {
        if !lock(&self.0).has_reply {
            self.skip(position);
        }
    }

    fn order(&self, addresses: &mut [IpAddr]) {
        let mut state = lock(&self.0);
        if state.position == 0 {
            state.first = addresses.first().copied();
            return;
        }
        // A name server that rotates its answers could otherwise undo each skip.
        addresses.sort_unstable();
        let first = addresses.iter().position(|address| Some(*address) == state.first).unwrap_or_default();
        addresses.rotate_left(first.wrapping_add(state.position).checked_rem(addresses.len()).unwrap_or_default());
    }
}

impl ResolveDns for Rotation {
    fn resolve_dns<'a>(&'a self, name: &'a str) -> DnsFuture<'a> {
        DnsFuture::new(async move {
            let found = lookup_host((name, 0)).await.map_err(ResolveDnsError::new)?;
            let mut addresses: Vec<_> = found.map(|address| address.ip()).collect();
            self.order(&mut addresses);
            Ok(addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the last byte of the address that the next connection tries first.
    fn next(rotation: &Rotation) -> u8 {
        let mut addresses = [3, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        rotation.order(&mut addresses);
        if addresses[0] == IpAddr::from([127, 0, 0, 3]) { 3 } else { 2 }
    }

    #[test]
    fn an_address_that_has_replied_is_skipped_only_after_a_failure_to_connect() {
        let rotation = Rotation::default();
        assert_eq!(next(&rotation), 3);
        rotation.skip_if_silent(0);
        assert_eq!(next(&rotation), 2);
        rotation.note_reply(1);
        rotation.skip_if_silent(1);
        assert_eq!(next(&rotation), 2);
        rotation.skip(1);
        assert_eq!(next(&rotation), 3);
    }
}
