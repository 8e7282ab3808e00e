//! The code in the README's table "I want to …".

use std::{assert_matches, time::Duration};

use tasklock::{LockError, synchronized};
use tokio::time::timeout;

type Outcome = Result<(), LockError>;

#[synchronized("teamspace")]
async fn rebuild_index(teamspace: &str) {
    std::future::pending::<()>().await;
}

#[synchronized("teamspace", wait = Duration::from_secs(5))]
async fn limited(teamspace: &str) {}

#[synchronized("teamspace", try_only)]
async fn tried(teamspace: &str) {}

#[synchronized("teamspace", skip_if_locked)]
async fn skipped(teamspace: &str, runs: &mut u32) -> Outcome {
    *runs += 1;
    Ok(())
}

#[synchronized("teamspace", shared)]
async fn read(teamspace: &str) {}

#[synchronized(all("teamspace={from}", "teamspace={to}"))]
async fn transfer(from: &str, to: &str) {}

#[synchronized(key = "vendor", permits = 8)]
async fn admitted() {}

#[test]
fn each_cell_is_in_this_file() {
    let (readme, code) = (include_str!("../../../README.md"), include_str!("readme.rs"));
    let section = readme.split("\n## ").find(|section| section.starts_with("I want to")).unwrap();
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let cells: Vec<_> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    assert!(!cells.is_empty() && readme.contains("#[synchronized(\"teamspace\")] //"));
    for cell in cells {
        assert!(code.contains(cell), "{cell}");
    }
}

/// The README's first example holds its lock while the row for several keys wants it.
#[tokio::test(start_paused = true)]
async fn several_keys_exclude_the_first_example() -> Outcome {
    let lock = tasklock::connect("memory:").await?;
    let duration = Duration::from_secs(5);
    let callers = async {
        for (from, to) in [("acme", "other"), ("other", "acme")] {
            assert!(timeout(duration, transfer(from, to)).await.is_err());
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
    tasklock::scope(lock, test).await
}

#[tokio::test(start_paused = true)]
async fn the_options_work() -> Outcome {
    let lock = tasklock::connect("memory:").await?;
    let other = lock.clone();
    let duration = Duration::from_secs(5);
    let test = async {
        let reader = other.rw("teamspace=acme").read().await?;
        read("acme").await?;
        assert_matches!(limited("acme").await, Err(LockError::Timeout { waited, .. }) if waited == duration);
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
        Ok(())
    };
    tasklock::scope(lock, test).await
}
