//! [`TimeLimit`]: how long the driver waits for a call. A slow store gets more time than a silent one.

use std::time::Duration;

use crate::{
    connect::Priority,
    engine::{Call, StoreCall},
    options::{DEFAULT_TTL, Ttl},
};

#[derive(Clone, Copy)]
pub(crate) struct TimeLimit {
    pub(crate) priority: Priority,
    /// The limit. It begins again when the store answers one of the call's requests.
    pub(crate) within: Duration,
    /// The limit in all.
    pub(crate) longest: Duration,
    /// With a ttl above the default, the limit also begins again when the store answers other calls.
    pub(crate) ttl: Ttl,
    /// The call had no reply before. The backend has replaced that connection, so a further silence means a slow store.
    pub(crate) is_repeated: bool,
}

impl TimeLimit {
    pub(crate) fn fixed(priority: Priority, within: Duration) -> Self {
        TimeLimit { priority, within, longest: within, ttl: Ttl::For(DEFAULT_TTL), is_repeated: false }
    }

    pub(super) fn of(call: &StoreCall) -> Self {
        let StoreCall { priority, within, longest, .. } = *call;
        let is_repeated = call.failures > 0 || call.in_doubt && matches!(call.call, Call::TryAcquire { .. });
        TimeLimit { priority, within, longest, ttl: call.options.ttl, is_repeated }
    }
}
