//! [`Part`]: what one acquisition knows about the user's call that it belongs to.

use std::{num::NonZeroU32, time::Duration};

use crate::policy::options::Options;

/// The role of one acquisition within a call of `any`, `all` or a job.
///
/// Such a call consists of several acquisitions, all with the user's options. The default value describes a standalone
/// acquisition.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Part {
    /// This part does not wait for a held lock, even if the call may. The call's `wait` and `patience` still apply.
    pub tries: bool,
    /// An earlier part has been admitted, so this one does not queue behind new acquisitions.
    pub is_begun: bool,
    /// No body of this locker encloses the call, so a shutdown rejects it from the start.
    pub is_new_work: bool,
    /// The call may end although this key stays held, so this wait causes no deadlock.
    pub can_end_without_key: bool,
    /// The time from the start of this part until the first key of `all` reaches its maximum hold, which ends the call.
    pub max_hold_left: Option<Millis>,
}

/// A duration from 1 ms to 49 days, in 32 bits. This keeps a [`Part`] within one machine word, which matters because
/// each lock future contains several copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Millis(NonZeroU32);

impl Millis {
    pub(crate) fn nearest(duration: Duration) -> Self {
        let millis = u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        Millis(NonZeroU32::new(millis).unwrap_or(NonZeroU32::MIN))
    }

    pub(crate) fn duration(self) -> Duration {
        Duration::from_millis(self.0.get().into())
    }
}

impl Part {
    /// Whether this part makes one attempt, and does not wait for a held lock.
    pub fn is_try(self, options: &Options) -> bool {
        self.tries || options.is_try()
    }
}
