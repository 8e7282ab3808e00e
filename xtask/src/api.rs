//! `cargo xtask api`: the list of everything that programs may rely on. No entry of a release may disappear.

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
const EXCEPTIONS: &str = "api/exceptions.txt";
const HEADER: &str = "# Public items, features, flags and JSON fields. `cargo xtask api --update` writes this file.\n";

type Entries = BTreeSet<String>;

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let updates = match arguments {
        [] => false,
        [only] if only == "--update" => true,
        _ => return Err(USAGE.into()),
    };
    let releases = releases::all()?;
    let present = present()?;
    if updates {
        let lines: String = present.iter().flat_map(|entry| [entry, "\n"]).collect();
        fs::write(workspace().join(LIST), format!("{HEADER}{lines}"))?;
    }
    let exceptions = parse(&fs::read_to_string(workspace().join(EXCEPTIONS))?);
    for release in &releases {
        check_release(release.name(), &parse(&release.read_or_first(LIST)?), &present, &exceptions)?;
    }
    check_list(&parse(&fs::read_to_string(workspace().join(LIST))?), &present)?;
    println!("{LIST}: {} entries, and no entry of a release is missing", present.len());
    Ok(())
}

fn present() -> Result<Entries, Failure> {
    // With the flags of `.ci/run`, cargo finds that the documentation is up to date there.
    let mut document = cargo::command("doc");
    document.args(cargo::EVERYTHING).args(["--no-deps", "--lib", "--examples"]).env("RUSTDOCFLAGS", "-D warnings");
    cargo::run(&mut document)?;

    let mut found = command::entries()?;
    for package in &cargo::published_packages()? {
        found.extend(features(package));
        let is_library = |target: &&Value| target["kind"][0] == "lib" || target["kind"][0] == "proc-macro";
        for library in elements(&package["targets"]).filter(is_library).map(|target| text(&target["name"])) {
            items::collect(&target()?.join("doc").join(library), library, &mut found)?;
        }
    }
    Ok(found)
}

fn features(package: &Value) -> impl Iterator<Item = String> {
    let (name, features) = (text(&package["name"]), &package["features"]);
    let all = features.as_object().into_iter().flatten().map(move |(feature, _)| format!("feature {name}/{feature}"));
    all.chain(
        elements(&features["default"]).map(move |feature| format!("feature {name}/{}  by default", text(feature))),
    )
}

fn check_release(name: &str, released: &Entries, present: &Entries, exceptions: &Entries) -> Result<(), Failure> {
    let is_kept =
        |entry: &str| exceptions.contains(entry) || without_async(entry).is_some_and(|same| present.contains(&same));
    let gone = show("-", released.difference(present).filter(|entry| !is_kept(entry)));
    if gone.is_empty() {
        return Ok(());
    }
    Err(format!(
        "these entries of the release {name} have changed or disappeared:\n{gone}\
         Programs may rely on them, so restore them. If no program can break, add the entries to {EXCEPTIONS}."
    )
    .into())
}

/// Spells an `async fn` as a function that returns a future. Callers cannot tell them apart.
fn without_async(entry: &str) -> Option<String> {
    let (item, function) = entry.split_once("pub async fn ")?;
    let (parameters, rest) = function.split_once(") -> ")?;
    let (output, bounds) = rest.split_at(rest.find(" where ").unwrap_or(rest.len()));
    Some(format!("{item}pub fn {parameters}) -> impl Future<Output = {output}>{bounds}"))
}

fn check_list(listed: &Entries, present: &Entries) -> Result<(), Failure> {
    let changes = show("-", listed.difference(present)) + &show("+", present.difference(listed));
    if changes.is_empty() {
        return Ok(());
    }
    Err(format!("{LIST} is out of date:\n{changes}Run `cargo xtask api --update`, and commit the file.").into())
}

fn parse(list: &str) -> Entries {
    entries(list).map(Into::into).collect()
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
    fn a_released_entry_may_disappear_only_as_an_exception() {
        let check = |present, exceptions| check_release("abc", &parse("one\ntwo"), &parse(present), &parse(exceptions));
        assert!(check("one\ntwo\nthree", "").is_ok());
        assert!(check("one\nthree", "").unwrap_err().to_string().contains("\n- two\n"));
        assert!(check("one\nthree", "# a reason\ntwo").is_ok());
    }

    #[test]
    fn an_async_function_may_become_one_that_returns_its_future() {
        let released = parse("T  pub async fn f<F>(F) -> u8 where F: Send");
        let check = |present| check_release("abc", &released, &parse(present), &parse(""));
        assert!(check("T  pub fn f<F>(F) -> impl Future<Output = u8> where F: Send").is_ok());
        assert!(check("T  pub fn f<F>(F) -> impl Future<Output = u16> where F: Send").is_err());
    }

    #[test]
    fn the_list_must_equal_the_code() {
        assert!(check_list(&parse("one"), &parse("one")).is_ok());
        assert!(check_list(&parse("one"), &parse("two")).unwrap_err().to_string().contains("\n- one\n+ two\n"));
    }
}
