//! Checks a store, and says what to change: `doctor`.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::json;
use tasklock::{
    Fencing, FencingToken, LockError, Locker, Reach,
    inspect::{Findings, Unchecked},
};
use tokio::{join, time::sleep};

use crate::{
    args::Cli,
    exit::{Failure, STORE},
    show::print,
    store::{connect, describe, has, leave},
};

/// Leases end by the clock of the store. A difference to other clocks only confuses people who compare logs.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(2);
/// A slower store makes each lock slow.
const SLOW: Duration = Duration::from_millis(100);
/// How long the check of notifications holds a lock. Without a notification, the waiter gets the lock after 1 s.
const HELD: Duration = Duration::from_millis(300);

const UNREACHABLE: &str = "start the server, or correct the address, user, password or schema";
/// All backends say this of a store that has a later format.
const UPGRADE: &str = "upgrade tasklock in this program";
const REFUSES: &str = "the server must accept writes: it must not be a replica or full, and the user needs all rights";

struct Finding {
    check: &'static str,
    result: String,
    /// What to change, if anything.
    advice: Option<String>,
    /// What the check needs, if the store has refused it.
    unchecked: Option<String>,
}

impl Finding {
    fn good(check: &'static str, result: impl Into<String>) -> Self {
        Finding { check, result: result.into(), advice: None, unchecked: None }
    }

    fn bad(check: &'static str, result: impl Into<String>, advice: impl Into<String>) -> Self {
        Finding { check, result: result.into(), advice: Some(advice.into()), unchecked: None }
    }

    fn unchecked(Unchecked { subject, needs, .. }: Unchecked) -> Self {
        Finding { unchecked: Some(needs), ..Self::good("settings", format!("not checked: {subject}")) }
    }

    fn failed(check: &'static str, error: impl Into<Failure>, advice: &str) -> Self {
        Self::bad(check, error.into().message.unwrap_or_default(), advice)
    }
}

/// Performs all checks. The exit status is 1 if something should be changed.
pub(crate) async fn check(cli: &Cli, as_json: bool) -> Result<u8, Failure> {
    let findings = match connect(cli).await {
        Ok(lock) => {
            let findings = findings(cli, &lock).await;
            leave(&lock).await;
            findings
        }
        Err(failure) if failure.code == STORE => {
            let is_too_old = failure.message.as_ref().is_some_and(|message| message.contains(UPGRADE));
            let advice = if is_too_old { UPGRADE } else { repair(cli, failure.is_temporary, UNREACHABLE) };
            vec![Finding::failed("store", failure, advice)]
        }
        Err(failure) => return Err(failure),
    };
    let line = |finding: &Finding| {
        let Finding { check, advice, result, unchecked } = finding;
        if as_json {
            return format!(
                "{}\n",
                json!({ "check": check, "result": result, "advice": advice, "unchecked": unchecked })
            );
        }
        let (mark, next_line) = match (advice, unchecked) {
            (Some(advice), _) => ("!!", format!("\n              -> {advice}")),
            (None, Some(needs)) => ("??", format!("\n              -> the check needs {needs}")),
            (None, None) => ("ok", String::new()),
        };
        format!("{mark}  {check:<9} {result}{next_line}\n")
    };
    print(&findings.iter().map(line).collect::<String>())?;
    Ok(if findings.iter().any(|finding| finding.advice.is_some()) { 1 } else { 0 })
}

