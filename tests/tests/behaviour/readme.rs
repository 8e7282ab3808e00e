//! The code in the README's table "I want to …".

use std::{future::ready, time::Duration};

use tasklock::{FencingToken, LockError, Locker, blocking, locks::Once, synchronized};
use tokio::time::timeout;

type Outcome<T = ()> = Result<T, LockError>;

#[synchronized("team", wait = duration)]
async fn limited(team: &str, duration: Duration) {}

#[synchronized("team", skip_if_locked)]
async fn skipped(team: &str, runs: &mut u32) -> Outcome {
    *runs += 1;
    Ok(())
}

#[synchronized("team", try_only)]
async fn tried(team: &str) {}

#[synchronized(all("account:{from}", "account:{to}"))]
async fn transfer(from: u32, to: u32) {}

#[synchronized("team", shared)]
async fn read(team: &str) {}

#[synchronized("team", permits = 8)]
async fn admitted(team: &str) {}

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
    assert!(cells.len() >= 20);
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
    let guard = lock.key(key).wait(duration).acquire().await?;
    let body = ready(2);
    assert_eq!(lock.try_synchronized(key, body).await?, None);
    let earlier = guard.fencing_token();
    guard.release().await?;
    lock.all(["account:1", "account:2"]).acquire().await?.release().await?;
    lock.rw(key).read().await?.release().await?;
    lock.semaphore(key, 8).acquire().await?.release().await?;
    let token = lock.synchronized_with(key, async |lease| lease.fencing_token()).await?;
    assert!(token > earlier);
    let job = ready(Ok::<_, LockError>(3));
    assert!(matches!(lock.once(key, Duration::from_secs(86_400)).run_result(job).await?, Once::Ran(3)));
    let stop = tokio::time::sleep(duration);
    let work = |_| std::future::pending();
    #[allow(clippy::redundant_closure, reason = "the README shows that the argument is a closure")]
    lock.leader(key).until(stop).run(|term| work(term)).await
}

#[tokio::test(start_paused = true)]
async fn the_options_work() -> Outcome {
    let lock = tasklock::connect("memory:").await?;
    let other = lock.clone();
    let duration = Duration::from_secs(5);
    let test = async {
        let reader = other.rw("team=acme").read().await?;
        read("acme").await?;
        assert!(
            matches!(limited("acme", duration).await, Err(LockError::Timeout { waited, .. }) if waited == duration)
        );
        let mut runs = 0;
        skipped("acme", &mut runs).await?;
        assert_eq!(runs, 0);
        assert!(matches!(tried("acme").await, Err(LockError::Held { .. })));
        reader.release().await?;
        skipped("acme", &mut runs).await?;
        assert_eq!(runs, 1);

        for key in ["account:1", "account:2"] {
            let _guard = other.acquire(key).await?;
            assert!(timeout(duration, transfer(1, 2)).await.is_err(), "{key}");
        }
        transfer(1, 2).await?;

        let mut permits = Vec::new();
        for _ in 0..8 {
            admitted("acme").await?;
            permits.push(other.semaphore("team=acme", 8).acquire().await?);
        }
        assert!(timeout(duration, admitted("acme")).await.is_err());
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
