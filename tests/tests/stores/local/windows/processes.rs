//! Real processes that compete, and are killed.

use std::collections::HashSet;

use futures_util::future::join_all;
use tasklock_tests::{
    eventually,
    local::{files, is_free},
    processes::{Journal, Worker},
    servers::{Folder, built},
};
use tokio::process::Command;

use super::url;

async fn workers(folder: &Folder, count: usize) -> Vec<Worker> {
    join_all((0..count).map(|_| worker_in(folder))).await
}

/// The workers split their commands at spaces, which the path of a user's folder may have. So they run in that folder.
async fn worker_in(folder: &Folder) -> Worker {
    let mut command = Command::new(built("worker"));
    command.env("TASKLOCK_URL", url(folder.path())).current_dir(folder.path());
    Worker::ready(command).await
}

#[tokio::test]
async fn a_waiter_gets_the_lock_of_a_killed_holder() {
    let folder = Folder::new();
    let mut holder = worker_in(&folder).await;
    let mut waiter = worker_in(&folder).await;
    let first = holder.take("job").await;
    assert_eq!(waiter.ask("try job").await, format!("busy {}", holder.pid()));
    assert_eq!(waiter.ask("inspect job").await, format!("held {}", holder.pid()));
    waiter.order("take job").await;
    holder.kill().await;
    assert!(waiter.taken().await > first);
    waiter.finish().await;
    assert!(is_free(folder.path()));
}

#[tokio::test]
async fn processes_take_turns_while_others_are_killed() {
    let folder = Folder::new();
    let journal = Journal::at(folder.file("journal"));
    let mut survivors = workers(&folder, 3).await;
    for survivor in &mut survivors {
        survivor.order("work job journal 100").await;
    }
    let mut killed = HashSet::new();
    for _ in 0..10 {
        let mut victim = worker_in(&folder).await;
        victim.order("work job journal 1000000").await;
        let pid = victim.pid();
        eventually("the victim has had the lock", async || journal.has_entered(pid)).await;
        killed.insert(pid);
        victim.kill().await;
    }
    for mut survivor in survivors {
        assert_eq!(survivor.answer().await, "worked");
        survivor.finish().await;
    }
    assert!(journal.check(&killed) >= 310);
    drop(files(folder.path()));
    assert!(is_free(folder.path()));
}

#[tokio::test]
async fn processes_lose_no_change_of_a_value() {
    let folder = Folder::new();
    let mut workers = workers(&folder, 8).await;
    for worker in &mut workers {
        worker.order("count total 100").await;
    }
    for worker in &mut workers {
        assert_eq!(worker.answer().await, "counted");
    }
    let lock = tasklock::connect(url(folder.path())).await.unwrap();
    assert_eq!(lock.value("total").get().await.unwrap().as_deref(), Some("800"));
}

#[tokio::test]
async fn each_tick_is_done_once_although_its_first_process_is_killed() {
    let folder = Folder::new();
    let journal = Journal::at(folder.file("journal"));
    let mut victim = worker_in(&folder).await;
    victim.order("once report journal hang 1").await;
    eventually("the job runs", async || journal.inside().is_some()).await;
    victim.kill().await;
    let mut workers = workers(&folder, 2).await;
    for tick in 1..=3 {
        for worker in &mut workers {
            worker.order(&format!("once report journal finish {tick}")).await;
        }
        for worker in &mut workers {
            assert_eq!(worker.answer().await, "done");
        }
    }
    assert_eq!(Vec::from_iter(journal.ticks()), [(1, (2, 1)), (2, (1, 1)), (3, (1, 1))]);
}
