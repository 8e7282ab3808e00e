//! Shows locks: `ls` and `who`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    io::{IsTerminal as _, stdout},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tasklock::{
    LockError, Locker,
    inspect::{Holder, LockState},
    keys::Key,
    locks::JobStatus,
};
use tokio::time::sleep;

pub(crate) use crate::output::print;
use crate::{
    args::List,
    exit::Failure,
    health::Tolerance,
    history,
    holders::name_and_permits,
    output::{ms, print_on_empty_screen, short_duration},
    table::{Column, Table},
    terminal::rows,
};

const REFRESH: Duration = Duration::from_secs(2);
/// How many jobs `who` reads at once.
const CONCURRENT_STATUSES: usize = 64;
const COLUMNS: [(&str, Column); 5] = [
    ("KEY", Column::Name),
    ("HELD", Column::Number),
    ("EXPIRES", Column::Number),
    ("WAITING", Column::Number),
    ("HOLDER", Column::Name),
];

/// `tasklock ls`.
pub(crate) async fn list(lock: &Locker, list: &List) -> Result<u8, Failure> {
    loop {
        let text = render_locks(lock, list).await;
        if !list.watch {
            return print(&text?);
        }
        match (text, rows()) {
            (Ok(text), Some(rows)) if !list.output.json => print_on_empty_screen(&fit_to_screen(&text, rows))?,
            (Ok(text), _) => print(&text)?,
            (Err(failure), _) if failure.is_temporary => failure.report(),
            (Err(failure), _) => return Err(failure),
        };
        sleep(REFRESH).await;
    }
}

/// Returns the locks as text.
async fn render_locks(lock: &Locker, list: &List) -> Result<String, Failure> {
    let limit = list.limit.unwrap_or(if list.output.json { usize::MAX } else { 1000 });
    // A page can repeat locks of earlier pages.
    let mut found = BTreeMap::new();
    let mut scan = lock.list(&list.prefix);
    while found.len() <= limit {
        let Some(page) = scan.next().await? else { break };
        found.extend(page.into_iter().map(|(key, state)| (key.name().to_owned(), (key, state))));
    }
    let more = found.len() > limit;
    let locks: Vec<_> = found.into_values().take(limit).collect();
    let line = |(key, state): &(Key, LockState)| format!("{}\n", object(key, state));
    let mut text = if list.output.json { locks.iter().map(line).collect() } else { table(&locks) };
    if more && !list.output.json {
        _ = writeln!(text, "There are more locks. Begin with a longer text, or set a higher --limit.");
    }
    Ok(text)
}

/// Returns the lines that fit on a terminal, so that the first one stays visible. The cursor needs a row, too.
fn fit_to_screen(text: &str, rows: usize) -> String {
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    if lines.len() < rows { text.to_owned() } else { lines[..rows.saturating_sub(2)].concat() + "…\n" }
}

/// `tasklock who`. The exit status is 1 if all locks are free.
pub(crate) async fn holders(lock: &Locker, keys: &[String], json: bool, verbose: bool) -> Result<u8, Failure> {
    let locks = lock.inspect_all(keys).await?;
    let jobs = statuses(lock, &locks).await;
    let line = |(key, state): &(Key, LockState)| {
        let mut object = object(key, state);
        history::describe(&mut object, jobs.iter().find(|(job, _)| job == key).map(|(_, status)| status));
        format!("{object}\n")
    };
    // Omit TOKEN in a pipe, unless `--verbose` is set: scripts may read the last column as the holder.
    let table = if verbose || stdout().is_terminal() { table_with_tokens } else { table };
    print(&match (json, jobs.is_empty()) {
        (true, _) => locks.iter().map(line).collect(),
        (false, true) => table(&locks),
        (false, false) => {
            format!("{}\n{}", table(&locks), history::table(&jobs, Tolerance::DEFAULT, history::Detail::Summary))
        }
    })?;
    for (key, state) in &locks {
        let permits: BTreeSet<_> = state.holders().filter_map(|holder| name_and_permits(&holder.owner).1).collect();
        if let (2.., Some(most)) = (permits.len(), permits.last()) {
            say!(
                "warning: the holders of {:?} disagree on --permits, so up to {most} commands run at a time",
                key.name()
            );
        }
    }
    Ok(if locks.iter().all(|(_, state)| state.is_free()) { 1 } else { 0 })
}

