//! The texts that end the help and the manual pages.
//!
//! Each paragraph is a heading with a colon, and then indented lines. It becomes a section of the manual page.

use tasklock::__private::{
    connect::{Scheme, Store},
    is_built,
};

const ENVIRONMENT: &str = "\
Environment:
  The child process finds its key in TASKLOCK_KEY, its fencing token
  in TASKLOCK_TOKEN, and the tick of its job in TASKLOCK_TICK.";

const STATUSES: [(u8, &str); 8] = [
    (1, "the command found nothing to show or change, or a check found a problem"),
    (64, "the arguments or settings are wrong"),
    (69, "the store failed, or did not answer"),
    (75, "the lock was held"),
    (79, "the lock was lost, and the child process was terminated"),
    (124, "the child process or its background work reached --max-hold"),
    (126, "the program is not executable"),
    (127, "the program does not exist"),
];

/// How a command ends: a sentence that introduces a list, and the statuses in that list.
#[derive(Clone, Copy)]
pub(super) struct Exits(&'static str, &'static [u8]);

impl Exits {
    const ALL: Self = Exits("0, the child's exit status, or one of these:", &[1, 64, 69, 75, 79, 124, 126, 127]);
    pub(super) const RUN: Self = Exits("The child's exit status, or one of these:", &[64, 69, 75, 79, 124, 126, 127]);
    pub(super) const LEADER: Self = Exits(
        "After a lost lock, tasklock terminates the child process and waits again.\n  Otherwise it exits with the status of the child \
         process, or one of these:",
        &[64, 69, 124, 126, 127],
    );
    pub(super) const SCHEDULE: Self = Exits(
        "tasklock survives failed jobs. It exits with 128 plus the signal number,\n  or one of these:",
        &[64, 69],
    );
    pub(super) const SHARDS: Self = Exits(
        "tasklock restarts its children. It exits with 128 plus the signal number,\n  or one of these:",
        &[64, 69, 126, 127],
    );
    pub(super) const QUERY: Self = Exits("0, or one of these:", &[1, 64, 69]);

    pub(super) fn section(self) -> String {
        let Exits(introduction, statuses) = self;
        let listed = STATUSES.iter().filter(|(status, _)| statuses.contains(status));
        let lines: Vec<_> = listed.map(|(status, meaning)| format!("{status:>5}  {meaning}")).collect();
        format!("Exit status:\n  {introduction}\n{}", lines.join("\n"))
    }
}

/// Ends the long help and the manual page of each command for tickets.
pub(super) const TICKETS: &str = "\
Example:
  set -e
  T=
  trap '[ -z \"$T\" ] || tasklock release deploy --ticket \"$T\" --wait 5min' EXIT
  trap 'exit 1' HUP INT TERM
  T=$(tasklock acquire deploy --ttl 1h --name \"release 42\" -v --wait 30min)
  tasklock run deploy --ticket \"$T\" -- ./deploy.sh

Exit status:
    0  success
   64  the arguments or settings are wrong, or the store does not support tickets
   69  the store failed, or did not answer
   75  the lock was held, or the ticket is in use
   79  the ticket has ended; `release` exits with 0 instead";

const FIRST_STEPS: &str = "\
Examples:
  Configure the store on each machine, and check it:
    echo 'redis://host' | sudo install -D -m 640 -g \"$(id -gn)\" /dev/stdin /etc/tasklock/url
    tasklock doctor
  Run a program under the lock `backup`:
    tasklock run backup -- /usr/local/bin/backup.sh
  Run a job on one machine, with this line in each crontab:
    @daily /usr/bin/tasklock once report --cron @daily --max-hold 1h -- ~/report.sh

Files:
  /etc/tasklock/url
    The address of the store.
  /usr/share/doc/tasklock/docs/SUMMARY.md
    The index of the manual. The archive installs it under /usr/local.";

/// Ends the long help and the manual page of `tasklock` itself.
pub(super) fn overview() -> String {
    format!("{}\n\n{FIRST_STEPS}\n\n{ENVIRONMENT}\n\n{}", built_stores(), Exits::ALL.section())
}

/// Ends the long help and the manual page of each command that runs a program.
pub(super) fn with_reference(example: &str, exits: Exits) -> String {
    format!("Example:\n  TASKLOCK_URL=redis://host tasklock {example}\n\n{ENVIRONMENT}\n\n{}", exits.section())
}

/// Names the first scheme of each store that this program can use.
pub(super) fn built_stores() -> String {
    let mut schemes: Vec<_> = Scheme::all().filter(|it| it.store != Store::Memory && is_built(it.store)).collect();
    schemes.dedup_by_key(|scheme| scheme.store);
    let names: Vec<_> = schemes.iter().map(|scheme| scheme.name).collect();
    format!("Stores in this build:\n  {}", names.join(", "))
}
