//! `cargo xtask upgrade`: the examples of each release build with the present crates, and its clients run beside ours.

mod shadow;

use self::shadow::Shadow;
use crate::{Failure, cargo, programs, releases, test};

/// The module with the table of tolerance.
const TOLERANCE: &str = "tolerance::";
/// The position of 0.1.2 in `releases.txt`.
const OLDEST_IN_TABLE: usize = 6;

/// With `--newest`, only the clients of the newest release run. Further arguments go to the test program.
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
    let arguments = arguments.iter().filter(|word| *word != "--");
    cargo::run(mixed.args(cargo::EVERYTHING).args(["--test", "mixed", "--", "--skip", TOLERANCE]).args(arguments))
}

/// `cargo xtask stress tolerance`. The arguments select stores.
pub(crate) fn tolerance(stores: &[String]) -> Result<(), Failure> {
    programs::ensure(&programs::all())?;
    let mut mixed = cargo::command("test");
    let mut columns = Vec::new();
    for (number, release) in (1..).zip(releases::all()?).filter(|(number, _)| *number >= OLDEST_IN_TABLE) {
        mixed.env(format!("TASKLOCK_RELEASE_{number}"), Shadow::create(&release)?.build("peer")?);
        columns.push(release.name().to_owned());
    }
    println!("each line has the results of {} and the present code", columns.join(", "));
    test::with_threads(&mut mixed, 2);
    mixed.args(cargo::EVERYTHING).args(["--test", "mixed", "--", "--show-output"]);
    if stores.is_empty() {
        mixed.arg(TOLERANCE);
    }
    cargo::run(mixed.args(stores.iter().map(|store| format!("{TOLERANCE}{store}"))))
}
