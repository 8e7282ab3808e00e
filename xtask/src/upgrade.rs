//! `cargo xtask upgrade`: the examples of each release build with the present crates, and its clients run beside ours.

mod shadow;

use self::shadow::Shadow;
use crate::{Failure, cargo, programs, releases, test};

/// With `--newest`, only the clients of the newest release run. Further arguments go to `cargo test`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let releases = releases::all()?;
    let (oldest_peer, arguments) = match arguments {
        [first, rest @ ..] if first == "--newest" => (releases.len(), rest),
        _ => (1, arguments),
    };
    programs::ensure(&programs::all())?;
    let mut mixed = cargo::command("test");
    for (number, release) in (1..).zip(&releases) {
        let shadow = Shadow::create(release)?;
        println!("release {}: its examples and its tests of the macros with the present crates", release.name());
        shadow.check_programs()?;
        if number >= oldest_peer {
            println!("release {}: a client with its crates", release.name());
            mixed.env(format!("TASKLOCK_RELEASE_{number}"), shadow.build_peer()?);
        }
    }
    cargo::build_command()?;
    test::with_threads(&mut mixed, 2);
    cargo::run(mixed.args(cargo::EVERYTHING).args(["--test", "mixed"]).args(arguments))
}
