//! [`ExtensionQueue`]: the renewals that the holders of one key have requested.

use tokio::sync::oneshot;

use super::followup::Extended;
use crate::{
    engine::{Change, Input, TaskId},
    policy::options::Ttl,
};

/// A renewal that a holder has requested.
pub(super) struct Extension {
    pub(super) task: TaskId,
    pub(super) change: Change,
    /// For [`Change::Value`].
    pub(super) value: Option<(String, Ttl)>,
    pub(super) reply: oneshot::Sender<Extended>,
}

/// The engine accepts one extension of each task at a time. The others wait here.
#[derive(Default)]
pub(super) struct ExtensionQueue {
    /// In FIFO order. The first extension of each task is in flight.
    extensions: Vec<Extension>,
    /// The extensions whose turn has come.
    due: Vec<Input>,
}

impl ExtensionQueue {
    /// Returns the input for the engine, unless the extension has to wait.
    pub(super) fn push(&mut self, extension: Extension) -> Option<Input> {
        let Extension { task, change, .. } = extension;
        let is_first = self.under_way(task).is_none();
        self.extensions.push(extension);
        is_first.then_some(Input::Extend { task, change })
    }

    pub(super) fn under_way(&mut self, task: TaskId) -> Option<&mut Extension> {
        self.extensions.iter_mut().find(|extension| extension.task == task)
    }

    /// Removes the extension that has ended. The next extension of this task is due.
    pub(super) fn end(&mut self, task: TaskId) -> Option<Extension> {
        let ended = self.extensions.remove(self.extensions.iter().position(|extension| extension.task == task)?);
        let next = self.under_way(task).map(|next| Input::Extend { task, change: next.change });
        self.due.extend(next);
        Some(ended)
    }

    pub(super) fn pop_due(&mut self) -> Option<Input> {
        self.due.pop()
    }

    /// How many extensions go on although their callers are dropped.
    pub(super) fn dropped(&self) -> usize {
        self.extensions.iter().filter(|extension| extension.reply.is_closed()).count()
    }
}
