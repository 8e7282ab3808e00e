//! Programs that the tests start, and where they come from.

mod debian;
#[path = "../../tests/src/servers/search.rs"]
mod search;

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::Command,
};

use self::{
    Source::{CondaForge, Debian, DebianUnpacked},
    debian::Downloader,
    search::{CONDA_FOLDER, GALERA},
};
use crate::{Failure, cargo, target};

const NEEDED: &[Program] = &[
    Program::new("curl", Debian, "curl"),
    Program::new("etcd", DebianUnpacked, "etcd-server"),
    Program::new("etcdctl", DebianUnpacked, "etcd-client"),
    Program::new("fish", CondaForge, "fish"),
    Program::new("kill", Debian, "procps"),
    Program::new("kube-apiserver", CondaForge, "kubernetes-server"),
    Program::new("kube-scheduler", CondaForge, "kubernetes-server"),
    Program::new("luacheck", Debian, "lua-check"),
    Program::new("mariadb", Debian, "mariadb-client-core"),
    Program::new("mariadbd", Debian, "mariadb-server-core"),
    Program::new("minio", CondaForge, "minio-server"),
    Program::new("openssl", Debian, "openssl"),
    Program::new("pgbouncer", Debian, "pgbouncer"),
    Program::new("pgpool", Debian, "pgpool2"),
    Program::new("postgres", Debian, "postgresql"),
    Program::new("prometheus", DebianUnpacked, "prometheus"),
    Program::new("promtool", DebianUnpacked, "prometheus"),
    Program::new("rabbitmq-server", Debian, "rabbitmq-server"),
    Program::new("redis-server", Debian, "redis-server"),
    Program::new("script", Debian, "bsdutils"),
    Program::new("shellcheck", CondaForge, "shellcheck"),
    Program::new("systemd-analyze", Debian, "systemd"),
    Program::new("zsh", CondaForge, "zsh"),
];

/// What only `cargo xtask stress partitions` needs.
const FOR_PARTITIONS: &[Program] = &[
    Program::new("ip", Debian, "iproute2"),
    Program::new(GALERA, Debian, "galera-4"),
    Program::new("nft", Debian, "nftables"),
    Program::new("rsync", Debian, "rsync"),
    Program::new("wsrep_sst_rsync", DebianUnpacked, "mariadb-server"),
];

/// What other tasks need.
const OTHERS: &[Program] = &[
    Program::new("lintian", Debian, "lintian"),
    Program::new("man", Debian, "man-db"),
    Program::new("newuidmap", Debian, "uidmap"),
    Program::new(ARM_LIBC, Debian, "libc6-dev-arm64-cross"),
    Program::new(ARM_LINKER, Debian, "gcc-aarch64-linux-gnu"),
    Program::new(QEMU, Debian, "qemu-user"),
    Program::new(MINGW, Debian, "gcc-mingw-w64-x86-64-win32"),
    Program::new(WINE, Debian, "wine64"),
];

pub(crate) const ARM_LIBC: &str = "/usr/aarch64-linux-gnu/lib/libc.so";
pub(crate) const ARM_LINKER: &str = "aarch64-linux-gnu-gcc";
pub(crate) const QEMU: &str = "qemu-aarch64";
/// The C compiler and linker for Windows.
pub(crate) const MINGW: &str = "x86_64-w64-mingw32-gcc";
pub(crate) const WINE: &str = "/usr/lib/wine/wine64";

/// The command from the manual of micromamba. It installs the program into `~/.local/bin`.
const INSTALL_MICROMAMBA: &str = r#""${SHELL}" <(curl -L https://micro.mamba.pm/install.sh)"#;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Source {
    /// Installed for the whole machine, if root runs xtask. Otherwise unpacked with its dependencies.
    Debian,
    /// Only unpacked, because an installation would start a service, now and at each boot.
    DebianUnpacked,
    CondaForge,
}

#[derive(Debug, Clone, Copy)]
struct Program {
    name: &'static str,
    source: Source,
    package: &'static str,
}

impl Program {
    const fn new(name: &'static str, source: Source, package: &'static str) -> Self {
        Program { name, source, package }
    }
}

/// The names of all programs of `cargo xtask test`.
pub(crate) fn all() -> Vec<&'static str> {
    NEEDED.iter().map(|program| program.name).collect()
}

pub(crate) fn for_partitions() -> Vec<&'static str> {
    FOR_PARTITIONS.iter().map(|program| program.name).collect()
}

/// The value of `TASKLOCK_TEST_PROGRAMS` for tests in another target folder, so that they find the programs in this one.
pub(crate) fn folders() -> Result<OsString, Failure> {
    Ok(env::join_paths(search::folders())?)
}

/// Installs those of these programs that are missing. Fails if one is still missing after that.
pub(crate) fn ensure(names: &[&str]) -> Result<(), Failure> {
    let missing = install(names);
    if missing.is_empty() {
        return Ok(());
    }
    let commands = commands_to_install(&missing).join(" && ");
    Err(format!("these programs are missing: {}. To add them, run:\n  {commands}", missing.join(", ")).into())
}

