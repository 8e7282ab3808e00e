//! The licences of the crates in the CLI. Most of them demand that each copy of the program has their text.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use serde_json::Value;

use super::SELECTION;
use crate::{Failure, cargo};

const HEAD: &str = "\
tasklock contains these crates. Their source code is at https://crates.io. The texts of their licences follow the list.
If a crate comes without such a text, the standard text of its licence applies, with the copyright of its authors.

";
const FILES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

/// Returns a list of the crates, and then each different text once.
pub(super) fn of_dependencies() -> Result<String, Failure> {
    // Unlike `cargo metadata`, this command knows the features of one package.
    let only_linked = ["--edges", "normal,no-proc-macro", "--prefix", "none", "--format", "{p}"];
    let tree = cargo::output(cargo::command("tree").args(SELECTION).args(only_linked))?;
    let linked: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let metadata =
        cargo::output(cargo::command("metadata").args(["--locked", "--all-features", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;

    let mut list = String::from(HEAD);
    let mut crates_by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        // Our own crates have their path after this name.
        let name = format!("{} v{}", field("name"), field("version"));
        if !linked.contains(name.as_str()) {
            continue;
        }
        let authors: Vec<_> = package["authors"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        list += format!("{name} ({}) {}", field("license"), authors.join(", ")).trim_end();
        list.push('\n');
        for text in texts(Path::new(field("manifest_path")))? {
            crates_by_text.entry(text).or_default().push(name.clone());
        }
    }
    for (text, crates) in crates_by_text {
        list += &format!("\n{}\n{}\n\n{text}\n", "-".repeat(80), crates.join("\n"));
    }
    Ok(list)
}

fn texts(manifest: &Path) -> Result<BTreeSet<String>, Failure> {
    let mut texts = BTreeSet::new();
    for entry in fs::read_dir(manifest.with_file_name(""))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.path().is_file() && FILES.iter().any(|start| name.starts_with(start)) {
            texts.insert(String::from_utf8_lossy(&fs::read(entry.path())?).trim_end().to_owned());
        }
    }
    Ok(texts)
}
