//! The code in the README's table "I want to …".

use std::{assert_matches, future::ready, time::Duration};

use tasklock::{FencingToken, LockError, Locker, blocking, locks, synchronized};
use tokio::time::timeout;

type Outcome<T = ()> = Result<T, LockError>;

#[synchronized("teamspace")]
async fn rebuild_index(teamspace: &str) {
    std::future::pending::<()>().await;
}

#[synchronized("team", wait = duration)]
async fn limited(team: &str, duration: Duration) {}

#[synchronized("team", skip_if_locked)]
async fn skipped(team: &str, runs: &mut u32) -> Outcome {
    *runs += 1;
    Ok(())
}

#[synchronized("team", try_only)]
async fn tried(team: &str) {}

#[synchronized(all("teamspace={from}", "teamspace={to}"))]
async fn transfer(from: &str, to: &str) {}

#[synchronized("team", shared)]
async fn read(team: &str) {}

#[synchronized(key = "vendor", permits = 8)]
async fn admitted() {}

#[synchronized("team", guard = lease)]
async fn fenced(team: &str) -> Outcome<FencingToken> {
    Ok(lease.fencing_token())
}

#[synchronized("team", lock = lock, blocking)]
fn scripted(lock: &blocking::Locker, team: &str) {}

#[test]
fn each_cell_is_in_this_file() {
    let (readme, code) = (include_str!("../../../README.md"), include_str!("readme.rs"));
    let section = readme.split("\n## ").find(|section| section.starts_with("I want to")).unwrap();
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let cells: Vec<_> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    assert!(cells.len() >= 20 && readme.contains("#[synchronized(\"teamspace\")] //"));
    for cell in cells {
        assert!(code.contains(&cell.replace('\\', "")), "{cell}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_calls_work() -> Outcome {
    let lock: Locker = tasklock::connect("memory:").await?;
    let key = "report";
    let duration = Duration::from_secs(5);
    lock.acquire(key).await?.release().await?;
    let body = ready(1);
    assert_eq!(lock.synchronized(key, body).await?, 1);
    let body = ready(());
    lock.key(key).wait(duration).synchronized(body).await?;
    let skip_if_held = async |body: std::future::Ready<Outcome>| -> Outcome<bool> {
        Ok(lock.try_synchronized(key, body).await?.transpose()?.is_some())
    };
    assert_matches!(skip_if_held(ready(Err(LockError::ShutDown))).await, Err(LockError::ShutDown));
    let guard = lock.acquire(key).await?;
    assert!(!skip_if_held(ready(Ok(()))).await?);
    let earlier = guard.fencing_token();
    guard.release().await?;
    lock.rw(key).read().await?.release().await?;
    let body = ready(());
    lock.rw(key).reader().synchronized(body).await?;
    let body = ready(());
    lock.semaphore(key, 8).synchronized(body).await?;
    let token = lock.synchronized_with(key, async |lease| lease.fencing_token().get()).await?;
    assert!(token > earlier.get());
    let job = ready(Ok::<_, LockError>(3));
    assert_matches!(lock.once(key, Duration::from_secs(86_400)).run_result(job).await?, locks::Once::Ran(value) if value == 3);
    let stop = tokio::time::sleep(duration);
    let work = |_| std::future::pending();
    #[allow(clippy::redundant_closure, reason = "the README shows that the argument is a closure")]
    let led = lock.leader(key).until(stop).run(|term| work(term)).await;
    let guard = lock.acquire(key).await?;
    let (_, ()) = tokio::join!(lock.shutdown(), async move { _ = guard.lost().await });
    assert_matches!(lock.acquire(key).await, Err(LockError::ShutDown));
    led
}

/// The README's first example holds its lock while both forms of the row for several keys want it.
#[tokio::test(start_paused = true)]
async fn several_keys_exclude_the_first_example() -> Outcome {
    let lock = tasklock::connect("memory:").await?;
    let duration = Duration::from_secs(5);
    let callers = async {
        for (from, to) in [("acme", "other"), ("other", "acme")] {
            let body = ready(());
            let call =
                async { lock.all([format!("teamspace={from}"), format!("teamspace={to}")]).synchronized(body).await };
            assert!(timeout(duration, call).await.is_err() && timeout(duration, transfer(from, to)).await.is_err());
        }
        transfer("one", "other").await
    };
    let test = async {
        tokio::select! {
            biased;
            rebuilt = rebuild_index("acme") => unreachable!("{rebuilt:?}"),
            called = callers => called,
        }
    };
    tasklock::scope(lock.clone(), test).await
}

#[tokio::test(start_paused = true)]
async fn the_options_work() -> Outcome {
    let lock = tasklock::connect("memory:").await?;
    let other = lock.clone();
    let duration = Duration::from_secs(5);
    let test = async {
        let reader = other.rw("team=acme").read().await?;
        read("acme").await?;
        assert_matches!(limited("acme", duration).await, Err(LockError::Timeout { waited, .. }) if waited == duration);
        let mut runs = 0;
        skipped("acme", &mut runs).await?;
        assert_eq!(runs, 0);
        assert_matches!(tried("acme").await, Err(LockError::Held { .. }));
        reader.release().await?;
        skipped("acme", &mut runs).await?;
        assert_eq!(runs, 1);

        let mut permits = Vec::new();
        for _ in 0..8 {
            admitted().await?;
            permits.push(other.semaphore("vendor", 8).acquire().await?);
        }
        assert!(timeout(duration, admitted()).await.is_err());
        drop(permits);
        assert!(fenced("acme").await? < fenced("acme").await?);
        Ok(())
    };
    tasklock::scope(lock, test).await
}

#[test]
fn a_script_works() -> Outcome {
    let (url, key) = ("memory:", "report");
    let guard = tasklock::blocking::connect(url)?.acquire(key)?;
    guard.check()?;
    scripted(&blocking::connect(url)?, "acme")
}
