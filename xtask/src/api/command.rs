//! The subcommands, flags and JSON fields of the program `tasklock`, from its own output.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;

use super::{Entries, html::between};
use crate::{Failure, cargo, target};

/// Each subcommand that has `--json`, with arguments that make it print all fields while the paused job `job` runs,
/// after a failed and a successful run. `fleet` runs as the work of a shard instead.
const JSON: &[&[&str]] = &[
    &["ls"],
    &["who", "job"],
    &["jobs"],
    &["fleet", "outbox"],
    &["pause", "job"],
    &["unpause", "job"],
    &["forget", "job"],
    &["break", "other"],
    &["doctor"],
    &["sweep"],
    &["next", "@daily"],
];

pub(super) fn entries() -> Result<Entries, Failure> {
    cargo::build_command()?;
    let mut found = Entries::new();
    collect(&target()?.join("debug/tasklock"), &[], &mut found)?;
    Ok(found)
}

/// Adds the entries of a subcommand, and of its subcommands.
fn collect(program: &Path, words: &[&str], found: &mut Entries) -> Result<(), Failure> {
    let help = cargo::output(Command::new(program).args(words).arg("-h"))?;
    let name = [&["command", "tasklock"], words].concat().join(" ");
    let mut entries = usage(&help);
    if entries.iter().any(|entry| entry == "--json") {
        entries.extend(json(program, words)?);
    }
    found.extend(entries.iter().map(|entry| format!("{name}  {entry}")));
    for (subcommand, _) in rows(&help, "Commands:").into_iter().filter(|(name, _)| *name != "help") {
        collect(program, &[words, &[subcommand]].concat(), found)?;
    }
    Ok(())
}

/// Returns the arguments and flags in a help text, with their defaults and possible values.
fn usage(help: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for (spelling, text) in
        ["Arguments:", "Options:", "Options of all commands:"].iter().flat_map(|title| rows(help, title))
    {
        let (short, name) = spelling.split_once(", ").unzip();
        let name = name.unwrap_or(spelling);
        entries.push(name.to_owned());
        entries.extend(short.map(|short| format!("{name}: also {short}")));
        entries.extend(between(&text, "[default: ", "]").map(|default| format!("{name}: default {default}")));
        let values = between(&text, "[possible values: ", "]").flat_map(|values| values.split(", "));
        entries.extend(values.map(|value| format!("{name}: value {value}")));
    }
    entries
}

/// Returns each name under a title, and its description, which may continue on lines that are indented further.
fn rows<'a>(help: &'a str, title: &str) -> Vec<(&'a str, String)> {
    let mut rows: Vec<(&str, String)> = Vec::new();
    for line in help.lines().skip_while(|line| *line != title).skip(1).take_while(|line| line.starts_with(' ')) {
        match rows.last_mut() {
            Some((_, text)) if line.starts_with("        ") => text.extend([" ", line.trim()]),
            _ => {
                let (name, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                rows.push((name, text.trim().to_owned()));
            }
        }
    }
    rows
}

fn json(program: &Path, words: &[&str]) -> Result<Vec<String>, Failure> {
    let unknown = format!("`tasklock {}` has --json: add it to `JSON` in {}", words.join(" "), file!());
    let arguments = JSON.iter().find(|arguments| arguments.starts_with(words)).ok_or(unknown)?;
    let locks = target()?.join("api-locks");
    let mut command = Command::new("/bin/sh");
    let runs = if words == ["fleet"] {
        // A second instance waits with another count. The status 127 ends `shards`.
        r#"exec "$0" shards outbox --count 1 -- /bin/sh -c '
               "$1" shards outbox --count 2 true 2> /dev/null &
               until "$1" fleet outbox | grep -q waiting; do sleep 0.1; done
               "$@"; kill $!; wait; exit 127' sh "$@""#
    } else {
        r#"for status in 1 0; do "$0" once job --every 1w -- /bin/sh -c "exit $status"; done
           exec "$0" once job --cron '* * * * * *' -- /bin/sh -c '"$1" pause job > /dev/null; exec "$@"' sh "$@""#
    };
    command.args(["-c", runs]).arg(program).arg(program).args(*arguments).arg("--json");
    command.env_clear().env("TASKLOCK_URL", format!("file://{}", locks.display())).stderr(Stdio::inherit());
    // The exit status may be 1, for example if no lock was broken.
    let output = String::from_utf8(command.output()?.stdout)?;
    if output.is_empty() {
        return Err(format!("{} printed nothing", cargo::line(&command)).into());
    }
    fs::remove_dir_all(locks)?;
    let objects = output.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    Ok(objects.iter().flat_map(|object| fields("--json: field ", object)).collect())
}

fn fields(path: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Object(object) => {
            let field =
                |(name, value)| [vec![format!("{path}.{name}")], fields(&format!("{path}.{name}"), value)].concat();
            object.iter().flat_map(field).collect()
        }
        Value::Array(elements) => elements.iter().flat_map(|element| fields(&format!("{path}[]"), element)).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_from_the_help() {
        let help = "Usage: x\n\nArguments:\n  <KEY>  Name\n\nOptions:\n  -n, --try  Do not, ever\n      \
                    --on <ON>  What [default: a] [possible values: a, b]\n";
        let expected =
            "<KEY>|--try|--try: also -n|--on <ON>|--on <ON>: default a|--on <ON>: value a|--on <ON>: value b";
        assert_eq!(usage(help).join("|"), expected);
    }

    #[test]
    fn nested_fields_have_paths() {
        assert_eq!(fields("", &serde_json::json!({ "a": [{ "b": 1 }], "c": null })), [".a", ".a[].b", ".c"]);
    }
}
