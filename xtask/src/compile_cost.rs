//! The benchmark `compile`: what one function with `#[synchronized]` adds to a release build, beside `#[tracing::instrument]`.
//!
//! Each subject is a program with the same small functions. All programs also use each attribute once, so that only the cost of
//! a further function differs from the program without attributes.

use std::{fs, path::Path};

use crate::{Failure, cargo, workspace};

const FUNCTIONS: usize = 100;
const ROUNDS: usize = 3;
/// Linux counts processor time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;

/// The name of a program, and the attribute of its functions. The first is the baseline.
const SUBJECTS: [(&str, &str); 4] = [
    ("plain", ""),
    ("instrument", "#[tracing::instrument]"),
    ("synchronized", r#"#[synchronized("team")]"#),
    ("detached", r#"#[synchronized("team", detach)]"#),
];

#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    bytes: f64,
}

/// Builds the programs in `folder`, and prints the table of `benches/README.md`.
pub(crate) fn measure(folder: &Path) -> Result<(), Failure> {
    write_package(folder)?;
    // Not measured: the dependencies.
    build(folder, "plain")?;
    let mut rounds: [Vec<Cost>; SUBJECTS.len()] = Default::default();
    for _ in 0..ROUNDS {
        for ((name, _), costs) in SUBJECTS.iter().zip(&mut rounds) {
            costs.push(build(folder, name)?);
        }
    }
    let [baseline, costs @ ..] = rounds.map(|mut costs| {
        costs.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        costs[ROUNDS / 2]
    });

    println!("| attribute | processor time of the build, ms | code, KiB |\n|---|--:|--:|");
    for ((_, attribute), cost) in SUBJECTS[1..].iter().zip(costs) {
        let milliseconds = (cost.seconds - baseline.seconds) * 1000.0 / FUNCTIONS as f64;
        let kib = (cost.bytes - baseline.bytes) / 1024.0 / FUNCTIONS as f64;
        println!("| `{attribute}` | {milliseconds:.0} | {kib:.1} |");
    }
    Ok(())
}

fn write_package(folder: &Path) -> Result<(), Failure> {
    let tasklock = workspace().join("tasklock");
    let manifest = format!(
        r#"[package]
name = "compile-cost"
edition = "2024"

[dependencies]
tasklock = {{ path = {tasklock:?} }}
tokio = {{ version = "1", features = ["macros", "rt"] }}
tracing = "0.1"

[profile.release]
strip = true

[workspace]
"#
    );
    fs::create_dir_all(folder.join("src/bin"))?;
    fs::write(folder.join("Cargo.toml"), manifest)?;
    fs::copy(workspace().join("Cargo.lock"), folder.join("Cargo.lock"))?;
    for (name, attribute) in SUBJECTS {
        fs::write(folder.join(format!("src/bin/{name}.rs")), program(attribute))?;
    }
    Ok(())
}

fn program(attribute: &str) -> String {
    let in_every_program = SUBJECTS.iter().map(|(_, attribute)| *attribute);
    let attributes = in_every_program.chain([attribute; FUNCTIONS]);
    let mut functions = String::new();
    let mut calls = String::new();
    for (number, attribute) in attributes.enumerate() {
        functions += &format!(
            "{attribute}
async fn function_{number}(team: u32) -> Result<u32, LockError> {{
    tokio::task::yield_now().await;
    Ok(black_box(team) + {number})
}}
"
        );
        // Each in a box, as the handlers of a router are. Otherwise `main` would be one huge function.
        calls += &format!("    calls.push(black_box(Box::pin(function_{number}(7))));\n");
    }
    format!(
        r#"use std::{{hint::black_box, pin::Pin}};
use tasklock::{{LockError, synchronized}};

{functions}
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), LockError> {{
    tasklock::install_default(tasklock::connect("memory:").await?)?;
    let mut calls: Vec<Pin<Box<dyn Future<Output = Result<u32, LockError>>>>> = Vec::new();
{calls}
    for call in calls {{
        call.await?;
    }}
    Ok(())
}}
"#
    )
}

fn build(folder: &Path, name: &str) -> Result<Cost, Failure> {
    // A newer file makes cargo build the program again.
    let source = folder.join(format!("src/bin/{name}.rs"));
    fs::write(&source, fs::read(&source)?)?;
    let before = seconds_of_children()?;
    let mut build = cargo::command("build");
    build.current_dir(folder).args(["--quiet", "--release", "--target-dir", "target", "--bin", name]);
    cargo::run(build.env("CARGO_INCREMENTAL", "0"))?;
    let seconds = seconds_of_children()? - before;
    let bytes = fs::metadata(folder.join("target/release").join(name))?.len() as f64;
    Ok(Cost { seconds, bytes })
}

/// Returns the processor time of all child processes that have ended, and of their descendants.
fn seconds_of_children() -> Result<f64, Failure> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    // The fields `cutime` and `cstime` are the 14th and 15th after the name of the program.
    let (_, fields) = stat.rsplit_once(')').ok_or("/proc/self/stat has no name of the program")?;
    let ticks: Result<f64, _> = fields.split_whitespace().skip(13).take(2).map(str::parse::<f64>).sum();
    Ok(ticks? / TICKS_PER_SECOND)
}
