//! `cargo xtask book`: builds the site from the pages of `docs/SUMMARY.md`, and checks all links.

mod pages;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use self::pages::Pages;
use crate::{Failure, cargo, target, workspace};

/// Compiling these programs takes minutes, so they come from conda-forge.
const PACKAGES: [&str; 2] = ["mdbook=0.5", "lychee"];

pub(crate) fn run() -> Result<(), Failure> {
    let (root, target) = (workspace(), target()?);
    let pages = Pages::read(&root)?;
    let (mdbook, lychee) = (program("mdbook", &target)?, program("lychee", &target)?);
    let (sources, site) = (target.join("book-sources"), target.join("book"));
    if sources.exists() {
        fs::remove_dir_all(&sources)?;
    }
    copy(&root.join("xtask/book"), &sources)?;
    copy(&root.join("docs"), &sources.join("src/docs"))?;
    pages.write(&sources.join("src"))?;
    cargo::run(Command::new(mdbook).arg("build").arg(&sources).arg("--dest-dir").arg(&site))?;

    // People read the pages in the repository, too, and mdBook has its own rules for anchors.
    // The Markdown of the macros is rustdoc, which checks its own links.
    let listed = ["ls-files", "--cached", "--others", "--exclude-standard", "*.md", ":!tasklock-macros/src"];
    let files = cargo::output(Command::new("git").args(listed).current_dir(&root))?;
    check_links(&lychee, files.lines().map(|file| root.join(file)).filter(|file| file.exists()))?;
    check_links(&lychee, pages.built().map(|page| site.join(page)))?;
    println!("the site is in {}", site.join("index.html").display());
    Ok(())
}

/// Links to other sites are left out, so that the result depends on this repository alone.
fn check_links(lychee: &Path, files: impl Iterator<Item = PathBuf>) -> Result<(), Failure> {
    let status =
        Command::new(lychee).args(["--offline", "--include-fragments", "--no-progress"]).args(files).status()?;
    if status.success() { Ok(()) } else { Err("the links above lead nowhere".into()) }
}

/// Finds a program in `PATH`, or installs it into the target folder.
fn program(name: &str, target: &Path) -> Result<PathBuf, Failure> {
    let prefix = target.join("book-programs");
    let path = env::var_os("PATH").unwrap_or_default();
    if let Some(found) = env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file()) {
        return Ok(found);
    }
    let installed = prefix.join("bin").join(name);
    if !installed.is_file() {
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"]);
        cargo::run(install.arg(prefix).args(PACKAGES)).map_err(|error| {
            format!("{name} is missing: install micromamba, or run `cargo install {name}`\n{error}")
        })?;
    }
    Ok(installed)
}

fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()))?;
        } else {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
