//! `cargo xtask dist`: an archive and a Debian package of the CLI, for the processor of this machine.
//!
//! Both have the files of one staged tree.

mod deb;
mod licences;
pub(crate) mod trial;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Failure, cargo, target, workspace};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The CLI with all stores.
const SELECTION: [&str; 4] = ["--locked", "--package", "tasklock-cli", "--all-features"];
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/tasklock"),
    ("fish", "share/fish/vendor_completions.d/tasklock.fish"),
    ("zsh", "share/zsh/site-functions/_tasklock"),
];

#[derive(Debug)]
pub(crate) struct Packages {
    archive: PathBuf,
    deb: PathBuf,
}

pub(crate) fn build() -> Result<Packages, Failure> {
    // Before the long build.
    cargo::output(Command::new("dpkg-shlibdeps").arg("--version"))
        .map_err(|failure| format!("{failure}\nOn Debian or Ubuntu, run: sudo apt-get install build-essential"))?;
    cargo::run(cargo::command("build").args(SELECTION).args(["--profile", "dist"]))?;
    let (program, stage) = (target()?.join("dist/tasklock"), target()?.join("dist/stage"));
    let output = target()?.join("packages");
    for folder in [&stage, &output] {
        if folder.exists() {
            fs::remove_dir_all(folder)?;
        }
        fs::create_dir_all(folder)?;
    }
    fill(&stage, &program)?;
    let packages = Packages { archive: archive(&stage, &output)?, deb: deb::build(&stage, &output)? };

    println!("\ntasklock {VERSION}: {}, needs glibc {} or later", size(&program)?, oldest_glibc(&program)?);
    for package in [&packages.archive, &packages.deb] {
        let name = package.file_name().unwrap_or_default();
        let checksum = cargo::output(Command::new("sha256sum").arg(name).current_dir(&output))?;
        fs::write(checksum_of(package), checksum)?;
        println!("{}: {}", package.display(), size(package)?);
    }
    Ok(packages)
}

/// Writes the files as they would lie in `/usr/local`.
fn fill(stage: &Path, program: &Path) -> Result<(), Failure> {
    let place = |path: &str| {
        let file = stage.join(path);
        fs::create_dir_all(file.parent().unwrap_or(stage)).map(|()| file)
    };
    fs::copy(program, place("bin/tasklock")?)?;
    let pages = stage.join("share/man/man1");
    cargo::run(Command::new(program).arg("manpages").arg(&pages))?;
    cargo::run(Command::new("gzip").args(["--best", "--no-name", "--recursive"]).arg(pages))?;
    for (shell, path) in COMPLETIONS {
        fs::write(place(path)?, cargo::output(Command::new(program).args(["completions", shell]))?)?;
    }
    let mut documents = Command::new("cp");
    documents.args([
        "--recursive",
        "README.md",
        "CHANGELOG.md",
        "SECURITY.md",
        "LICENSE-APACHE",
        "LICENSE-MIT",
        "docs",
    ]);
    cargo::run(documents.arg(place("share/doc/tasklock/docs")?.with_file_name("")).current_dir(workspace()))?;
    Ok(fs::write(place("share/doc/tasklock/THIRD-PARTY-LICENSES")?, licences::of_dependencies()?)?)
}

fn archive(stage: &Path, output: &Path) -> Result<PathBuf, Failure> {
    let name = format!("tasklock-{VERSION}-{}-{}", env::consts::ARCH, env::consts::OS);
    let file = output.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    // If root unpacks the archive, the files must not belong to the user who has built it.
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--mode=u=rwX,go=rX"]);
    tar.arg(format!("--transform=s,^,{name}/,")).arg("--file").arg(&file);
    cargo::run(tar.args(["bin", "share"]).current_dir(stage))?;
    Ok(file)
}

fn checksum_of(package: &Path) -> PathBuf {
    let mut file = package.as_os_str().to_owned();
    file.push(".sha256");
    file.into()
}

fn size(file: &Path) -> Result<String, Failure> {
    Ok(format!("{:.1} MB", fs::metadata(file)?.len() as f64 / 1e6))
}

fn oldest_glibc(program: &Path) -> Result<String, Failure> {
    let headers = cargo::output(Command::new("objdump").arg("--private-headers").arg(program))?;
    Ok(newest_glibc_in(&headers).ok_or("the program needs no glibc")?.to_owned())
}

fn newest_glibc_in(headers: &str) -> Option<&str> {
    let versions = headers.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_"));
    versions.max_by_key(|version| version.split('.').map_while(|number| number.parse().ok()).collect::<Vec<u32>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_glibc_are_compared_as_numbers() {
        assert_eq!(
            newest_glibc_in("07 GLIBC_2.9\n08 GLIBC_2.34 GCC_4.2.0 GLIBC_2.2.5 GLIBC_ABI_DT_RELR"),
            Some("2.34")
        );
    }

    #[test]
    fn the_changelog_and_the_upgrade_steps_know_this_version() {
        let read = |file| fs::read_to_string(workspace().join(file)).unwrap();
        assert!(read("CHANGELOG.md").contains(&format!("\n## {VERSION}")));
        assert!(read("docs/upgrading.md").contains(&format!("The present version is {VERSION}.")));
    }
}
