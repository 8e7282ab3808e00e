//! [`Rotation`]: a resolver that lets the SDK skip an unresponsive address.
//!
//! The SDK tries the addresses of a name in turn, under one time limit, so it never gets past one that drops all
//! packets. It accepts no other connector, but it accepts a resolver. So after a request without a reply, the next
//! connection begins with the next address.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use aws_smithy_runtime_api::client::dns::{DnsFuture, ResolveDns, ResolveDnsError};
use tokio::net::lookup_host;

/// Counts the skipped addresses. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rotation(Arc<AtomicUsize>);

impl Rotation {
    pub(crate) fn position(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Skips the address at this position, unless another request has already done so: many requests fail together.
    pub(crate) fn skip(&self, position: usize) {
        _ = self.0.compare_exchange(position, position.wrapping_add(1), Relaxed, Relaxed);
    }
}

impl ResolveDns for Rotation {
    fn resolve_dns<'a>(&'a self, name: &'a str) -> DnsFuture<'a> {
        let position = self.position();
        DnsFuture::new(async move {
            let found = lookup_host((name, 0)).await.map_err(ResolveDnsError::new)?;
            let mut addresses: Vec<_> = found.map(|address| address.ip()).collect();
            if position > 0 {
                // A name server that rotates its answers could otherwise undo each skip.
                addresses.sort_unstable();
                let first = position.checked_rem(addresses.len()).unwrap_or_default();
                addresses.rotate_left(first);
            }
            Ok(addresses)
        })
    }
}
