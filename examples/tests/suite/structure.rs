//! The structure of the core and the backends, as ARCHITECTURE.md describes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use super::documents::{root, rust_files};

/// The modules of each crate. Each module imports only from modules before it.
const CRATES: &[(&str, &str)] = &[
    (
        "tasklock-core",
        "workers mutex ending key token clock shards lease_id mode escape holder error http retry connect options report backend engine driver \
         memory locker locks jobs blocking testing private",
    ),
    ("tasklock-redis", "config layout error protocol connection backend"),
    ("tasklock-mysql", "error layout protocol config connection backend"),
    ("tasklock-dynamo", "error layout config connection protocol backend"),
    ("tasklock-s3", "error layout config connection protocol backend"),
    ("tasklock-etcd", "error layout config protocol connection backend"),
    ("tasklock-kubernetes", "error layout config connection protocol backend"),
    ("tasklock-rabbitmq", "error layout config connection protocol backend"),
    ("tasklock-record", "name options record store clock protocol backend testing"),
    ("tasklock-postgres", "error protocol layout config connection backend"),
];

#[test]
fn all_backends_have_the_same_modules() {
    const MODULES: [&str; 7] = ["backend", "config", "connection", "error", "layout", "lib", "protocol"];
    for backend in ["dynamo", "etcd", "kubernetes", "local", "mysql", "postgres", "rabbitmq", "redis", "s3"] {
        let (source, mut files) = (root().join(format!("tasklock-{backend}/src")), Vec::new());
        rust_files(&source, &mut files);
        assert!(!files.iter().any(|file| file.ends_with("mod.rs")), "{backend}: write `room.rs`, not `room/mod.rs`");
        files.retain(|file| file.parent() == Some(&source));
        files.sort();
        assert_eq!(files, MODULES.map(|module| source.join(format!("{module}.rs"))), "{backend}");
    }
}

#[test]
fn modules_import_only_from_modules_above_them() {
    for (name, modules) in CRATES {
        let order: Vec<&str> = modules.split_whitespace().collect();
        let rank = |path: &str| {
            let module = path.split('/').next().expect("a module").trim_end_matches(".rs");
            order.iter().position(|known| *known == module).unwrap_or_else(|| panic!("{module} is not in the list"))
        };
        for (file, imports) in imports(name) {
            // The public paths of jobs begin with `locks`.
            for import in imports.iter().filter(|import| !(file == "locks/mod.rs" && import.starts_with("jobs/"))) {
                assert!(rank(import) <= rank(&file), "{name}: {file} imports from {import}, which is below it");
            }
        }
    }
}

#[test]
fn no_file_imports_from_itself_in_a_circle() {
    for (name, _) in CRATES {
        let (imports, mut done) = (imports(name), BTreeSet::new());
        assert!(imports.values().any(|imports| !imports.is_empty()), "no imports found in {name}");
        for file in imports.keys() {
            visit(file, &imports, &mut Vec::new(), &mut done);
        }
    }
}

fn visit<'a>(
    file: &'a str,
    imports: &'a BTreeMap<String, BTreeSet<String>>,
    path: &mut Vec<&'a str>,
    done: &mut BTreeSet<&'a str>,
) {
    assert!(!path.contains(&file), "a circle: {path:?} and back to {file}");
    if done.contains(file) {
        return;
    }
    path.push(file);
    imports.get(file).into_iter().flatten().for_each(|import| visit(import, imports, path, done));
    path.pop();
    done.insert(file);
}

/// Which files each file of a crate imports from.
fn imports(of: &str) -> BTreeMap<String, BTreeSet<String>> {
    let source = root().join(of).join("src");
    let mut files = Vec::new();
    rust_files(&source, &mut files);
    let name = |path: &Path| path.strip_prefix(&source).expect("a source file").display().to_string();
    let is_test = |file: &PathBuf| name(file).contains("tests");
    // The old names forward to the public API, as a user would.
    files.retain(|file| !matches!(name(file).as_str(), "lib.rs" | "deprecated.rs") && !is_test(file));
    let imports_of = |file: &PathBuf| {
        let folder = file.parent().expect("a folder");
        let code = fs::read_to_string(file).expect("a source file");
        let mut found = BTreeSet::new();
        let (above, own) = match file.ends_with("mod.rs") {
            true => (folder.parent().expect("a folder"), folder.to_owned()),
            false => (folder, file.with_extension("")),
        };
        // Unit tests import what users do.
        let code = code.split("\nmod tests {").next().unwrap_or_default();
        let code: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let mut add = |from: &Path, path: &str| {
            // What is in no file of its own is in the module itself.
            let own = [from.join("mod.rs"), from.with_extension("rs")].into_iter().find(|module| module.exists());
            let import = file_of(from, path).or(own);
            assert!(import.is_some() || from != source, "{} imports `{path}` through lib.rs", name(file));
            found.extend(import.map(|file| name(&file)));
        };
        for (number, text) in code.join("\n").split("use ").enumerate() {
            let (import, rest) = if number == 0 { ("", text) } else { text.split_once(';').unwrap_or((text, "")) };
            for (start, from) in [("crate::", source.as_path()), ("super::", above), ("self::", &own)] {
                if let Some(tree) = import.replace([' ', '\n'], "").strip_prefix(start) {
                    leaves(tree, &mut |path| add(from, path));
                }
            }
            // Paths in the code that follows.
            for path in rest.split("crate::").skip(1) {
                let end = path.find(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
                add(&source, &path[..end.unwrap_or(path.len())]);
            }
        }
        found.remove(&name(file));
        (name(file), found)
    };
    files.iter().map(imports_of).collect()
}

/// Calls `found` with each path of a tree such as `a::{b, c::d}`.
fn leaves(tree: &str, found: &mut dyn FnMut(&str)) {
    let Some((prefix, rest)) = tree.split_once('{') else { return found(tree) };
    let (mut depth, mut start) = (0, 0);
    let inner = &rest[..rest.rfind('}').expect("a closing brace")];
    for (at, character) in inner.char_indices().chain([(inner.len(), ',')]) {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                if start < at {
                    leaves(&inner[start..at], &mut |path| found(&format!("{prefix}{path}")));
                }
                start = at + 1;
            }
            _ => {}
        }
    }
}

/// The file with the module that a path leads to.
fn file_of(from: &Path, path: &str) -> Option<PathBuf> {
    let mut file = None;
    let mut folder = from.to_owned();
    for part in path.split("::") {
        folder.push(part);
        let candidates = [folder.with_extension("rs"), folder.join("mod.rs")];
        match candidates.into_iter().find(|candidate| candidate.exists()) {
            Some(found) => file = Some(found),
            None => break,
        }
    }
    file
}