/// Returns the status of the locks that are jobs. The holders are shown even if this fails.
async fn statuses(lock: &Locker, locks: &[(Key, LockState)]) -> Vec<(Key, JobStatus)> {
    let mut jobs = Vec::new();
    let read = async |key| (key, lock.job(key).status().await);
    let mut statuses = stream::iter(locks).map(|(key, _)| read(key)).buffered(CONCURRENT_STATUSES);
    while let Some((key, status)) = statuses.next().await {
        match status {
            Ok(status) => jobs.extend(status.map(|status| (key.clone(), status))),
            Err(LockError::Unsupported { .. }) => break,
            Err(error) => {
                say!("warning: cannot read the last run of {:?}: {error}", key.name());
                break;
            }
        }
    }
    jobs
}

fn object(key: &Key, state: &LockState) -> Value {
    let holders: Vec<Value> = state.holders().map(|one| holder_object(one)).collect();
    json!({ "key": key.name(), "holders": holders, "waiters": state.waiters })
}

pub(crate) fn holder_object(holder: &Holder) -> Value {
    let (name, permits) = name_and_permits(&holder.owner);
    json!({
        "owner": name,
        "host": holder.owner.host(),
        "pid": holder.owner.pid(),
        "application": holder.owner.application(),
        "token": holder.token.map(|token| token.get()),
        "held_ms": holder.held.map(ms),
        "expires_in_ms": holder.remaining.map(ms),
        "overdue": holder.overdue,
        "permits": permits,
        "parked": holder.owner.is_parked(),
    })
}

/// One line for each holder.
fn table(locks: &[(Key, LockState)]) -> String {
    let mut table = Table::new(COLUMNS);
    for (cells, _) in locks.iter().flat_map(|(key, state)| rows_of(key, state)) {
        table.add(cells, []);
    }
    table.to_string()
}

/// As [`table`], with the token that `break --if-token` needs.
fn table_with_tokens(locks: &[(Key, LockState)]) -> String {
    let [key, held, expires, waiting, holder] = COLUMNS;
    let mut table = Table::new([key, held, expires, waiting, holder, ("TOKEN", Column::Text)]);
    for ([key, held, expires, waiting, holder], token) in locks.iter().flat_map(|(key, state)| rows_of(key, state)) {
        table.add([key, held, expires, waiting, holder, token], []);
    }
    table.to_string()
}

/// Returns the cells of the [`COLUMNS`], and the token.
fn rows_of(key: &Key, state: &LockState) -> Vec<([String; 5], String)> {
    let unknown = || "?".to_owned();
    let waiting = state.waiters.map_or_else(unknown, |waiters| waiters.to_string());
    let cells = |held, expires, holder| [key.name().to_owned(), held, expires, waiting.clone(), holder];
    if state.is_free() {
        return vec![(cells("-".to_owned(), "-".to_owned(), "free".to_owned()), String::new())];
    }
    let row = |holder: &Holder| {
        let expires = match holder.remaining {
            None if holder.owner.is_parked_for_ever() => "never".to_owned(),
            // Then `remaining` is the time that this process would have to observe the holder, and not an expiry.
            _ if holder.overdue => "overdue".to_owned(),
            remaining => remaining.map_or_else(unknown, short_duration),
        };
        let state = if holder.owner.is_parked() { "parked: " } else { "" };
        let cells =
            cells(holder.held.map_or_else(unknown, short_duration), expires, format!("{state}{}", holder.owner.name()));
        (cells, holder.token.map_or_else(unknown, |token| token.to_string()))
    };
    state.holders().map(|holder| row(holder)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tasklock::inspect::Owner;

    use super::*;

    #[test]
    fn an_overdue_holder_has_no_expiry_in_the_table_and_keeps_it_in_json() {
        let remaining = Duration::from_secs(30);
        for (overdue, expires) in [(false, short_duration(remaining)), (true, "overdue".to_owned())] {
            let holder = Holder::new(Owner::recorded("a", "web", 7, "api")).remaining(Some(remaining)).overdue(overdue);
            let key = Key::new("job").unwrap();
            let state = LockState::new(Some(Arc::new(holder)), None);
            let json = &object(&key, &state)["holders"][0];
            assert_eq!((&json["overdue"], &json["expires_in_ms"]), (&json!(overdue), &json!(30_000)));
            let text = table(&[(key, state)]);
            let row: Vec<_> = text.lines().nth(1).unwrap().split_whitespace().collect();
            assert_eq!(row.join(" "), format!("job ? {expires} ? a"));
        }
    }
}
