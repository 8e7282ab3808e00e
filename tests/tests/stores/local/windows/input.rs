//! Addresses, directories, keys, files of other programs, and the features that Windows lacks.

use std::{assert_matches, collections::BTreeSet, fs, path::Path, time::Duration};

use tasklock::{LocalConfig, LockError, Ttl, backend::Address, connect};
use tasklock_tests::{
    eventually,
    local::{names_in, with_ending},
    processes::Worker,
    servers::{Folder, built},
};
use tokio::process::Command;

use super::{locker, url};

/// A worker whose address names no directory.
fn default_worker(local_app_data: &Path, temporary: &str) -> Worker {
    let mut command = Command::new(built("worker"));
    command.env("TASKLOCK_URL", "file:");
    command.env("LOCALAPPDATA", local_app_data).env("TEMP", temporary).env("TMP", temporary);
    Worker::spawn(command)
}

#[tokio::test]
async fn the_default_directory_is_the_same_for_all_logins() {
    let folder = Folder::new();
    let [mut first, mut second] = [r"C:\Temp\1", r"C:\Temp\2"].map(|temp| default_worker(folder.path(), temp));
    assert_eq!([first.answer().await, second.answer().await], ["ready"; 2]);
    first.take("job").await;
    assert_eq!(second.ask("try job").await, format!("busy {}", first.pid()));
    assert!(folder.file(r"tasklock\_tasklock#job.lock").is_file());

    let refusal = default_worker(Path::new("relative"), "").answer().await;
    assert!(refusal.starts_with("failed false") && refusal.contains("LOCALAPPDATA"), "{refusal}");
}

#[tokio::test]
async fn an_address_names_a_drive() {
    let folder = Folder::new();
    let directory = folder.file("new locks");
    let lock = connect(url(&directory)).await.unwrap();
    let _guard = lock.acquire("job").await.unwrap();
    let as_displayed = connect(format!("file://{}", directory.display())).await.unwrap();
    assert!(as_displayed.acquire_if_free("job").await.unwrap().is_none());

    let error = connect("file:///locks").await.unwrap_err();
    assert!(error.to_string().contains("`file:///C:/directory`"), "{error}");
    fs::write(folder.file("file"), "").unwrap();
    let error = connect(url(&folder.file("file"))).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("is not a directory"), "{error}");
}

/// The path alone is rejected, before any access.
#[tokio::test]
async fn a_share_needs_a_parameter() {
    let share = "file://127.0.0.1/share/locks";
    let error = connect(share).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("`network=allow`"), "{error}");
    let allowed = Address::read(&format!("{share}?network=allow"), |address| Ok(LocalConfig::from_address(address)?));
    assert_eq!(allowed.unwrap(), LocalConfig::new().directory(r"\\127.0.0.1\share\locks").network(true));
}

#[tokio::test]
async fn keys_stay_text() {
    let folder = Folder::new();
    // With a long key, the path exceeds the 260 characters of older programs.
    let directory = folder.file(&"d".repeat(150));
    let [here, there] = [(); 2].map(|()| locker(&directory));
    let short = ["a", "A", "a.", "a ", "a:b", "a#b", "a::$DATA", r"a\b", r"..\a", "C:", "nul", "NUL", "con.x", "floor"];
    let long = [":".repeat(120), ":".repeat(512), "x".repeat(511), "x".repeat(512), "Ж".repeat(256)];
    let keys: BTreeSet<String> = short.map(str::to_owned).into_iter().chain(long).collect();
    let mut guards = Vec::new();
    for key in &keys {
        guards.push(here.acquire_if_free(key).await.unwrap().unwrap_or_else(|| panic!("{key} is held")));
        here.value(key).set(key, Ttl::Never).await.unwrap();
    }
    for key in &keys {
        assert!(there.acquire_if_free(key).await.unwrap().is_none(), "{key}");
        assert_eq!(there.value(key).get().await.unwrap().as_ref(), Some(key));
    }
    let page = there.list("").next().await.unwrap().unwrap();
    assert_eq!(page.iter().map(|(key, _)| key.name().to_owned()).collect::<BTreeSet<_>>(), keys);
    assert_eq!(with_ending(&directory, "lock").len(), keys.len());
    assert_eq!(names_in(folder.path()).len(), 1);
}

#[tokio::test]
async fn readers_permits_breaks_and_sockets_are_rejected() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    let errors = [
        lock.rw("job").reader().acquire().await.unwrap_err(),
        lock.semaphore("job", 2).acquire().await.unwrap_err(),
        lock.break_lock("job").await.unwrap_err(),
    ];
    for error in errors {
        assert_matches!(error, LockError::Unsupported { backend: "file", .. });
    }
    let error = connect("socket:").await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("on Windows, use `file:`"), "{error}");
}

#[tokio::test]
async fn files_of_other_programs_stay() {
    let folder = Folder::new();
    let files = ["_job.lock", "_job.value", "_job.draft", "Cargo.lock"].map(|name| folder.file(name));
    for file in &files {
        fs::write(file, "precious").unwrap();
    }
    let lock = locker(folder.path());
    for error in [lock.acquire("job").await.unwrap_err(), lock.value("job").get().await.unwrap_err()] {
        assert!(!error.is_retryable() && error.to_string().contains("is not a lock file"), "{error}");
    }
    for file in &files {
        assert_eq!(fs::read_to_string(file).unwrap(), "precious");
    }
}

#[tokio::test]
async fn a_running_process_removes_expired_values() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    lock.value("old").set("text", Duration::from_millis(50)).await.unwrap();
    eventually("the value expires", async || lock.value("old").get().await.unwrap().is_none()).await;
    fs::write(folder.file("_killed.draft"), "").unwrap();
    for _ in 0..1024 {
        lock.value("new").set("text", Ttl::Never).await.unwrap();
    }
    eventually("only the new value remains", async || names_in(folder.path()) == ["_new.value"]).await;
}
