//! `cargo xtask stress dist`: uses the packages as an operator would, outside the checkout and without cargo.

use std::{
    env, fs,
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{self, Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::{Packages, VERSION, checksum_of};
use crate::{Failure, cargo, programs, workspace};

const STORES: &str = "file, socket, redis, redis+unix, redis-sentinel, redis-cluster, redis-quorum, dynamodb, amqp, postgres, \
                      kubernetes, s3, mysql, etcd";
const INSTALLED: [&str; 8] = [
    "bin/tasklock",
    "share/bash-completion/completions/tasklock",
    "share/doc/tasklock/LICENSE-APACHE",
    "share/doc/tasklock/LICENSE-MIT",
    "share/doc/tasklock/THIRD-PARTY-LICENSES",
    "share/doc/tasklock/docs/SUMMARY.md",
    "share/fish/vendor_completions.d/tasklock.fish",
    "share/man/man1/tasklock.1.gz",
];
/// What lintian finds because the project has neither a mail address nor an entry in Debian's bug tracker.
const ACCEPTED_TAGS: [&str; 3] =
    ["bogus-mail-host-in-debian-changelog", "initial-upload-closes-no-bugs", "malformed-contact"];

pub(crate) fn run(_filters: &[String]) -> Result<(), Failure> {
    if !programs::is_root() {
        return Err("this part installs a package, so it needs root".into());
    }
    if Path::new("/usr/bin/tasklock").exists() {
        return Err("this part would replace and remove /usr/bin/tasklock: remove that package first".into());
    }
    programs::ensure(&["lintian", "man", "redis-server"])?;
    let Packages { archive, deb } = super::build()?;
    for package in [&archive, &deb] {
        let mut check = Command::new("sha256sum");
        cargo::run(check.arg("--check").arg(checksum_of(package)).current_dir(package.with_file_name("")))?;
    }
    let depends = cargo::output(Command::new("dpkg-deb").arg("--field").arg(&deb).arg("Depends"))?;
    if !depends.contains("libc6 (>= ") {
        return Err(format!("the package demands no version of glibc: {depends:?}").into());
    }
    let mut lintian = Command::new(programs::path("lintian")?);
    lintian.args(["--allow-root", "--fail-on", "error,warning", "--suppress-tags", &ACCEPTED_TAGS.join(",")]);
    cargo::run(lintian.arg(&deb))?;
    let home = Home::new()?;
    let redis = Redis::start(&home)?;

    let prefix = home.0.join("local");
    unpack(&archive, &prefix)?;
    use_installation(&prefix, &home, &redis)?;

    // Images of containers often tell dpkg to leave out manual pages and licences.
    cargo::run(Command::new("dpkg").args(["--path-include=/usr/share/*", "--install"]).arg(deb))?;
    let used = use_installation(Path::new("/usr"), &home, &redis);
    cargo::run(Command::new("dpkg").args(["--remove", "tasklock"]))?;
    used?;
    match INSTALLED.iter().map(|path| Path::new("/usr").join(path)).find(|file| file.exists()) {
        Some(file) => Err(format!("the removal has left {}", file.display()).into()),
        None => Ok(()),
    }
}

/// Unpacks the archive with the flags of the manual, into a folder whose `share/man` is a link.
fn unpack(archive: &Path, prefix: &Path) -> Result<(), Failure> {
    let page = fs::read_to_string(workspace().join("docs/reference/cli.md"))?;
    let command = page.split('`').find(|code| code.starts_with("sudo tar ")).ok_or("the manual has no `sudo tar`")?;
    let flags = command.split(' ').filter(|word| word.starts_with("--"));
    fs::create_dir_all(prefix.join("man"))?;
    fs::create_dir(prefix.join("share"))?;
    cargo::run(Command::new("ln").args(["--symbolic", "../man", "share/man"]).current_dir(prefix))?;
    cargo::run(Command::new("tar").arg("-xzf").arg(archive).args(flags).current_dir(prefix))?;
    if prefix.join("share/man").is_symlink() { Ok(()) } else { Err(format!("`{command}` replaces a link").into()) }
}

fn use_installation(prefix: &Path, home: &Home, redis: &Redis) -> Result<(), Failure> {
    if let Some(missing) = INSTALLED.iter().map(|path| prefix.join(path)).find(|file| !file.exists()) {
        return Err(format!("{} is not installed", missing.display()).into());
    }
    let prints = |url: &str, script: &str, expected: &str| {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(&home.0).env_clear().env("HOME", &home.0).env("TASKLOCK_URL", url);
        shell.env("PATH", format!("{}/bin:/usr/bin:/bin", prefix.display()));
        let output = cargo::output(&mut shell)?;
        println!("ok  {script}");
        let is_there = output.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected);
        is_there
            .then_some(())
            .ok_or_else(|| Failure::from(format!("`{script}` does not print {expected:?}:\n{output}")))
    };
    prints("", "tasklock --version", VERSION)?;
    prints("", "man tasklock-once", "--cron")?;
    prints("", "man tasklock", "/dev/stdin /etc/tasklock/url")?;
    prints("", "tasklock --help", STORES)?;

    let unique = prefix.file_name().unwrap_or_default().to_string_lossy();
    for store in [format!("file://{}/locks", home.0.display()), format!("redis://127.0.0.1:{}", redis.port)] {
        println!("{}, on {store}", prefix.display());
        let url = &format!("{store}?prefix={unique}");
        prints(url, "tasklock run backup -- printenv TASKLOCK_KEY", "backup")?;
        let other = "env -i PATH=$PATH TASKLOCK_URL=$TASKLOCK_URL tasklock run backup --try -- true";
        prints(url, &format!("tasklock run backup -- {other} || echo status $?"), "status 75")?;
        let job = "tasklock once report --cron @yearly -- echo ran";
        prints(url, &format!("echo first; {job}; echo second; {job}; echo end"), "first ran second end")?;
        prints(url, "tasklock doctor", "race")?;
    }
    let url = &format!("redis://127.0.0.1:{}?prefix={unique}", redis.port);
    let steps = "T=$(tasklock acquire deploy --ttl 1h); tasklock run deploy --try -- true || echo status $?; \
                 tasklock run deploy --ticket $T -- echo deployed; tasklock release deploy --ticket $T >&2; \
                 tasklock run deploy --try -- echo free";
    prints(url, steps, "status 75 deployed free")
}

/// A temporary folder.
struct Home(PathBuf);

impl Home {
    fn new() -> Result<Self, Failure> {
        let folder = env::temp_dir().join(format!("tasklock-dist-{}", process::id()));
        fs::create_dir(&folder)?;
        Ok(Home(folder))
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}

struct Redis {
    server: Child,
    port: u16,
}

impl Redis {
    fn start(home: &Home) -> Result<Self, Failure> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let mut server = Command::new(programs::path("redis-server")?);
        server.args(["--bind", "127.0.0.1", "--appendonly", "yes", "--port", &port.to_string()]);
        let redis = Redis { server: server.current_dir(&home.0).stdout(Stdio::null()).spawn()?, port };
        let deadline = Instant::now() + Duration::from_secs(60);
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            if Instant::now() > deadline {
                return Err("redis-server does not start".into());
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        _ = self.server.kill();
        _ = self.server.wait();
    }
}
