//! `cargo xtask api`: the list of everything that programs may rely on. An entry of the last release may change or
//! disappear only if the changelog names it.

mod command;
mod html;
mod items;

use std::{collections::BTreeSet, fs};

use serde_json::Value;

use crate::{
    Failure, USAGE, cargo,
    releases::{self, entries},
    target, workspace,
};

const LIST: &str = "api/public.txt";
const CHANGELOG: &str = "CHANGELOG.md";
/// The crate `tasklock` exports all items of the core, so the list has them only under that name.
const CORE: &str = "tasklock_core";
const HEADER: &str = "# Public items, features, flags and JSON fields. `cargo xtask api --update` writes this file.\n";

type Entries = BTreeSet<String>;

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let updates = match arguments {
        [] => false,
        [only] if only == "--update" => true,
        _ => return Err(USAGE.into()),
    };
    let release = releases::last()?;
    let present = present()?;
    if updates {
        let lines: String = present.iter().flat_map(|entry| [entry, "\n"]).collect();
        fs::write(workspace().join(LIST), format!("{HEADER}{lines}"))?;
    }
    let news = added_lines(&release.read(CHANGELOG)?, &fs::read_to_string(workspace().join(CHANGELOG))?);
    check_release(&parse(&release.read(LIST)?), &present, &news)?;
    check_list(&parse(&fs::read_to_string(workspace().join(LIST))?), &present)?;
    println!("{LIST}: {} entries, and {CHANGELOG} names each change since {}", present.len(), release.name());
    Ok(())
}

fn present() -> Result<Entries, Failure> {
    // With the folder and the flags of `.ci/run`, cargo finds that the documentation is up to date there.
    let checks = target()?.join("checks");
    let mut document = cargo::command("doc");
    document.env("CARGO_TARGET_DIR", &checks);
    document.args(cargo::EVERYTHING).args(["--no-deps", "--lib", "--examples"]).env("RUSTDOCFLAGS", "-D warnings");
    cargo::run(&mut document)?;

    let mut found = command::entries()?;
    for package in &cargo::published_packages()? {
        found.extend(features(package));
        let is_library = |target: &&Value| target["kind"][0] == "lib" || target["kind"][0] == "proc-macro";
        let libraries = elements(&package["targets"]).filter(is_library).map(|target| text(&target["name"]));
        for library in libraries.filter(|library| *library != CORE) {
            items::collect(&checks.join("doc").join(library), library, &mut found)?;
        }
    }
    Ok(found)
}

fn features(package: &Value) -> impl Iterator<Item = String> {
    let (name, features) = (text(&package["name"]), &package["features"]);
    let all = features.as_object().into_iter().flat_map(|features| features.keys());
    let for_users = all.filter(|feature| ![cargo::STRESS, "server-tests"].contains(&feature.as_str()));
    let all = for_users.map(move |feature| format!("feature {name}/{feature}"));
    all.chain(
        elements(&features["default"]).map(move |feature| format!("feature {name}/{}  by default", text(feature))),
    )
}

fn added_lines(before: &str, after: &str) -> String {
    let known: BTreeSet<_> = before.split_inclusive('\n').collect();
    after.split_inclusive('\n').filter(|line| !known.contains(line)).collect()
}

/// `news` is the text that the changelog has gained since the release.
fn check_release(released: &Entries, present: &Entries, news: &str) -> Result<(), Failure> {
    let items: BTreeSet<_> = present.iter().map(|entry| item(entry)).collect();
    let mut unnamed = String::new();
    for entry in released.difference(present) {
        let name = name(entry, &items);
        if !news.contains(&format!("`{name}`")) && !news.contains(&format!("::{name}`")) {
            unnamed += &format!("`{name}` for {entry}\n");
        }
    }
    if unnamed.is_empty() {
        return Ok(());
    }
    Err(format!(
        "entries of the last release have changed or disappeared. Restore them, or give their upgrade steps in \
         {CHANGELOG}, with these names:\n{unnamed}"
    )
    .into())
}

/// The type, function, command or feature to which an entry belongs.
fn item(entry: &str) -> &str {
    entry.split_once("  ").map_or(entry, |(item, _)| item)
}

