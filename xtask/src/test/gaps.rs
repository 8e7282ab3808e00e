//! What this machine lacks for the tests, which tests are left out for that, and the command that adds them.

use std::{
    env, fmt,
    process::{Command, Stdio},
};

use super::parts::{PARTS, Part};
use crate::{Failure, programs};

/// The tests of the CLI with a child of another user.
const OTHER_USERS: &str = "other_users::";

#[derive(Debug, Default)]
pub(super) struct Gaps {
    programs: Vec<&'static str>,
    lacks_namespaces: bool,
    /// Only root, or a user with subordinate IDs, can start a process of another user.
    lacks_other_users: bool,
}

impl Gaps {
    /// Installs what it can, and returns what the tests of this part still lack.
    pub(super) fn after_installing(part: &Part) -> Self {
        let names = if part.is_all() { programs::all() } else { part.programs.to_vec() };
        let may_unshare = |options: &[&str]| {
            let mut unshare = Command::new("unshare");
            unshare.args(options).args(["--pid", "--fork", "--mount-proc", "true"]).stderr(Stdio::null());
            unshare.status().is_ok_and(|status| status.success())
        };
        let has_other_users = || programs::is_root() || may_unshare(&["--map-root-user", "--map-auto"]);
        Gaps {
            programs: programs::install(&names),
            lacks_namespaces: (part.is_all() || part.namespaces) && !may_unshare(&["--map-root-user"]),
            lacks_other_users: (part.is_all() || part.name == "cli") && !has_other_users(),
        }
    }

    /// Returns whether the tests of this part that start servers cannot run.
    pub(super) fn prevent(&self, part: &Part) -> bool {
        part.programs.iter().any(|name| self.programs.contains(name)) || part.namespaces && self.lacks_namespaces
    }

    /// Returns whether this test program is left out.
    pub(super) fn leave_out(&self, program: &str) -> bool {
        PARTS.iter().any(|part| part.serves(program) && self.prevent(part))
    }

    /// An argument for each test program.
    pub(super) fn skip(&self) -> Option<String> {
        self.lacks_other_users.then(|| format!("--skip={OTHER_USERS}"))
    }

    /// Prints what was left out. On a CI machine, nobody would read that, so it is a failure.
    pub(super) fn report(&self) -> Result<(), Failure> {
        self.report_if(env::var("CI").is_ok_and(|value| !matches!(value.as_str(), "" | "0" | "false")))
    }

    fn report_if(&self, is_ci: bool) -> Result<(), Failure> {
        if self.programs.is_empty() && !self.lacks_namespaces && !self.lacks_other_users {
            return Ok(());
        }
        if is_ci {
            return Err(format!("\n{self}\nThe variable CI is set, so this is a failure.").into());
        }
        eprintln!("\n{self}");
        Ok(())
    }
}

impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "NOT RUN:")?;
        for part in PARTS.iter().filter(|part| self.prevent(part)) {
            let mut lacks: Vec<_> = part.programs.iter().copied().filter(|name| self.programs.contains(name)).collect();
            lacks.extend(
                (part.namespaces && self.lacks_namespaces).then_some("the permission to create user namespaces"),
            );
            writeln!(f, "  {}: needs {}", part.name, lacks.join(", "))?;
        }
        let mut commands = programs::commands_to_install(&self.programs);
        if self.lacks_namespaces {
            // The first setting is Ubuntu's, and the second one is Debian's.
            let settings = "kernel.apparmor_restrict_unprivileged_userns=0 kernel.unprivileged_userns_clone=1";
            commands.push(format!("sudo sysctl --ignore {settings}"));
        } else if self.lacks_other_users {
            writeln!(
                f,
                "  cli (only the tests `{OTHER_USERS}`): needs newuidmap, and a line for this user in /etc/subuid"
            )?;
            commands.extend(programs::commands_to_install(&["newuidmap"]));
        }
        write!(f, "To add these tests, run:\n  {}", commands.join(" && "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacking(programs: &[&'static str]) -> Gaps {
        Gaps { programs: programs.to_vec(), ..Gaps::default() }
    }

    #[test]
    fn a_missing_server_leaves_out_all_tests_that_start_it() {
        let gaps = lacking(&["redis-server"]);
        for name in ["redis", "command", "axum"] {
            assert!(gaps.leave_out(name), "{name}");
        }
        assert!(!["postgres", "local", "behaviour"].iter().any(|name| gaps.leave_out(name)));
    }

    #[test]
    fn the_report_names_the_parts_and_one_command() {
        let report = Gaps { lacks_namespaces: true, ..lacking(&["minio"]) }.to_string();
        let lines: Vec<_> = report.lines().collect();
        assert_eq!(lines[1..3], ["  s3: needs minio", "  etcd: needs the permission to create user namespaces"]);
        assert!(lines[5].contains(" && sudo sysctl") && lines.len() == 6, "{report}");
    }

    #[test]
    fn only_on_a_ci_machine_a_gap_is_a_failure() {
        for gaps in [lacking(&["minio"]), Gaps { lacks_other_users: true, ..Gaps::default() }] {
            assert!(gaps.report_if(false).is_ok() && gaps.report_if(true).is_err(), "{gaps:?}");
        }
        assert!(Gaps::default().report_if(true).is_ok());
    }
}
