//! `cargo xtask stress macros`: coverage counts the lines of each kind of body under `#[synchronized]`.
//!
//! The compiler's MIR lists the lines that have counters, so this check needs no tools of LLVM.

use std::fs;

use crate::{Failure, cargo, target, workspace};

/// The manifest of a crate outside the workspace, without its dependency on `tasklock`.
const MANIFEST: &str = r#"
[package]
name = "covered"
edition = "2024"

[workspace]

[dependencies]
async-recursion = "1"
async-trait = "0.1"
tracing = "0.1"
"#;

/// Each kind of body. Coverage must count each line that begins with `mail`.
const SOURCE: &str = r#"
use tasklock::{LockError, synchronized};

async fn pause() {}
fn mail(_: String) {}

#[synchronized("team")] pub async fn plain(team: String) {
    mail(team);
}
#[synchronized("team", detach)] pub async fn detached(team: String) {
    mail(team);
}
#[synchronized("team", blocking)] pub fn blocking(team: String) {
    mail(team);
}
#[synchronized("team")] #[tracing::instrument] pub async fn traced(team: String) {
    mail(team);
}
#[synchronized("team", on_error = drop)] pub fn forwarding(team: String) -> impl Future<Output = ()> {
    mail(team);
    pause()
}
#[synchronized("team", on_error = drop)] pub fn with_block(team: String) -> impl Future<Output = ()> {
    mail(team.clone());
    async move {
        mail(team);
    }
}
#[async_trait::async_trait] pub trait Api {
    #[synchronized("team", on_error = drop)] async fn method(team: String) {
        mail(team);
    }
}
#[synchronized("team")] #[async_recursion::async_recursion]
pub async fn recursive(team: String, _: Vec<u8>) -> Result<(), LockError> {
    mail(team);
    recursive(String::new(), Vec::new()).await
}
"#;

pub(super) fn run(_filters: &[String]) -> Result<(), Failure> {
    let folder = target()?.join("macros");
    fs::create_dir_all(folder.join("src"))?;
    let tasklock = format!("tasklock = {{ path = {:?} }}", workspace().join("tasklock"));
    fs::write(folder.join("Cargo.toml"), format!("{MANIFEST}{tasklock}\n"))?;
    // The libraries of tasklock keep their tested versions.
    fs::copy(workspace().join("Cargo.lock"), folder.join("Cargo.lock"))?;
    fs::write(folder.join("src/lib.rs"), SOURCE)?;

    let mut build = cargo::command("rustc");
    build.current_dir(&folder).env("CARGO_INCREMENTAL", "0").arg("--target-dir").arg(folder.join("target"));
    cargo::run(build.args(["--", "-Cinstrument-coverage", "--emit=mir=lib.mir"]))?;

    let mir = fs::read_to_string(folder.join("lib.mir"))?;
    let counted = (1..).zip(SOURCE.lines()).filter(|(_, line)| line.trim_start().starts_with("mail("));
    let has_counter = |number: &u32| mir.contains(&format!("=> src/lib.rs:{number}:"));
    let missed: Vec<_> = counted.map(|(number, _)| number).filter(|number| !has_counter(number)).collect();
    if missed.is_empty() {
        return Ok(());
    }
    Err(format!("coverage misses the lines {missed:?} of {}/src/lib.rs", folder.display()).into())
}
