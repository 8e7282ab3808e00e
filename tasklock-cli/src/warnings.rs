//! Prints the library's warnings about the set-up. The command says everything else in its own words, except in
//! `shards`.

use std::{collections::BTreeSet, fmt, sync::Mutex};

use tasklock::__private::{SETUP, lock};
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

/// From now on, prints each warning about the set-up once. With `all`, prints the other warnings, too.
pub(crate) fn print(all: bool) {
    _ = tracing::subscriber::set_global_default(Warnings { all, printed: Mutex::default() });
}

struct Warnings {
    all: bool,
    /// The set-up warnings printed so far. They can recur, because the CLI may connect several times.
    printed: Mutex<BTreeSet<String>>,
}

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == SETUP || self.all && metadata.target() == "tasklock" && *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut key = String::new();
        let mut message = String::new();
        event.record(&mut |field: &Field, text: &dyn fmt::Debug| match field.name() {
            "key" => key = format!("\"{text:?}\": "),
            "message" => message = format!("{text:?}"),
            _ => {}
        });
        if event.metadata().target() != SETUP || lock(&self.printed).insert(message.clone()) {
            say!("warning: {key}{message}");
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
