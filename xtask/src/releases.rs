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
}

/// Returns all releases, oldest first.
pub(crate) fn all() -> Result<Vec<Release>, Failure> {
    let list = fs::read_to_string(workspace().join("releases.txt"))?;
    let releases = entries(&list).map(Release::find).collect::<Result<Vec<_>, _>>()?;
    if releases.is_empty() { Err("releases.txt names no commit".into()) } else { Ok(releases) }
}

/// The lines of a list, without comments and empty lines.
pub(crate) fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

impl Release {
    fn find(name: &str) -> Result<Self, Failure> {
        match cargo::output(git().args(["rev-parse", "--verify", "--quiet", &format!("{name}^{{commit}}")])) {
            Ok(commit) => Ok(Release { commit: commit.trim().to_owned() }),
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

    /// Returns a file of this release. If the release is older than the file, returns the first version of the file.
    pub(crate) fn read_or_first(&self, path: &str) -> Result<String, Failure> {
        let show = |commit: &str| cargo::output(git().args(["show", &format!("{commit}:{path}")]));
        if !cargo::output(git().args(["ls-tree", &self.commit, "--", path]))?.is_empty() {
            return show(&self.commit);
        }
        let since = format!("{}..HEAD", self.commit);
        let added = cargo::output(git().args(["log", "--format=%H", "--diff-filter=A", &since, "--", path]))?;
        show(added.lines().last().ok_or(format!("no commit since {} has {path}", self.name()))?)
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
        let failure = Release::find("0123456789012345678901234567890123456789").unwrap_err().to_string();
        assert!(failure.contains("git fetch --unshallow") && failure.contains("fetch-depth: 0"), "{failure}");
    }

    #[test]
    fn comments_are_no_entries() {
        assert_eq!(entries("# why\n\nabc\n def \n").collect::<Vec<_>>(), ["abc", "def"]);
    }
}
