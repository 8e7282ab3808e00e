//! The cells of the table of load that may fail.

use super::{Callers::*, Kind::*, Promise, Promise::*, row::Row};

const MANUAL: &str = include_str!("../../../../docs/reference/limits.md");
const SHORT_WAIT: &str = "A short wait can blame a healthy store";

/// Whether this cell may fail on the backend with this name.
pub(super) fn may_fail(store: &str, row: Row, promise: Promise) -> bool {
    let limit = stated_limit(store, row, promise);
    assert!(limit.is_none_or(|limit| MANUAL.contains(limit)), "the manual does not state: {limit:?}");
    limit.is_some()
}

/// Returns the manual's words for the limit that lets this cell fail.
fn stated_limit(store: &str, row: Row, promise: Promise) -> Option<&'static str> {
    let has_records = matches!(store, "record" | "etcd" | "mysql");
    match (store, row.kind, row.callers, promise) {
        ("dynamodb", Permits | FourSemaphores, Try, PromptTries) | ("mysql", FourSemaphores, Try, PromptTries) => {
            Some("Tries can arrive faster than one process is granted locks")
        }
        (_, FourSemaphores, _, FreeKey) if has_records => Some("Several busy keys can fill `max_in_flight`"),
        ("mysql", Readers, _, FreeKey) => Some("So can the readers of one key"),
        (_, Readers | Permits | FourSemaphores, WaitBriefly, NoBlame) if has_records => Some(SHORT_WAIT),
        ("postgres", FourSemaphores, WaitBriefly, NoBlame) => Some(SHORT_WAIT),
        _ => None,
    }
}
