//! The texts that end the help and the manual pages.
//!
//! Each paragraph is a heading with a colon, and then indented lines. It becomes a section of the manual page.

use tasklock::__private::{
    connect::{Scheme, Store},
    is_built,
};

/// Ends the long help and the manual page of each command that runs a program.
const REFERENCE: &str = "\
Environment:
  The child process finds its key in TASKLOCK_KEY,
  and its fencing token in TASKLOCK_TOKEN.

Exit status:
  That of the child process, or one of these:
   64  the arguments or settings are wrong
   69  the store failed, or did not answer
   75  the lock was held
   79  the lock was lost, and the child process was ended
  124  the child process was ended after --max-hold
  126  the program is not executable
  127  the program does not exist";

/// Ends the long help and the manual page of each command for tickets.
pub(super) const TICKETS: &str = "\
Example:
  T=$(tasklock acquire deploy --ttl 1h --name 'release 42')
  tasklock run deploy --ticket \"$T\" -- ./deploy.sh
  tasklock release deploy --ticket \"$T\"

Exit status:
    0  success
   64  the arguments or settings are wrong, or the store has no tickets
   69  the store failed, or did not answer
   75  the lock was held, or the ticket is in use
   79  the ticket has ended; `release` then gives 0";

const FIRST_STEPS: &str = "\
Examples:
  Name the store on each machine, and check it:
    sudo mkdir -p /etc/tasklock
    echo redis://host | sudo tee /etc/tasklock/url
    tasklock doctor
  Run a program under the lock `backup`:
    tasklock run backup -- /usr/local/bin/backup.sh
  Run a job on one machine, with this line in each crontab:
    @daily /usr/bin/tasklock once report --cron @daily --max-hold 1h --wait 3h -- ~/report.sh

Files:
  /etc/tasklock/url
    The address of the store.
  /usr/share/doc/tasklock/docs/SUMMARY.md
    The index of the manual. The archive installs it under /usr/local.";

/// Ends the long help and the manual page of `tasklock` itself.
pub(super) fn overview() -> String {
    format!("{}\n\n{FIRST_STEPS}\n\n{REFERENCE}", built_stores())
}

pub(super) fn with_reference(example: &str) -> String {
    format!("Example:\n  TASKLOCK_URL=redis://host tasklock {example}\n\n{REFERENCE}")
}

/// Names the first scheme of each store that this program can use.
pub(super) fn built_stores() -> String {
    let mut schemes: Vec<_> = Scheme::all().filter(|it| it.store != Store::Memory && is_built(it.store)).collect();
    schemes.dedup_by_key(|scheme| scheme.store);
    let names: Vec<_> = schemes.iter().map(|scheme| scheme.name).collect();
    format!("Stores in this build:\n  {}", names.join(", "))
}