/// Installs those of these programs that are missing, as far as it can. Returns the programs that are still missing.
pub(crate) fn install(names: &[&str]) -> Vec<&'static str> {
    let missing = || known().map(|program| program.name).filter(|name| names.contains(name) && !is_there(name));
    let wanted: Vec<_> = missing().collect();
    let outcomes = [from_debian(&wanted), from_conda(&wanted)];
    for failure in outcomes.into_iter().filter_map(Result::err) {
        eprintln!("an installation has failed: {failure}");
    }
    missing().collect()
}

/// What a user must run if xtask could not install these programs.
pub(crate) fn commands_to_install(names: &[&str]) -> Vec<String> {
    let mut commands = Vec::new();
    let of_debian = [Debian, DebianUnpacked].map(|source| packages(names, source)).concat().join(" ");
    if !of_debian.is_empty() {
        let installer = if debian::has_apt() { "apt-get install" } else { "YOUR_PACKAGE_MANAGER install" };
        commands.push(format!("sudo {installer} {of_debian}"));
    }
    if !packages(names, CondaForge).is_empty() {
        // With micromamba, only the download can have failed.
        commands.push(if micromamba().is_some() { "cargo xtask servers" } else { INSTALL_MICROMAMBA }.to_owned());
    }
    commands
}

fn known() -> impl Iterator<Item = &'static Program> {
    NEEDED.iter().chain(FOR_PARTITIONS).chain(OTHERS)
}

fn packages(names: &[&str], source: Source) -> Vec<&'static str> {
    let programs = known().filter(|program| program.source == source && names.contains(&program.name));
    let mut packages: Vec<_> = programs.map(|program| program.package).collect();
    packages.dedup();
    packages
}

fn from_debian(names: &[&str]) -> Result<(), Failure> {
    if !debian::has_apt() {
        return Ok(());
    }
    let (mut with_dependencies, alone) = (packages(names, Debian), packages(names, DebianUnpacked));
    if is_root() && !with_dependencies.is_empty() {
        debian::install(&with_dependencies)?;
        with_dependencies.clear();
    }
    if with_dependencies.is_empty() && alone.is_empty() {
        return Ok(());
    }
    let downloader = Downloader::new()?;
    downloader.unpack_with_dependencies(&with_dependencies)?;
    alone.iter().try_for_each(|package| downloader.unpack_alone(package))
}

fn from_conda(names: &[&str]) -> Result<(), Failure> {
    let packages = packages(names, CondaForge);
    if packages.is_empty() || micromamba().is_none() {
        return Ok(());
    }
    install_from_conda(&target()?.join(CONDA_FOLDER), &packages)
}

pub(crate) fn install_from_conda(prefix: &Path, packages: &[&str]) -> Result<(), Failure> {
    let mut install = Command::new(micromamba().ok_or(format!("micromamba is missing: run {INSTALL_MICROMAMBA}"))?);
    install.arg(if prefix.join("conda-meta").is_dir() { "install" } else { "create" });
    install.args(["--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"]);
    cargo::run(install.arg(prefix).args(packages))
}

/// Right after its installation, micromamba is not yet in `PATH`.
fn micromamba() -> Option<PathBuf> {
    let of_user = || Some(Path::new(&env::var_os("HOME")?).join(".local/bin/micromamba"));
    search::find("micromamba").or_else(|| of_user().filter(|program| program.is_file()))
}

/// Returns a program from crates.io, which is built into the target folder at its first use.
pub(crate) fn from_crates_io(name: &str, version: &str) -> Result<PathBuf, Failure> {
    let root = target()?.join("tools");
    let mut install = cargo::command("install");
    // These programs mostly wait for cargo, so optimizing them would only take time.
    cargo::run(install.args(["--quiet", "--locked", "--debug", name, "--version", version, "--root"]).arg(&root))?;
    Ok(root.join("bin").join(name))
}

/// Returns a program that [`ensure`] has installed.
pub(crate) fn path(name: &str) -> Result<PathBuf, Failure> {
    Ok(search::find(name).ok_or(format!("{name} is missing"))?)
}

fn is_there(name: &str) -> bool {
    search::find(name).is_some()
}

pub(crate) fn is_root() -> bool {
    Command::new("id").arg("-u").output().is_ok_and(|id| id.stdout.trim_ascii() == b"0")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_a_program_that_exists_is_there() {
        assert!(is_there("sh") && !is_there("tasklock-no-such"));
    }

    #[test]
    fn one_command_names_each_missing_package_once() {
        let commands = commands_to_install(&["luacheck", "prometheus", "promtool"]);
        assert_matches!(&commands[..], [only] if only.ends_with(" install lua-check prometheus"));
    }
}
