//! Programs that the tests start, and where they come from.

#[path = "../../tests/src/servers/search.rs"]
mod search;

use std::{
    env,
    ffi::OsString,
    fs,
    path::Path,
    process::{Command, Stdio},
};

use self::{
    Source::{CondaForge, Debian, DebianUnpacked},
    search::{CONDA_FOLDER, DEBIAN_FOLDER, GALERA},
};
use crate::{Failure, cargo, target};

const NEEDED: &[Program] = &[
    Program::new("curl", Debian, "curl"),
    Program::new("etcd", DebianUnpacked, "etcd-server"),
    Program::new("etcdctl", DebianUnpacked, "etcd-client"),
    Program::new("kube-apiserver", CondaForge, "kubernetes-server"),
    Program::new("kube-scheduler", CondaForge, "kubernetes-server"),
    Program::new("luacheck", Debian, "lua-check"),
    Program::new("mariadb", Debian, "mariadb-client-core"),
    Program::new("mariadbd", Debian, "mariadb-server-core"),
    Program::new("minio", CondaForge, "minio-server"),
    Program::new("openssl", Debian, "openssl"),
    Program::new("pgbouncer", Debian, "pgbouncer"),
    Program::new("postgres", Debian, "postgresql"),
    Program::new("prometheus", DebianUnpacked, "prometheus"),
    Program::new("promtool", DebianUnpacked, "prometheus"),
    Program::new("rabbitmq-server", Debian, "rabbitmq-server"),
    Program::new("redis-server", Debian, "redis-server"),
    Program::new("systemd-analyze", Debian, "systemd"),
];

/// What only `cargo xtask stress partitions` needs.
const FOR_PARTITIONS: &[Program] = &[
    Program::new("ip", Debian, "iproute2"),
    Program::new(GALERA, Debian, "galera-4"),
    Program::new("nft", Debian, "nftables"),
    Program::new("rsync", Debian, "rsync"),
    Program::new("wsrep_sst_rsync", DebianUnpacked, "mariadb-server"),
];

const APT: &str = "/usr/bin/apt-get";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Source {
    /// Installed for the whole machine, if root runs xtask.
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

    fn missing(self) -> String {
        let Self { name, source, package } = self;
        let repair = match source {
            Debian | DebianUnpacked => format!("install the package {package}"),
            CondaForge => format!("install micromamba, which gets {package} from conda-forge, or put {name} into PATH"),
        };
        format!("{name} is missing: {repair}")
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

/// The programs that are missing, and that only the missing `micromamba` could install.
pub(crate) fn out_of_reach() -> Vec<&'static str> {
    let is_out_of_reach = |program: &&Program| program.source == CondaForge && !is_there(program.name);
    NEEDED.iter().filter(is_out_of_reach).filter(|_| !is_there("micromamba")).map(|program| program.name).collect()
}

/// Installs those of these programs that are missing. Fails if one is still missing after that.
pub(crate) fn ensure(names: &[&str]) -> Result<(), Failure> {
    let known = || NEEDED.iter().chain(FOR_PARTITIONS);
    let missing = || known().filter(|program| names.contains(&program.name) && !is_there(program.name));
    let [installed, unpacked, from_conda] = [Debian, DebianUnpacked, CondaForge].map(|source| {
        missing().filter(|program| program.source == source).map(|program| program.package).collect::<Vec<_>>()
    });
    if Path::new(APT).is_file() && !(installed.is_empty() && unpacked.is_empty()) {
        if is_root() {
            cargo::run(apt().arg("update"))?;
            install(&installed)?;
        }
        unpack(&unpacked)?;
    }
    if !from_conda.is_empty() && is_there("micromamba") {
        install_from_conda(&target()?.join(CONDA_FOLDER), &from_conda)?;
    }
    let still: Vec<String> = missing().map(|program| program.missing()).collect();
    if still.is_empty() { Ok(()) } else { Err(still.join("\n").into()) }
}

fn is_there(name: &str) -> bool {
    search::find(name).is_some()
}

pub(crate) fn is_root() -> bool {
    Command::new("id").arg("-u").output().is_ok_and(|id| id.stdout.trim_ascii() == b"0")
}

fn apt() -> Command {
    let mut apt = Command::new(APT);
    apt.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).arg("--quiet");
    apt
}

fn install(packages: &[&str]) -> Result<(), Failure> {
    if packages.is_empty() {
        return Ok(());
    }
    // Without this file, the package `postgresql` also creates and starts a server for the whole machine.
    let folder = Path::new("/etc/postgresql-common/createcluster.d");
    let file = folder.join("tasklock.conf");
    fs::create_dir_all(folder)?;
    fs::write(&file, "create_main_cluster = false\n")?;
    let installed = cargo::run(apt().args(["install", "--yes", "--no-install-recommends"]).args(packages));
    fs::remove_file(file)?;
    installed
}

fn unpack(packages: &[&str]) -> Result<(), Failure> {
    let folder = target()?.join(DEBIAN_FOLDER);
    for package in packages {
        fs::create_dir_all(&folder)?;
        cargo::run(apt().args(["download", package]).current_dir(&folder))
            .map_err(|error| format!("{error}\nRun `apt-get update` as root, or install the package {package}."))?;
        for file in fs::read_dir(&folder)? {
            let file = file?.path();
            if file.extension().is_some_and(|extension| extension == "deb") {
                cargo::run(Command::new("dpkg-deb").arg("--extract").arg(&file).arg(&folder))?;
                fs::remove_file(file)?;
            }
        }
    }
    Ok(())
}

pub(crate) fn install_from_conda(prefix: &Path, packages: &[&str]) -> Result<(), Failure> {
    let mut install = Command::new("micromamba");
    install.arg(if prefix.join("conda-meta").is_dir() { "install" } else { "create" });
    install.args(["--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"]);
    cargo::run(install.arg(prefix).args(packages))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_exists_is_there() {
        assert!(is_there("sh") && !is_there("tasklock-no-such"));
    }

    #[test]
    fn a_missing_program_names_its_package() {
        assert_eq!(Program::new("a", Debian, "b").missing(), "a is missing: install the package b");
        assert!(Program::new("a", CondaForge, "b").missing().contains("install micromamba, which gets b from"));
    }
}
