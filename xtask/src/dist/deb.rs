//! Makes a Debian package of the staged tree, with the tools of dpkg.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use super::VERSION;
use crate::{Failure, cargo};

/// Debian wants a mail address here, but the project has none.
const MAINTAINER: &str = "The tasklock contributors";
const DESCRIPTION: &str = "\
distributed lock around any program
 tasklock runs a program under a lock, like flock across machines, and runs a
 cron job on only one of them. The locks are in files, Redis, PostgreSQL, MySQL,
 etcd, Kubernetes, S3, DynamoDB or RabbitMQ.";
const COPYRIGHT: &str = "\
Copyright 2026 The tasklock contributors

You may use tasklock under the MIT licence, in LICENSE-MIT of this folder, or
under the Apache License 2.0, in /usr/share/common-licenses/Apache-2.0.

THIRD-PARTY-LICENSES has the licences of the libraries in the program.
";

/// Returns the path of the package.
pub(super) fn build(stage: &Path, output: &Path) -> Result<PathBuf, Failure> {
    let root = stage.with_file_name("deb");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    fs::create_dir_all(root.join("DEBIAN"))?;
    cargo::run(Command::new("cp").arg("--recursive").arg(stage).arg(root.join("usr")))?;
    follow_debian(&root.join("usr/share"))?;

    let in_root = |script: &str| cargo::output(Command::new("sh").args(["-ec", script]).current_dir(&root));
    fs::write(root.join("DEBIAN/md5sums"), in_root("find usr -type f -exec md5sum {} +")?)?;
    let architecture = in_root("dpkg --print-architecture")?;
    let architecture = architecture.trim();
    let kilobytes = in_root("du --summarize --apparent-size --block-size=1K usr | cut -f 1")?;
    let control = format!(
        "Package: tasklock\nVersion: {VERSION}-1\nArchitecture: {architecture}\nMaintainer: {MAINTAINER}\n\
         Installed-Size: {}\nDepends: {}\nRecommends: ca-certificates\nSection: utils\nPriority: optional\n\
         Description: {DESCRIPTION}\n",
        kilobytes.trim(),
        libraries(&root)?,
    );
    fs::write(root.join("DEBIAN/control"), control)?;
    // Whatever the umask of the build is.
    in_root("chmod --recursive u=rwX,go=rX .")?;

    let package = output.join(format!("tasklock_{VERSION}-1_{architecture}.deb"));
    // Older systems cannot unpack zstd, which is the default on Ubuntu.
    cargo::run(Command::new("dpkg-deb").args(["--root-owner-group", "-Zxz", "--build"]).arg(root).arg(&package))?;
    Ok(package)
}

/// Puts the files where Debian's policy wants them.
fn follow_debian(share: &Path) -> Result<(), Failure> {
    fs::rename(share.join("zsh/site-functions"), share.join("zsh/vendor-completions"))?;
    let documents = share.join("doc/tasklock");
    fs::write(documents.join("copyright"), COPYRIGHT)?;
    let date = cargo::output(Command::new("date").args(["--rfc-email", "--utc"]))?;
    let entry = format!(
        "tasklock ({VERSION}-1) unstable; urgency=medium\n\n  * See changelog.gz.\n\n -- {MAINTAINER} <>  {date}"
    );
    fs::write(documents.join("changelog.Debian"), entry)?;
    // The manual links to the original.
    fs::copy(documents.join("CHANGELOG.md"), documents.join("changelog"))?;
    cargo::run(
        Command::new("gzip").args(["--best", "--no-name", "changelog", "changelog.Debian"]).current_dir(documents),
    )
}

/// Returns the packages that the program needs, such as its version of glibc.
fn libraries(root: &Path) -> Result<String, Failure> {
    // The tool insists on the folder of a source package.
    let source = root.with_file_name("deb-source");
    fs::create_dir_all(source.join("debian"))?;
    fs::write(source.join("debian/control"), "")?;
    let mut search = Command::new("dpkg-shlibdeps");
    let found = cargo::output(search.arg("-O").arg(root.join("usr/bin/tasklock")).current_dir(source))?;
    Ok(found.trim().trim_start_matches("shlibs:Depends=").to_owned())
}
