//! Permits, which are counted by their names in the directory.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::Locker;
use tasklock_tests::{
    local::{files, is_free, names_in},
    servers::Folder,
};
use tokio::{sync::Barrier, task::JoinSet};

fn process(folder: &Folder) -> Locker {
    Locker::new(files(folder.path())).unwrap()
}

/// Eight clients try at one moment, so they meet at the gate.
#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn tries_get_exactly_the_free_permits() {
    let (folder, mut tasks) = (Folder::new(), JoinSet::new());
    let shared = Arc::new((Barrier::new(8), [const { AtomicUsize::new(0) }; 60]));
    for _ in 0..8 {
        let (lock, shared) = (process(&folder), shared.clone());
        tasks.spawn(async move {
            let (barrier, granted) = &*shared;
            for (round, granted) in granted.iter().enumerate() {
                barrier.wait().await;
                let guard = lock.semaphore("jobs", [3, 8][round % 2]).acquire_if_free().await.unwrap();
                granted.fetch_add(guard.is_some().into(), SeqCst);
                barrier.wait().await;
                if let Some(guard) = guard {
                    guard.release().await.unwrap();
                }
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(shared.1.each_ref().map(|granted| granted.load(SeqCst)).to_vec(), [3, 8].repeat(30));
    assert!(is_free(folder.path()));
}

#[tokio::test]
async fn a_permit_whose_name_is_removed_is_lost() {
    let folder = Folder::new();
    let guard = process(&folder).semaphore("jobs", 2).acquire().await.unwrap();
    let name = names_in(folder.path()).into_iter().find(|name| name.starts_with("reader-")).unwrap();
    fs::remove_file(folder.file(&name)).unwrap();
    assert!(guard.extend(Duration::from_secs(30)).await.is_err() && !guard.is_held());
}

#[tokio::test]
async fn a_name_that_cannot_be_checked_refuses_the_grant() {
    let (folder, key) = (Folder::new(), "Long key. ".repeat(50));
    let _guard = process(&folder).semaphore(&key, 9).acquire().await.unwrap();
    let name = names_in(folder.path()).into_iter().find(|name| name.starts_with("reader-")).unwrap();
    let unreadable = folder.file(&format!("reader-{}-1-1-1.lease", name.split('-').nth(1).unwrap()));
    let second = process(&folder).semaphore(&key, 9);
    fs::create_dir(&unreadable).unwrap();
    assert!(second.acquire_if_free().await.is_err());
    fs::remove_dir(&unreadable).unwrap();
    assert!(second.acquire_if_free().await.unwrap().is_some());
}
