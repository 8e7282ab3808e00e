//! Finds a member that works, and replaces it when it fails.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tasklock_connect::first_success;
use tasklock_core::__private::Backoff;
use tokio::{
    sync::{Mutex, Notify, watch},
    time::{sleep, timeout},
};

use super::{
    link::{Link, with_timeout},
    socket::resolve,
};
use crate::{
    config::EtcdConfig,
    error::{Failure, Kind},
};

/// How long a search waits for a connection attempt before it starts the next one concurrently.
const HEAD_START: Duration = Duration::from_millis(250);
/// A watch on a silent member looks like a key that does not change. So the member is tested at this interval.
const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The first and the longest backoff after a search without success.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

pub(super) type SearchResult = Result<Arc<Link>, Failure>;

/// Searches for a working member whenever `search_trigger` is notified. This runs in its own task, because the requests
/// that notice an unresponsive member are often dropped before any timeout.
pub(super) async fn maintain_link(
    config: Arc<EtcdConfig>,
    mut link: Arc<Link>,
    search_trigger: Arc<Notify>,
    search_result: watch::Sender<SearchResult>,
) {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    loop {
        while timeout(WATCH_CHECK_INTERVAL, search_trigger.notified()).await.is_err() && !link.is_watched() {}
        let result = search(&config, Some(&link)).await;
        if !result.as_ref().is_ok_and(|next| Arc::ptr_eq(next, &link)) {
            link.retire();
        }
        match result {
            Ok(next) => {
                link = next;
                let _ = search_result.send_replace(Ok(link.clone()));
                backoff.reset();
            }
            Err(failure) => {
                // The address has worked before. The server may have changed a password or a certificate before this
                // client.
                let _ = search_result.send_replace(Err(failure.into_kind(Kind::Refused)));
                backoff.wait().await;
            }
        }
    }
}

/// Returns the first connection that passes its test. A slow member is not given up before another one has answered.
pub(super) async fn search(config: &Arc<EtcdConfig>, last: Option<&Arc<Link>>) -> SearchResult {
    let open = last.filter(|link| !link.is_retired());
    // If the last connection is still open, it is tested first, and a new connection to the same member is tried last.
    let first = last.map_or(0, |link| link.endpoint.index) + usize::from(open.is_some());
    let count = config.members.len();
    let new = (first..first + count).map(|index| (index % count, None));
    let candidates: Vec<_> = open.map(|link| (link.endpoint.index, Some(link))).into_iter().chain(new).collect();
    let logins = &Mutex::new(());
    let attempt = |number: usize, backoff| {
        let (index, open) = candidates[number];
        async move {
            if let Some(backoff) = backoff {
                sleep(backoff).await;
            }
            (number, try_candidate(config, index, open, logins).await)
        }
    };
    let mut attempts = FuturesUnordered::new();
    let mut failures = BTreeMap::new();
    let mut waiting = 0..candidates.len();
    while failures.len() < candidates.len() {
        attempts.extend(waiting.next().map(|number| attempt(number, None)));
        let Ok(Some((number, search_result))) = timeout(HEAD_START, attempts.next()).await else { continue };
        let Err(failure) = search_result else { return search_result };
        // Retry a new connection unless its error is permanent. While the search is waiting for an unresponsive leader,
        // the other members elect a new leader.
        if failure.kind != Kind::Invalid && candidates[number].1.is_none() {
            attempts.push(attempt(number, Some(HEAD_START)));
        }
        failures.insert(number, failure);
    }
    Err(Failure::of_all(failures.values()))
}

async fn try_candidate(
    config: &Arc<EtcdConfig>,
    index: usize,
    open: Option<&Arc<Link>>,
    logins: &Mutex<()>,
) -> SearchResult {
    match open {
        Some(link) => with_timeout(config, link.member(), link.test()).await.map(|()| link.clone()),
        None => open_host(config, index, logins).await,
    }
}

/// Returns the first connection to one of the host's addresses.
async fn open_host(config: &Arc<EtcdConfig>, index: usize, logins: &Mutex<()>) -> SearchResult {
    let endpoints = with_timeout(config, &config.members[index], resolve(config, index)).await?;
    let attempts = endpoints.into_iter().map(|endpoint| Link::open(config.clone(), endpoint, logins));
    first_success(HEAD_START, attempts).await.map(Arc::new).map_err(|failures| Failure::of_all(failures.iter()))
}
