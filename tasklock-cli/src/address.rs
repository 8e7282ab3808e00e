//! Finds the address of the store: in `--url`, in a variable, or in the machine's file.
//!
//! sudo and cron remove variables. The file gives them the same store as a shell, so a fault in it must never select
//! another store.

use std::{env, fmt, fs, io::ErrorKind, os::unix::fs::MetadataExt as _, path::Path, sync::LazyLock};

use tasklock::{
    __private::{
        MACHINE_FILE, Origin, address_in_environment,
        connect::{Address, PASSWORD_LIMIT, as_text, read_file, warn},
        has_only_service_link, warning_of_directory,
    },
    LockError,
};

use crate::{
    args::{Cli, Task},
    exit::{Failure, USAGE},
};

/// Variables that sudo, doas and pkexec set when they remove those of the user.
const SUDO_VARIABLES: [&str; 4] = ["SUDO_USER", "SUDO_UID", "DOAS_USER", "PKEXEC_UID"];
/// The bit of a file's mode that lets every user read it.
const READABLE_BY_ALL: u32 = 0o004;

/// The address in the machine's file. It is read once, so that all connections of this process reach the same store.
static MACHINE_FILE_ADDRESS: LazyLock<Result<Option<String>, String>> = LazyLock::new(read_machine_file);

/// Where an address comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    Flag,
    Environment(Origin),
    File,
}

/// An address. It has no `Debug`, because its text may contain a password.
pub(crate) struct Found {
    pub(crate) text: String,
    pub(crate) address: Address,
    pub(crate) source: Source,
}

pub(crate) fn find(cli: &Cli) -> Result<Found, Failure> {
    let (text, source) = match &cli.url {
        Some(url) => (url.clone(), Source::Flag),
        None => without_flag()?,
    };
    let parsed = Address::parse(&text).map_err(|error| source.annotate_if_file(LockError::from(error).into()));
    Ok(Found { address: parsed?, text, source })
}

fn without_flag() -> Result<(String, Source), Failure> {
    let in_environment = address_in_environment();
    // The file also overrides a service link: the `REDIS_PORT` that Kubernetes sets for a Service called `redis`.
    // Without the file, a service link stays an error, because local lock files would not exclude other pods.
    let names_no_store = matches!(in_environment, Ok((_, Origin::Default))) || has_only_service_link();
    if names_no_store
        && let Some(text) = MACHINE_FILE_ADDRESS.clone().map_err(|problem| Failure::new(USAGE, problem))?
    {
        return Ok((text, Source::File));
    }
    let (text, origin) = in_environment?;
    Ok((text, Source::Environment(origin)))
}

/// Returns `None` if the machine has no such file.
fn read_machine_file() -> Result<Option<String>, String> {
    let path = Path::new(MACHINE_FILE);
    let metadata = fs::metadata(path);
    // The target of a link may be on a file system that is not mounted yet.
    let is_broken_link = path.ancestors().any(|path| path.is_symlink() && !path.exists());
    if metadata.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) && !is_broken_link {
        return Ok(None);
    }
    let content = read_file(path, PASSWORD_LIMIT).map_err(|problem| {
        format!("{problem}; it must be a file that every user can read, in a directory with the mode 755")
    })?;
    let address = address_in(&as_text(&content))?;
    if has_password(&address) && metadata.is_ok_and(|metadata| metadata.mode() & READABLE_BY_ALL != 0) {
        say!(
            "warning: every user can read the password in {MACHINE_FILE}: move it to a file, and add `?password_file=/PATH`"
        );
    }
    Ok(Some(address))
}

fn address_in(text: &str) -> Result<String, String> {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let problem = match lines[..] {
        [] => "has no address",
        [line] if line.contains(char::REPLACEMENT_CHARACTER) => "is not in UTF-8",
        [line] if line.contains("TASKLOCK_URL=") => "sets a variable",
        [line] => return Ok(line.to_owned()),
        _ => "has several lines",
    };
    Err(format!("{MACHINE_FILE} {problem}: write only the address of the store into it, such as redis://host"))
}

fn has_password(text: &str) -> bool {
    Address::parse(text).is_ok_and(|address| address.password().is_some() || address.peek("password").is_some())
}

/// Returns the warning to print if no store is configured, or `None` if local lock files probably suit this call.
pub(crate) fn file_store_warning(task: &Task) -> Option<String> {
    if SUDO_VARIABLES.iter().any(|name| env::var_os(name).is_some()) {
        return Some(format!(
            "no store is configured, and sudo removes TASKLOCK_URL, so the locks are files that other users and machines do not see: \
             write the address of a server, such as redis://host, into {MACHINE_FILE}"
        ));
    }
    let is_for_several_machines = matches!(task, Task::Once(_) | Task::Schedule(_) | Task::Leader(_) | Task::Shards(_));
    is_for_several_machines.then(|| {
        format!(
            "no store is configured, so the locks are files that other machines do not see, and each machine runs the command: write \
             the address of a server, such as redis://host, into {MACHINE_FILE}, or set TASKLOCK_URL=file:///directory to keep files"
        )
    })
}

/// Warns if `REDIS_HOST` or a similar variable overrides the machine's file. Other programs use these variables, too,
/// so the operator may not have meant that server for the locks.
pub(crate) fn warn_of_unused_file(source: Source) {
    if source == Source::Environment(Origin::Redis) && Path::new(MACHINE_FILE).exists() {
        warn(format_args!(
            "{source} override {MACHINE_FILE}, so this call may not exclude calls from cron or sudo: unset them, or set TASKLOCK_URL"
        ));
    }
}

/// Warns if the machine's file selects local locks without a directory. The file should give a shell and cron the same
/// store, but their default directories can differ.
pub(crate) fn warn_of_default_directory(address: &Address, source: Source) {
    let Some(scheme) = address.scheme().filter(|scheme| matches!(scheme.name, "file" | "socket")) else { return };
    if source == Source::File && matches!(address.url().path(), "" | "/") {
        let advice = format!("write {}:///directory into {MACHINE_FILE}", scheme.name);
        warning_of_directory(&advice).into_iter().for_each(warn);
    }
}

impl Source {
    /// Adds this source to the message.
    pub(crate) fn annotate(self, failure: Failure) -> Failure {
        failure.followed_by(format_args!("the address is from {self}"))
    }

    /// Adds this source to the message only if it is the file. Users see a flag or a variable, but may not know that
    /// the file exists.
    pub(crate) fn annotate_if_file(self, failure: Failure) -> Failure {
        if self == Source::File { self.annotate(failure) } else { failure }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::Flag => "--url",
            Source::Environment(Origin::Url) => "TASKLOCK_URL",
            Source::Environment(Origin::Redis) => "REDIS_HOST and similar variables",
            Source::Environment(Origin::Default) => "the default",
            Source::File => MACHINE_FILE,
        })
    }
}
