//! Deletes idle records: `sweep`.

use serde_json::json;
use tasklock::{LockError, Locker};

use crate::{args::Cli, exit::Failure, show::print, store::has_property};

/// A store without a sweep is no failure, so that one cron line fits every store.
pub(crate) async fn perform(cli: &Cli, lock: &Locker, as_json: bool) -> Result<u8, Failure> {
    let deleted = match lock.sweep().await {
        Err(LockError::Unsupported { .. }) => None,
        swept => Some(swept?),
    };
    print(&match deleted {
        _ if as_json => format!("{}\n", json!({ "deleted": deleted })),
        Some(1) => "deleted 1 idle record\n".to_owned(),
        Some(count) => format!("deleted {count} idle records\n"),
        None if has_property(cli, |store| store.keeps_every_key) => {
            "deleted nothing: this store keeps every key\n".to_owned()
        }
        None => "deleted nothing: this store needs no sweep\n".to_owned(),
    })?;
    Ok(0)
}
