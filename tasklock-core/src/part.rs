//! [`Part`]: what one acquisition knows about the user's call that it belongs to.

use crate::{clock::Mono, options::Options};

/// A call of `any`, `all` or a job consists of several acquisitions, all with the user's options. The default is a whole call.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Part {
    /// This part makes one attempt, even if the call may wait. The call's `wait` still limits it.
    pub tries: bool,
    /// An earlier part has been admitted, so this one does not queue behind new acquisitions.
    pub is_begun: bool,
    /// The call may end although this key stays held, so this wait causes no deadlock.
    pub has_other_end: bool,
    /// When the first key of `all` reaches its maximum hold, which ends the call.
    pub first_key_until: Option<Mono>,
}

impl Part {
    /// Whether this part makes one attempt, and does not wait for a held lock.
    pub fn is_try(self, options: &Options) -> bool {
        self.tries || options.is_try()
    }
}
