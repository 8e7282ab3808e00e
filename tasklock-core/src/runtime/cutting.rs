//! Marks the code in which tasklock drops unfinished work.
//!
//! A destructor cannot tell whether its future has ended or was cancelled. But tasklock drops bodies, terms and requests
//! itself, so it sets a flag on that thread meanwhile. A guard or a waiter that sees the flag was cancelled halfway.

use std::{
    cell::Cell,
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

thread_local! {
    /// Has no destructor, so the destructors of other thread-locals can read it.
    static IS_CUTTING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `drop_work`. The guards that it drops keep their locks for their `lock_delay`.
pub(crate) fn cut(drop_work: impl FnOnce()) {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_CUTTING.set(self.0);
        }
    }

    let _restore = Restore(IS_CUTTING.replace(true));
    drop_work();
}

pub(crate) fn is_cutting() -> bool {
    IS_CUTTING.get()
}

/// Work that is [cut] if it is dropped before its end.
pub(crate) struct Cuttable<F>(Option<F>);

impl<F: Future + Unpin> Cuttable<F> {
    pub(crate) fn new(work: F) -> Self {
        Cuttable(Some(work))
    }
}

impl<F: Future + Unpin> Future for Cuttable<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Some(work) = &mut self.0 else { return Poll::Pending };
        let output = ready!(Pin::new(work).poll(cx));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<F> Drop for Cuttable<F> {
    fn drop(&mut self) {
        cut(|| self.0 = None);
    }
}