/// Returns the name of an entry in the changelog, such as `Locker::acquire` or `tasklock run --wait`. If the whole
/// item is missing from the present `items`, its own name stands for all its entries.
fn name(entry: &str, items: &BTreeSet<&str>) -> String {
    let path = item(entry);
    let member = if items.contains(path) { entry[path.len()..].trim_start() } else { "" };
    if let Some(feature) = path.strip_prefix("feature ") {
        return feature.to_owned();
    }
    if let Some(command) = path.strip_prefix("command ") {
        let flag = member.split([' ', ':']).next().filter(|word| word.starts_with('-'));
        return flag.map_or(command.to_owned(), |flag| format!("{command} {flag}"));
    }
    let short = path.rsplit("::").next().unwrap_or(path);
    const BEFORE_NAME: [&str; 6] = ["#[non_exhaustive]", "pub", "const", "async", "fn", "type"];
    let first = member.split([' ', ':', '(', '<']).find(|word| !BEFORE_NAME.contains(word)).unwrap_or_default();
    // These words begin an entry about the item itself.
    if ["", "struct", "enum", "trait", "impl", "dyn", "use", short].contains(&first) {
        return short.to_owned();
    }
    format!("{short}::{first}")
}

fn check_list(listed: &Entries, present: &Entries) -> Result<(), Failure> {
    let changes = show("-", listed.difference(present)) + &show("+", present.difference(listed));
    if changes.is_empty() {
        return Ok(());
    }
    Err(format!("{LIST} is out of date:\n{changes}Run `cargo xtask api --update`, and commit the file.").into())
}

fn parse(list: &str) -> Entries {
    let ours = entries(list).filter(|entry| !entry.starts_with(CORE));
    // The rustdoc that wrote the list of a release may have had another order of these bounds.
    ours.map(|entry| entry.replace("Error + Sync + Send", "Error + Send + Sync")).collect()
}

fn show<'a>(sign: &str, entries: impl Iterator<Item = &'a String>) -> String {
    entries.flat_map(|entry| [sign, " ", entry, "\n"]).collect()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_entry_may_change_only_if_the_changelog_names_it() {
        let released = parse("a::T  pub fn one()\na::T  pub fn two()");
        let check = |present, news| check_release(&released, &parse(present), news);
        assert!(check("a::T  pub fn one()\na::T  pub fn two()\na::T  pub fn three()", "").is_ok());
        let changed = "a::T  pub fn one()\na::T  pub fn two(u8)";
        assert!(check(changed, "").unwrap_err().to_string().contains("\n`T::two` for a::T  pub fn two()\n"));
        assert!(check(changed, "`T`, `T::one`, `two` and `OtherT::two`").is_err());
        assert!(check(changed, "`T::two` takes a number.").is_ok());
        assert!(check("", "`a::T` is gone.").is_ok());
    }

    #[test]
    fn an_old_line_of_the_changelog_names_nothing() {
        assert_eq!(added_lines("# Changelog\n`old`\n", "# Changelog\n`new`\n`old`\n"), "`new`\n");
    }

    #[test]
    fn each_kind_of_entry_has_a_name() {
        for (entry, expected) in [
            ("tasklock::Locker  pub async fn all<K>(&self, K) -> AllKeys", "Locker::all"),
            ("tasklock::inspect::Stats  pub background: usize", "Stats::background"),
            ("tasklock::LockError  #[non_exhaustive] TicketEnded: key: Key", "LockError::TicketEnded"),
            ("tasklock::Ttl  pub enum Ttl { For, Never }", "Ttl"),
            ("tasklock::Ttl  impl<T> From<T> for Ttl", "Ttl"),
            ("tasklock::connect  pub async fn connect(&str)", "connect"),
            ("command tasklock jobs  --json: field .hung", "tasklock jobs --json"),
            ("feature tasklock/mysql", "tasklock/mysql"),
        ] {
            assert_eq!(name(entry, &BTreeSet::from([item(entry)])), expected);
        }
    }

    #[test]
    fn the_list_must_equal_the_code() {
        assert!(check_list(&parse("one"), &parse("one")).is_ok());
        assert!(check_list(&parse("one"), &parse("two")).unwrap_err().to_string().contains("\n- one\n+ two\n"));
    }
}
