//! Prints the library's warnings about the set-up. The command says everything else in its own words.

use std::{collections::BTreeSet, fmt, sync::Mutex};

use tasklock::__private::{connect::SETUP, lock};
use tracing::{Event, Metadata, Subscriber, field::Field, span};

/// From now on, prints each warning once.
pub(crate) fn print() {
    _ = tracing::subscriber::set_global_default(Warnings::default());
}

/// The warnings that were printed. The command may connect several times.
#[derive(Default)]
struct Warnings(Mutex<BTreeSet<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == SETUP
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, text: &dyn fmt::Debug| {
            if lock(&self.0).insert(format!("{text:?}")) {
                say!("warning: {text:?}");
            }
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