async fn findings(cli: &Cli, lock: &Locker) -> Vec<Finding> {
    let capabilities = lock.capabilities();
    let reach = if capabilities.reach == Reach::Host { "; other machines do not see these locks" } else { "" };
    let mut findings = vec![Finding::good("store", format!("{}{reach}", describe(cli, lock)))];

    findings.push(match reply(lock).await {
        Ok(time) if time > SLOW => Finding::bad(
            "reply",
            format!("after {time:.1?}"),
            "use a store that is nearer: each lock costs one or two replies",
        ),
        Ok(time) => Finding::good("reply", format!("after {time:.1?}")),
        Err(error) => Finding::failed("reply", error, "the server must answer, and the user needs all rights"),
    });

    #[cfg(feature = "postgres")]
    findings.extend(schema(cli).await);

    let key = if has(cli, |store| store.keeps_every_key) {
        "doctor".to_owned()
    } else {
        format!("doctor-{}", std::process::id())
    };
    match lock.list(&key).next().await {
        Ok(_) => findings.push(Finding::good("list", "`tasklock ls` works")),
        Err(LockError::Unsupported { .. }) => {}
        Err(error) => findings.push(Finding::failed("list", error, "allow the user to list keys, for `tasklock ls`")),
    }
    match lock.findings().await {
        Ok(Findings { advice, unchecked, .. }) => {
            findings.extend(advice.into_iter().map(|advice| Finding::bad("settings", advice.found, advice.change)));
            findings.extend(unchecked.into_iter().map(Finding::unchecked));
        }
        Err(error) => findings.push(Finding::failed("settings", error, "allow the user to read the settings")),
    }

    let before = SystemTime::now();
    match trial(lock, &key).await {
        Ok(token) => {
            findings.push(Finding::good("lock", "acquired, renewed and released"));
            if capabilities.fencing == Fencing::Strong && has(cli, |store| store.tokens_are_time) {
                let store = UNIX_EPOCH + Duration::from_micros(token.get());
                let apart = store.duration_since(before).unwrap_or_else(|error| error.duration());
                let result = format!("{apart:.1?} apart from this machine");
                let is_wrong = apart > CLOCK_DIFFERENCE;
                let advice = is_wrong.then(|| "synchronize the clocks with NTP".to_owned());
                findings.push(Finding { advice, ..Finding::good("clock", result) });
            }
            if capabilities.notifies {
                findings.push(match notification(cli, lock, &key).await {
                    Ok(time) if time > HELD => {
                        let advice = if has(cli, |store| store.waiters_watch) {
                            "allow the user to watch, and let proxies pass watches: otherwise, waiters poll"
                        } else {
                            "allow the user to publish messages: otherwise, a waiter can get a free lock 10 s late"
                        };
                        Finding::bad("waiters", "are not notified of a free lock", advice)
                    }
                    Ok(time) => Finding::good("waiters", format!("get a free lock after {time:.1?}")),
                    Err(error) => Finding::failed("waiters", error, REFUSES),
                });
            }
        }
        Err(error) => {
            let advice = repair(cli, error.is_retryable(), REFUSES);
            findings.push(Finding::failed("lock", error, advice));
        }
    }
    findings
}

/// The general advice could contradict an error that names its own repair.
fn repair(cli: &Cli, is_temporary: bool, general: &'static str) -> &'static str {
    if !is_temporary && has(cli, |store| store.errors_name_repair) { "do what this message says" } else { general }
}

#[cfg(feature = "postgres")]
async fn schema(cli: &Cli) -> Option<Finding> {
    use tasklock::postgres::SCHEMA_REVISION;

    Some(match crate::schema::revision(cli).await.transpose()? {
        // Locks work on every revision. So a check that passed before an upgrade of this program still passes.
        Ok(revision) if revision < SCHEMA_REVISION => Finding::good(
            "schema",
            format!(
                "revision {revision}; for revision {SCHEMA_REVISION}, run `tasklock schema --apply` as the owner of the schema"
            ),
        ),
        Ok(revision) => Finding::good("schema", crate::schema::describe(revision)),
        Err(error) => Finding::failed("schema", error, UNREACHABLE),
    })
}

/// Returns the usual time until the store replies.
async fn reply(lock: &Locker) -> Result<Duration, LockError> {
    let mut times = Vec::new();
    for _ in 0..5 {
        let start = Instant::now();
        lock.ping().await?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times[2])
}

async fn trial(lock: &Locker, key: &str) -> Result<FencingToken, LockError> {
    let guard = lock.key(key).wait(Duration::from_secs(5)).acquire().await?;
    let token = guard.fencing_token();
    guard.extend(Duration::from_secs(30)).await?;
    guard.release().await?;
    Ok(token)
}

/// Returns the time from a release until another process would have the lock.
async fn notification(cli: &Cli, lock: &Locker, key: &str) -> Result<Duration, Failure> {
    let other = connect(cli).await?;
    let guard = lock.acquire(key).await?;
    let release = async {
        sleep(HELD).await;
        let start = Instant::now();
        guard.release().await.map(|_| start)
    };
    let acquire = async { other.acquire(key).await.map(|_guard| Instant::now()) };
    let (released, acquired) = join!(release, acquire);
    let time = acquired?.saturating_duration_since(released?);
    leave(&other).await;
    Ok(time)
}
