//! A workspace with the present code and one release.
//!
//! Cargo reuses a compiled dependency only if its features are equal, and the features depend on all members. So this
//! workspace has links to all present members, and shares their target folder and `Cargo.lock`. It adds these folders:
//!
//! | folder | content | uses the crates of |
//! |---|---|---|
//! | `release-HASH/` | all files of the release; not a member | |
//! | `peer-HASH/` | a member for the program `tests/upgrade/peer`, and for the command | the release |
//! | `examples-HASH/` | the examples of the release, as members | the present code |
//!
//! Only the last release needs the command and the examples.
//!
//! Cargo identifies a package by its name, version and path within the workspace. The crates of a release therefore get
//! a path and a version of their own.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    Failure, cargo,
    releases::{Release, git},
    target, workspace,
};

const PEER: &str = "tests/upgrade";
/// The steps of `docs/upgrading.md` that the release's examples need: a file, its text, and the replacement.
const UPGRADE_STEPS: [(&str, &str, &str); 0] = [];

#[derive(Debug)]
pub(super) struct Shadow {
    root: PathBuf,
    /// The `HASH` in the names of folders and packages.
    hash: String,
}

impl Shadow {
    pub(super) fn with_peer(release: &Release) -> Result<Self, Failure> {
        let shadow = Shadow { root: target()?.join("upgrade").join(release.name()), hash: release.name().to_owned() };
        if shadow.root.exists() {
            fs::remove_dir_all(&shadow.root)?;
        }
        fs::create_dir_all(&shadow.root)?;
        shadow.link_present()?;
        shadow.add_release(release)?;
        let excluded = format!("\nexclude = [\"{}\"]\nmembers = [", shadow.name("release"));
        edit(&shadow.root.join("Cargo.toml"), "\nmembers = [", &excluded)?;
        shadow.add_peer(release)?;
        Ok(shadow)
    }

    pub(super) fn with_all_programs(release: &Release) -> Result<Self, Failure> {
        let shadow = Self::with_peer(release)?;
        shadow.add_examples(release)?;
        shadow.add_command()?;
        Ok(shadow)
    }

    pub(super) fn check_examples(&self) -> Result<(), Failure> {
        let broken = |failure| format!("an example of the release {} no longer builds: {failure}", self.hash).into();
        let programs = ["--examples", "--exclude", &self.name("peer")];
        cargo::run(self.cargo("check")?.args(programs)).map_err(broken)
    }

    /// Builds `peer` or `command`. Returns its path; both lie in one folder.
    pub(super) fn build(&self, program: &str) -> Result<PathBuf, Failure> {
        // For an example, cargo also unites the features of dev-dependencies, as it does for the tests.
        cargo::run(self.cargo("build")?.args(["--example", program]))?;
        let built = target()?.join("debug/examples").join(program);
        check_origin(&fs::read_to_string(built.with_extension("d"))?, &self.name("release"))?;
        let kept = self.root.join(program);
        fs::copy(built, &kept)?;
        Ok(kept)
    }

    fn link_present(&self) -> Result<(), Failure> {
        let mut link = Command::new("ln");
        link.arg("-s");
        for entry in fs::read_dir(workspace())? {
            let entry = entry?;
            match entry.file_name().to_str() {
                Some("Cargo.toml" | "Cargo.lock") => _ = fs::copy(entry.path(), self.root.join(entry.file_name()))?,
                Some("target" | ".git") => {}
                _ => _ = link.arg(entry.path()),
            }
        }
        cargo::run(link.arg(&self.root))
    }

    fn add_release(&self, release: &Release) -> Result<(), Failure> {
        let folder = self.root.join(self.name("release"));
        release.unpack(&folder)?;
        let lock = self.root.join("Cargo.lock");
        fs::write(
            &lock,
            with_missing_crates(&fs::read_to_string(&lock)?, &fs::read_to_string(folder.join("Cargo.lock"))?),
        )?;
        let manifest = folder.join("Cargo.toml");
        fs::write(
            &manifest,
            with_version(&fs::read_to_string(&manifest)?, &format!("0.0.0-{}", self.name("release"))),
        )?;
        Ok(())
    }

