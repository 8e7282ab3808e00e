//! The released commits in `releases.txt`, and their files in the git history.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Failure, cargo, workspace};

/// A released commit that this clone has.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) commit: String,
    /// The position in `releases.txt`, from 1.
    pub(crate) number: u32,
}

/// Returns all releases, oldest first.
pub(crate) fn all() -> Result<Vec<Release>, Failure> {
    let list = fs::read_to_string(workspace().join("releases.txt"))?;
    (1..).zip(entries(&list)).map(|(number, name)| Release::find(number, name)).collect()
}

pub(crate) fn last() -> Result<Release, Failure> {
    Ok(all()?.pop().ok_or("releases.txt names no commit")?)
}

/// The lines of a list, without comments and empty lines.
pub(crate) fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

impl Release {
    fn find(number: u32, name: &str) -> Result<Self, Failure> {
        match cargo::output(git().args(["rev-parse", "--verify", "--quiet", &format!("{name}^{{commit}}")])) {
            Ok(commit) => Ok(Release { commit: commit.trim().to_owned(), number }),
            Err(failure) => Err(format!(
                "releases.txt names the commit {name}, but git cannot find it ({failure}).\n\
                 This check needs a clone with the whole history: run `git fetch --unshallow`. \
                 In a GitHub workflow, give actions/checkout `fetch-depth: 0`."
            )
            .into()),
        }
    }

    /// The beginning of the hash, for messages and names.
    pub(crate) fn name(&self) -> &str {
        &self.commit[..7]
    }

    /// Writes all files into a folder. They get the time of the commit, so cargo does not build them again in the next run.
    pub(crate) fn unpack(&self, folder: &Path) -> Result<(), Failure> {
        fs::create_dir_all(folder)?;
        let archive = folder.with_extension("tar");
        cargo::run(git().args(["archive", &self.commit, "--output"]).arg(&archive))?;
        cargo::run(Command::new("tar").arg("-xf").arg(archive).current_dir(folder))
    }

    /// Returns the files that differ from this release, committed or not. A moved file counts under both names.
    pub(crate) fn changed_files(&self) -> Result<Vec<PathBuf>, Failure> {
        let names = cargo::output(git().args(["diff", "--name-only", "--no-renames", &self.commit, "--"]))?;
        Ok(names.lines().map(PathBuf::from).collect())
    }

    /// Returns a file of this release.
    pub(crate) fn read(&self, path: &str) -> Result<String, Failure> {
        cargo::output(git().args(["show", &format!("{}:{path}", self.commit)]))
    }
}

pub(crate) fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(workspace());
    git
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_commit_names_the_way_out() {
        let failure = Release::find(1, "0123456789012345678901234567890123456789").unwrap_err().to_string();
        assert!(failure.contains("git fetch --unshallow") && failure.contains("fetch-depth: 0"), "{failure}");
    }

    #[test]
    fn comments_are_no_entries() {
        assert_eq!(entries("# why\n\nabc\n def \n").collect::<Vec<_>>(), ["abc", "def"]);
    }
}
