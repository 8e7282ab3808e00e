//! `cargo xtask upgrade`: the data of each release opens. The last release's examples build with the present crates, and
//! its clients run beside ours.

mod shadow;

use self::shadow::Shadow;
use crate::{
    Failure, cargo, programs,
    releases::{self, Release},
    test,
};

/// The module with the table of tolerance.
const TOLERANCE: &str = "tolerance::";

/// With `--newest`, only the data of the last release is tested. Further arguments go to the test program.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let last = releases::last()?;
    let (older, arguments) = match arguments {
        [first, rest @ ..] if first == "--newest" => (Vec::new(), rest),
        _ => (releases::all()?.into_iter().filter(|release| release.number < last.number).collect(), arguments),
    };
    programs::ensure(&programs::all())?;
    let mut mixed = cargo::command("test");
    for release in &older {
        println!("release {}: a client with its crates", release.name());
        mixed.env(variable(release), Shadow::with_peer(release)?.build("peer")?);
    }
    println!("release {}: its examples, a client and its command", last.name());
    let shadow = Shadow::with_all_programs(&last)?;
    shadow.check_examples()?;
    shadow.build("command")?;
    mixed.env(variable(&last), shadow.build("peer")?);

    cargo::build_command()?;
    test::with_threads(&mut mixed, 2);
    let arguments = arguments.iter().filter(|word| *word != "--");
    cargo::run(
        mixed
            .args(cargo::everything_but_stress()?)
            .args(["--test", "mixed", "--", "--skip", TOLERANCE])
            .args(arguments),
    )
}

/// `cargo xtask stress tolerance`. The arguments select stores.
pub(crate) fn tolerance(stores: &[String]) -> Result<(), Failure> {
    programs::ensure(&programs::all())?;
    let mut mixed = cargo::command("test");
    let last = releases::last()?;
    mixed.env(variable(&last), Shadow::with_peer(&last)?.build("peer")?);
    println!("each line has the results of {} and the present code", last.name());
    test::with_threads(&mut mixed, 2);
    mixed.args(cargo::everything_but_stress()?).args(["--test", "mixed", "--", "--show-output"]);
    if stores.is_empty() {
        mixed.arg(TOLERANCE);
    }
    cargo::run(mixed.args(stores.iter().map(|store| format!("{TOLERANCE}{store}"))))
}

/// The variable in which the tests find the release's client.
fn variable(release: &Release) -> String {
    format!("TASKLOCK_RELEASE_{}", release.number)
}