    /// Only the upgrade steps change the sources.
    fn add_examples(&self, release: &Release) -> Result<(), Failure> {
        fs::rename(self.root.join(self.name("release")).join("examples"), self.root.join(self.name("examples")))?;
        for (file, old, new) in UPGRADE_STEPS {
            edit(&self.root.join(self.name("examples")).join(file), old, new)?;
        }
        let files = cargo::output(git().args(["ls-tree", "-r", "--name-only", &release.commit, "examples"]))?;
        for folder in files.lines().filter_map(|file| file.strip_suffix("/Cargo.toml")) {
            let member = folder.replacen("examples", &self.name("examples"), 1);
            let manifest = self.root.join(&member).join("Cargo.toml");
            // A workspace of its own cannot be a member.
            if fs::read_to_string(&manifest)?.contains("\n[workspace]") {
                continue;
            }
            let renamed = format!("\nname = \"{}-", self.name("release"));
            edit(&manifest, "\nname = \"", &renamed)?;
            // A build script copies pages of the release's manual for its tests. No example needs it.
            let script = manifest.with_file_name("build.rs");
            if script.exists() {
                fs::remove_file(script)?;
            }
            self.add_member(&member)?;
        }
        Ok(())
    }

    fn add_peer(&self, release: &Release) -> Result<(), Failure> {
        let present = fs::read_to_string(workspace().join(PEER).join("Cargo.toml"))?;
        let is_released =
            |line: &&str| (1..=release.number).any(|number| line.starts_with(&format!("release-{number} ")));
        let features: String =
            section(&present, "features").unwrap_or_default().split_inclusive('\n').filter(is_released).collect();
        let released = format!("tasklock = {{ path = \"../{}/tasklock\"", self.name("release"));
        let dependencies =
            replace(section(&present, "dependencies").unwrap_or_default(), "tasklock = { workspace = true", &released)?;
        let name = self.name("peer");
        let manifest = format!(
            "[package]\nname = \"{name}\"\nedition.workspace = true\n\n[lints.rust]\nunexpected_cfgs = \"allow\"\n\n\
             [features]\n{features}\n[dependencies]\n{dependencies}\n\
             [[example]]\nname = \"peer\"\npath = \"../{PEER}/peer/main.rs\"\n"
        );
        fs::create_dir(self.root.join(&name))?;
        fs::write(self.root.join(&name).join("Cargo.toml"), manifest)?;
        self.add_member(&name)
    }

    /// Adds the release's command to the package of the peer, with the dependencies that only the command has.
    fn add_command(&self) -> Result<(), Failure> {
        let release = self.name("release");
        let command = fs::read_to_string(self.root.join(&release).join("tasklock-cli/Cargo.toml"))?;
        let lines = section(&command, "dependencies").unwrap_or_default().split_inclusive('\n');
        let own: String = lines.filter(|line| !line.starts_with("tasklock ") && !line.starts_with("tokio ")).collect();
        let example = format!("[[example]]\nname = \"command\"\npath = \"../{release}/tasklock-cli/src/main.rs\"\n");
        let manifest = self.root.join(self.name("peer")).join("Cargo.toml");
        edit(&manifest, "\n[dependencies]\n", &format!("\n{example}\n[dependencies]\n{own}"))
    }

    fn add_member(&self, folder: &str) -> Result<(), Failure> {
        edit(&self.root.join("Cargo.toml"), "\nmembers = [", &format!("\nmembers = [\"{folder}\", "))
    }

    fn name(&self, part: &str) -> String {
        format!("{part}-{}", self.hash)
    }

