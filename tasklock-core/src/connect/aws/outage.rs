//! Outages of a source of credentials, such as STS: how to tell them from a permanent error, and how to name them in the log.

use std::{error::Error, iter, pin::pin, time::Duration};

use tokio::time::timeout;

use crate::connect::warning::warn;

/// STS sends these codes with the status 400.
pub const TEMPORARY_CODES: [&str; 3] = ["Throttling", "RequestLimitExceeded", "IDPCommunicationError"];
/// Without a status, the SDK or a profile's program reports an outage in these words.
const SIGNS: [&str; 4] = ["dispatch failure", "timed out", "ServiceUnavailable", "Internal"];
/// Longer than a login usually takes, and shorter than the time limit of a call to the store.
const SLOW: Duration = Duration::from_secs(5);

/// Awaits a load of credentials, and warns if it is slow. A request that waits for the load times out as if the store were down.
pub async fn warn_if_slow<T>(source: &str, load: impl Future<Output = T>) -> T {
    let mut load = pin!(load);
    if let Ok(loaded) = timeout(SLOW, &mut load).await {
        return loaded;
    }
    warn(format_args!(
        "still waiting for credentials from {source}: if calls to the store time out, check STS or that source"
    ));
    load.await
}

/// Returns whether the source was unreachable or overloaded.
///
/// The type of the SDK's error differs for each service and operation, so only its text tells the cases apart.
pub fn is_outage(error: &(dyn Error + 'static)) -> bool {
    let causes = iter::successors(Some(error), |error| (*error).source());
    let text = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
    let mentions = |words: &[&str]| words.iter().any(|word| text.contains(word));
    match status(error) {
        _ if mentions(&TEMPORARY_CODES) => true,
        Some(status) => matches!(status, 408 | 429 | 500 | 502..),
        None => mentions(&SIGNS),
    }
}

/// Returns the HTTP status of the reply. The page of a proxy has no error code, and only `Debug` shows its status.
fn status(error: &dyn Error) -> Option<u16> {
    let details = format!("{error:?}");
    let (_, rest) = details.split_once("status: StatusCode(")?;
    rest.split_once(')')?.0.parse().ok()
}
