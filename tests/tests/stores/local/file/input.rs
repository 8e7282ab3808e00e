//! Unusable directories, files of other programs, damaged lock files, and unusual keys and owner names.

use std::{
    assert_matches,
    fs::{self, File},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink},
    path::Path,
    process::Command as Program,
    time::Duration,
};

use rustix::fs::{FlockOperation, flock};
use tasklock::{
    FileLock, LocalConfig, Locker, SocketLock,
    backend::{AcquireReply, AsyncLock as _, BackendError, Claim, Intent, wall_micros},
    errors::LocalError,
};
use tasklock_tests::{
    local::{files, is_free, request, with_ending},
    processes::Worker,
    servers::Folder,
};
use tokio::process::Command;

const NOBODY: u32 = 65_534;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn open(path: &Path) -> Result<FileLock, LocalError> {
    FileLock::open(&LocalConfig::new().directory(path))
}

/// Starts a worker process with these environment variables, and returns its first answer.
async fn said<'a>(variables: impl IntoIterator<Item = (&'a str, &'a Path)>) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_worker"));
    command.env_remove("TASKLOCK_URL").env_remove("XDG_RUNTIME_DIR").envs(variables);
    Worker::spawn(command).answer().await
}

/// A shell and cron have different variables, so a default directory would give one user two holders.
#[tokio::test]
async fn no_variable_chooses_a_store_or_a_directory() {
    let folder = Folder::new();
    for variable in ["XDG_RUNTIME_DIR", "TMPDIR"] {
        for (address, scheme) in [(None, "file"), (Some("file:"), "file"), (Some("socket:/?ttl=5s"), "socket")] {
            let address = address.map(|address| ("TASKLOCK_URL", Path::new(address)));
            let refused = said(address.into_iter().chain([(variable, folder.path())])).await;
            assert!(refused.starts_with("failed false"), "{refused}");
            assert!(refused.contains(&format!("`{scheme}:///var/lib/tasklock`")), "{refused}");
        }
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    assert_matches!(FileLock::open(&LocalConfig::new()), Err(LocalError::NoDirectory { .. }));
}

/// systemd-tmpfiles takes an exclusive `flock` before it cleans a directory.
#[test]
fn a_directory_in_use_is_kept_from_cleaning() {
    let folder = Folder::new();
    let clean = || Program::new("flock").arg("--nonblock").arg(folder.path()).arg("true").status().unwrap().success();
    let both = [open(folder.path()).unwrap(), open(folder.path()).unwrap()];
    assert!(!clean());
    drop(both);
}

#[test]
fn only_a_link_of_this_user_or_root_is_followed() {
    let (folder, target) = (Folder::new(), Folder::new());
    let link = folder.file("link");
    symlink(target.path(), &link).unwrap();
    open(&link).unwrap();
    // Only root can give a link away.
    if is_root() {
        std::os::unix::fs::lchown(&link, Some(NOBODY), None).unwrap();
        assert!(open(&link.join("")).unwrap_err().to_string().contains("another user's link"));
    }
}

#[test]
fn directories_that_other_users_can_write_are_refused() {
    let folder = Folder::new();
    for mode in [0o777, 0o1777, 0o770, 0o702] {
        set_mode(folder.path(), mode);
        let error = open(folder.path()).unwrap_err();
        assert_matches!(&error, LocalError::Rights { mode: found, .. } if *found == mode & 0o777);
        assert!(error.to_string().ends_with("name a subdirectory"), "{error}");
        assert_eq!(error.to_string().contains("`chmod 700`"), mode == 0o770, "{error}");
    }
    set_mode(folder.path(), 0o755);
    open(folder.path()).unwrap();

    // A directory of another user. Only root can create one, so other users test with `/usr`.
    let other = if is_root() { folder.file("other") } else { "/usr".into() };
    if is_root() {
        fs::create_dir(&other).unwrap();
        chown(&other, Some(NOBODY), None).unwrap();
    }
    let error = open(&other).unwrap_err();
    assert_matches!(&error, LocalError::Owner { .. });
    assert!(error.to_string().contains(": to share its locks, run as that user"), "{error}");
    assert!(!error.is_retryable() && error.to_string().contains(&other.display().to_string()));
}

#[tokio::test]
async fn paths_that_are_no_directories_are_refused() {
    let folder = Folder::new();
    let file = folder.file("file");
    fs::write(&file, "a file").unwrap();
    for path in [file.clone(), file.join("below")] {
        let error = open(&path).unwrap_err();
        assert!(!error.is_retryable(), "{error}");
        assert_matches!(error, LocalError::NotADirectory { .. } | LocalError::Io { .. });
    }
    open(&folder.file("made/with/parents")).unwrap();
    assert_eq!(fs::metadata(folder.file("made/with")).unwrap().mode() & 0o777, 0o700);

    let long = folder.file(&"x".repeat(100));
    open(&long).unwrap();
    let error = SocketLock::open(&LocalConfig::new().directory(&long)).await.unwrap_err();
    let LocalError::TooLong { len, max, .. } = error else { panic!("{error}") };
    assert!(len > 100 && max < 75, "{len} {max}");
    // The longest path that is allowed.
    let fits = folder.file(&"x".repeat(max - folder.path().as_os_str().len() - 1));
    SocketLock::open(&LocalConfig::new().directory(&fits)).await.unwrap();
}

#[test]
fn sockets_need_a_runtime() {
    let folder = Folder::new();
    let config = LocalConfig::new().directory(folder.path());
    let error = futures_executor::block_on(SocketLock::open(&config)).unwrap_err();
    assert_matches!(error, LocalError::NoRuntime);
}

/// Root may write everywhere, so root runs the worker as another user.
#[tokio::test]
async fn directories_that_cannot_be_written_are_refused() {
    let folder = Folder::new();
    set_mode(folder.path(), 0o755);
    let (locks, program) = (folder.file("locks"), folder.file("worker"));
    // A file that this process has open for writing is busy in each child that another test starts meanwhile.
    assert!(Command::new("cp").arg(env!("CARGO_BIN_EXE_worker")).arg(&program).status().await.unwrap().success());
    fs::create_dir(&locks).unwrap();
    let command = || {
        let mut command = Command::new(&program);
        command.env("TASKLOCK_URL", format!("file://{}", locks.display()));
        if is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    };
    if is_root() {
        chown(&locks, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    set_mode(&locks, 0o500);
    let refused = Worker::spawn(command()).answer().await;
    assert!(refused.starts_with("failed false") && refused.contains("cannot be written"), "{refused}");

    // The directory becomes read-only while the worker runs.
    set_mode(&locks, 0o700);
    let mut worker = Worker::spawn(command());
    assert_eq!(worker.answer().await, "ready");
    worker.number("try first", "taken").await;
    set_mode(&locks, 0o500);
    let refused = worker.ask("try second").await;
    assert!(refused.starts_with("failed false cannot open"), "{refused}");
    assert_eq!(worker.ask("drop first").await, "Released");
    set_mode(&locks, 0o700);
    worker.number("try second", "taken").await;
}

/// The backend grants no lock that it cannot record. It grants the lock once it can record it.
#[tokio::test]
async fn a_full_disk_and_no_descriptors_grant_nothing() {
    let folder = Folder::new();
    let limited = |limit: &str| {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("{limit}; exec \"$0\"")).arg(env!("CARGO_BIN_EXE_worker"));
        command.env("TASKLOCK_URL", format!("file://{}", folder.path().display()));
        Worker::spawn(command)
    };
    let _before = files(folder.path()); // creates the file `tokens`
    let mut full = limited("trap '' XFSZ; ulimit -f 0");
    assert_eq!(full.answer().await, "ready");
    let refused = full.ask("try job").await;
    assert!(refused.starts_with("failed true cannot write"), "{refused}");
    assert!(is_free(folder.path()), "a lock that could not be recorded is held");

    // 256 descriptors are enough for the backend to keep released files open for reuse.
    let mut poor = limited("ulimit -n 256");
    assert_eq!(poor.answer().await, "ready");
    let (mut taken, mut refused) = (0, String::new());
    while refused.is_empty() {
        let answer = poor.ask(&format!("try job:{taken}")).await;
        if answer.starts_with("taken") {
            taken += 1;
        } else {
            refused = answer;
        }
    }
    assert!(refused.starts_with("failed true cannot open"), "{refused}");
    assert!(taken > 4, "{taken}");
    assert_eq!(poor.ask("drop job:0").await, "Released");
    // `inspect` needs a free descriptor, and breaking a lock needs three. The backend closes unused files to get them.
    assert_eq!(poor.ask("inspect job:1").await, format!("held {}", poor.pid()));
    assert_eq!(poor.ask("drop job:1").await, "Released");
    assert_eq!(poor.ask("drop job:2").await, "Released");
    assert_eq!(poor.ask("drop job:3").await, "Released");
    assert_eq!(poor.ask("break job:4").await, "broken");
    poor.number(&format!("try job:{taken}"), "taken").await;
}

/// The backend keeps released files open for reuse only if the process may open many files.
#[tokio::test]
async fn files_are_not_kept_open_if_descriptors_are_few() {
    let folder = Folder::new();
    for (limit, kept) in [(128, 0), (1024, 1)] {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("ulimit -n {limit}; exec \"$0\"")).arg(env!("CARGO_BIN_EXE_worker"));
        command.env("TASKLOCK_URL", format!("file://{}", folder.path().display()));
        let mut worker = Worker::spawn(command);
        assert_eq!(worker.answer().await, "ready");
        let before = worker.number("descriptors", "").await;
        worker.number("try job", "taken").await;
        assert_eq!(worker.ask("drop job").await, "Released");
        assert_eq!(worker.number("descriptors", "").await, before + kept, "of {limit}");
    }
}

/// The backend does not follow, open or overwrite a link, directory, pipe or socket at the path of a lock file.
#[tokio::test]
async fn links_and_sockets_at_the_path_of_a_lock_are_not_used() {
    let folder = Folder::new();
    let locks = folder.file("locks");
    let store = open(&locks).unwrap();
    let (victim, empty) = (folder.file("victim"), folder.file("empty"));
    fs::write(&victim, "precious").unwrap();
    fs::write(&empty, "").unwrap();
    symlink(&victim, locks.join("link.lock")).unwrap();
    symlink(&empty, locks.join("link-to-empty.lock")).unwrap();
    symlink(folder.file("nothing"), locks.join("dangling.lock")).unwrap();
    fs::create_dir(locks.join("directory.lock")).unwrap();
    assert!(Program::new("mkfifo").arg(locks.join("pipe.lock")).status().unwrap().success());
    let _socket = std::os::unix::net::UnixListener::bind(locks.join("socket.lock")).unwrap();
    for (key, kind) in [
        ("link", "a link"),
        ("link-to-empty", "a link"),
        ("dangling", "a link"),
        ("directory", "a directory"),
        ("pipe", "a pipe"),
        ("socket", "a socket"),
    ] {
        let outcome = store.try_acquire(&request(key, Intent::Try)).await;
        let error = outcome.expect_err(key);
        let NotAFile(found) = not_a_file(&error);
        assert_eq!(found, kind, "{key}");
        assert!(!error.is_retryable());
        store.inspect(&request(key, Intent::Try).key).await.expect_err(key);
    }
    assert_eq!(fs::read_to_string(&victim).unwrap(), "precious");
    assert_eq!(fs::read_to_string(&empty).unwrap(), "");
    assert!(!folder.file("nothing").exists());
}

struct NotAFile(&'static str);

fn not_a_file(error: &BackendError) -> NotAFile {
    match typed(error) {
        LocalError::NotAFile { kind, .. } => NotAFile(kind),
        other => panic!("{other}"),
    }
}

fn typed(error: &BackendError) -> &LocalError {
    std::error::Error::source(error).and_then(|source| source.downcast_ref()).expect("a typed error as the source")
}

#[tokio::test]
async fn files_of_other_programs_are_not_changed() {
    let folder = Folder::new();
    let store = files(folder.path());
    for (content, says) in [
        ("#!/bin/sh\nrm -rf /\n", "is not a lock file"),
        ("tasklock 2\nwho knows\n", "has format 2"),
        ("\0\u{1}\0\0an image", "is not a lock file"),
        (&"\0".repeat(1 << 20), "is not a lock file"),
    ] {
        fs::write(folder.file("job.lock"), content).unwrap();
        let error = store.try_acquire(&request("job", Intent::Try)).await.unwrap_err();
        assert!(error.to_string().contains(says) && !error.is_retryable(), "{error}");
        assert_eq!(fs::read_to_string(folder.file("job.lock")).unwrap(), content);
        assert!(!is_locked(&folder.file("job.lock")), "the backend kept a lock that it did not grant");
    }
}

async fn token(store: &FileLock) -> u64 {
    let request = request("job", Intent::Try);
    let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&request).await else { panic!("a free key") };
    store.release(&Claim::of(&request)).await.unwrap();
    grant.token.unwrap().get()
}

/// An empty, damaged or outdated lock file is replaced, and fencing tokens still rise.
#[tokio::test]
async fn tokens_rise_whatever_is_in_the_file() {
    let folder = Folder::new();
    let (store, file) = (files(folder.path()), folder.file("job.lock"));
    let slack = 60_000_000;
    let mut last = token(&store).await;
    assert!(last.abs_diff(wall_micros()) < slack, "{last} is not the time");
    for lost in
        [&b""[..], b"tas", &[0; 300], b"tasklock 1\ntoken 77\n", b"tasklock 1\ntoken 7\ncheck 0828fa14841b7ff1\n"]
    {
        fs::write(&file, lost).unwrap();
        let next = token(&store).await;
        assert!(next > last, "{next} after {last}, with {lost:?}");
        last = next;
    }
}

/// The clock may be set back between two processes, or while a process runs.
#[tokio::test]
async fn a_clock_that_was_set_back_lowers_no_token() {
    let folder = Folder::new();
    let ahead = 1 << 62;
    fs::write(folder.file("tokens"), format!("tasklock 1\ntoken {ahead}\ncheck c19f479d60722457\n")).unwrap();
    let first = files(folder.path());
    let tokens = [token(&first).await, token(&files(folder.path())).await, token(&first).await];
    assert!(ahead < tokens[0] && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    drop(first);
    assert!(token(&files(folder.path())).await > tokens[2], "the next process did not continue the tokens");
}

#[tokio::test]
async fn tokens_end_with_an_error() {
    let folder = Folder::new();
    fs::write(folder.file("tokens"), "tasklock 1\ntoken 18446744073709551615\ncheck 1fcac0240237cd5d\n").unwrap();
    let error = files(folder.path()).try_acquire(&request("job", Intent::Try)).await.unwrap_err();
    assert!(error.to_string().contains("used up its fencing tokens") && !error.is_retryable(), "{error}");
    assert!(is_free(folder.path()));
}

#[tokio::test]
async fn lock_files_stay_in_the_directory() {
    let folder = Folder::new();
    let locks = folder.file("locks");
    let lock = Locker::builder(open(&locks).unwrap()).prefix("").build().unwrap();
    let long = "Ж".repeat(256);
    let names =
        ["../escape", "/etc/passwd", ".", "..", "...", "a/../b", "~", "CON", "nul.lock", "-rf", &long, " ", "%2e"];
    let mut guards = Vec::new();
    for name in names {
        guards.push(
            lock.acquire_if_free(name).await.unwrap().unwrap_or_else(|| panic!("{name:?} must be a different lock")),
        );
    }
    let found = with_ending(&locks, "lock");
    assert_eq!(found.len(), names.len(), "each lock must have its own file in the directory");
    assert!(found.iter().all(|path| path.file_name().unwrap().len() <= 143), "{found:?}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "no lock may have a file outside of the directory");
}

/// The lock file contains the owner's name escaped and shortened. A line break in a name cannot add another field.
#[tokio::test]
async fn owner_names_are_escaped_and_shortened() {
    let folder = Folder::new();
    for name in ["plain", "two\nlines\ntoken 1", "50 % off \u{85}", &"ж".repeat(5000), ""] {
        let lock = Locker::builder(files(folder.path())).owner_name(name).build().unwrap();
        let guard = lock.acquire("job").await.unwrap();
        let seen = lock.inspect("job").await.unwrap().holder.unwrap();
        let (seen, token) = (seen.owner.name().to_owned(), seen.token);
        assert!(name.starts_with(&seen) && (seen == name || seen.len() > 300), "{seen:?}");
        assert_eq!(token, Some(guard.fencing_token()));
        guard.release().await.unwrap();
    }
}

/// Another program holds a lock on the file, so the backend reports an unknown holder.
#[tokio::test]
async fn a_lock_of_another_program_has_an_unknown_holder() {
    let folder = Folder::new();
    let lock = Locker::builder(files(folder.path())).prefix("").build().unwrap();
    let other_program = fs::File::create(folder.file("job.lock")).unwrap();
    rustix::fs::flock(&other_program, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let error = lock.key("job").wait(Duration::from_millis(20)).acquire().await.unwrap_err();
    assert!(error.is_contended() && error.to_string().contains("unknown"), "{error}");
    assert!(!lock.inspect("job").await.unwrap().is_free());
    drop(other_program);
    lock.acquire("job").await.unwrap().release().await.unwrap();
}

/// Whether this file is locked through another open file.
fn is_locked(path: &Path) -> bool {
    flock(File::open(path).expect("a file"), FlockOperation::NonBlockingLockExclusive).is_err()
}