    fn cargo(&self, task: &str) -> Result<Command, Failure> {
        let mut command = cargo::command(task);
        command.current_dir(&self.root).args(cargo::EVERYTHING).arg("--target-dir").arg(target()?);
        Ok(command)
    }
}

/// Makes sure that the program has the crates of the release and no others. Cargo lists its source files in `sources`.
fn check_origin(sources: &str, release: &str) -> Result<(), Failure> {
    let crates: Vec<_> = sources.split_whitespace().filter(|file| file.ends_with("/src/lib.rs")).collect();
    if !crates.is_empty() && crates.iter().all(|file| file.contains(&format!("/{release}/"))) {
        return Ok(());
    }
    Err(format!("the peer must have only the crates of {release}, but it has {crates:#?}").into())
}

/// Sets the version of the workspace, and the version that its crates require of each other.
fn with_version(manifest: &str, version: &str) -> String {
    let line = |line: &str| match line.split_once("version = \"") {
        Some((before, rest)) if before.is_empty() || before.starts_with("tasklock") => {
            format!("{before}version = \"{version}{}\n", rest.trim_start_matches(|c| c != '"'))
        }
        _ => format!("{line}\n"),
    };
    manifest.lines().map(line).collect()
}

/// Adds the crates that only the `released` lock file has. Otherwise cargo would take their newest versions, which may not build.
fn with_missing_crates(present: &str, released: &str) -> String {
    const ENTRY: &str = "\n[[package]]\n";
    let is_missing = |entry: &&str| {
        let name = entry.lines().next().unwrap_or_default();
        entry.contains("\nsource = ") && !present.contains(&format!("\n{name}\n"))
    };
    let mut entries = vec![present];
    entries.extend(released.split(ENTRY).skip(1).filter(is_missing));
    entries.join(ENTRY)
}

fn section<'a>(manifest: &'a str, name: &str) -> Option<&'a str> {
    manifest.split_once(&format!("\n[{name}]\n"))?.1.split("\n[").next()
}

fn edit(file: &Path, old: &str, new: &str) -> Result<(), Failure> {
    Ok(fs::write(file, replace(&fs::read_to_string(file)?, old, new)?)?)
}

fn replace(manifest: &str, old: &str, new: &str) -> Result<String, Failure> {
    if !manifest.contains(old) {
        return Err(format!("xtask expects {old:?} in this file:\n{manifest}").into());
    }
    Ok(manifest.replacen(old, new, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_versions_change() {
        let manifest = |ours: &str| {
            format!(
                "version = \"{ours}\"\nrust-version = \"1.85\"\ntasklock-core = {{ path = \"c\", version = \"{ours}\" }}\n\
                 tokio = {{ version = \"1.47\" }}\n"
            )
        };
        let pinned = manifest("0.1.0").replace("\"c\", version = \"", "\"c\", version = \"=");
        for released in [manifest("0.1.0"), pinned] {
            assert_eq!(with_version(&released, "0.0.0-old"), manifest("0.0.0-old"));
        }
    }

    #[test]
    fn only_crates_that_we_lack_come_from_the_lock_file_of_the_release() {
        let entry =
            |name, version| format!("\n[[package]]\nname = \"{name}\"\nversion = \"{version}\"\nsource = \"x\"\n");
        let present = entry("tokio", 2);
        let released = entry("apalis", 1) + &entry("tokio", 1) + "\n[[package]]\nname = \"ours\"\n";
        assert_eq!(with_missing_crates(&present, &released), present.clone() + &entry("apalis", 1));
    }

    #[test]
    fn a_peer_with_a_present_crate_is_refused() {
        let released = "/t/peer: /t/release-abc/tasklock/src/lib.rs /t/tests/upgrade/peer/main.rs";
        assert!(check_origin(released, "release-abc").is_ok());
        assert!(check_origin(&format!("{released} /t/tasklock-core/src/lib.rs"), "release-abc").is_err());
        assert!(check_origin("/t/peer:", "release-abc").is_err());
    }
}
