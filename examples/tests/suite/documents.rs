//! What the documents name is there.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

const TESTS: &str = "docs/tests.md";

#[test]
fn the_page_for_maintainers_names_tests_that_exist() {
    let text = read(TESTS);
    let missing: Vec<_> = tests_named(&text).filter(|(file, test)| !exists(file, test)).collect();
    assert!(missing.is_empty(), "{TESTS} names {missing:#?}");
}

/// `ARCHITECTURE.md` lists the folders of the core, and the files that it names exist.
#[test]
fn the_architecture_is_up_to_date() {
    let (text, core) = (read("ARCHITECTURE.md"), root().join("tasklock-core/src"));
    for entry in fs::read_dir(&core).expect("the core's folder") {
        let name = entry.expect("an entry").file_name().into_string().expect("a name in UTF-8");
        assert!(text.contains(&format!("`{name}/`")) || name.ends_with(".rs"), "{name}/ is not in ARCHITECTURE.md");
    }
    for path in text.split('`').skip(1).step_by(2).filter(|name| name.contains('/') && name.ends_with(".rs")) {
        assert!(core.join(path).exists() || root().join(path).exists(), "ARCHITECTURE.md names {path}");
    }
}

/// The blocks of Rust in the documents are compiled, each with the tests of what it is about, and run where they can be.
#[test]
fn every_page_with_code_is_a_test() {
    let sources =
        ["examples/src/lib.rs", "examples/service/src/lib.rs", "tests/actix/src/lib.rs", "tests/src/pages.rs"]
            .map(read);
    // The blocks of the tutorial are excerpts of an example. Its own test compares them with that file.
    for page in pages().filter(|page| page != "docs/tutorial.md") {
        let included = sources.iter().filter(|source| source.contains(&format!("/{page}\")]"))).count();
        let least = usize::from(read(&page).contains("```rust"));
        assert!((least..=1).contains(&included), "{page} is included by {included} members");
    }
}

/// GitHub cannot include a file in a page, so the page has a copy of each short file.
#[test]
fn the_manual_links_each_file_for_operators_and_shows_the_short_ones_unchanged() {
    let pages = read("docs/deploys.md") + &read("docs/operations.md") + &read("docs/redis-topologies.md");
    for entry in fs::read_dir(root().join("docs/deploy")).expect("the folder") {
        let name = entry.expect("an entry").file_name().into_string().expect("a name in UTF-8");
        assert!(pages.contains(&format!("](deploy/{name})")), "no page links to docs/deploy/{name}");
    }
    for (language, name) in [("ini", "report.service"), ("yaml", "deployment.yaml")] {
        let block = format!("```{language}\n{}```", read(&format!("docs/deploy/{name}")));
        assert!(pages.contains(&block), "docs/deploys.md differs from docs/deploy/{name}");
    }
}

/// People copy examples from several pages into one service. `#[synchronized("team")]` locks `team=…`.
#[test]
fn all_examples_spell_the_key_of_one_thing_alike() {
    let examples = ["examples/examples/quickstart.rs", "examples/service/examples/axum.rs", "tasklock/src/lib.rs"];
    // The upgrade steps quote old keys.
    let files = pages().filter(|page| page != "docs/upgrading.md").chain(examples.map(str::to_owned));
    let text: String = files.map(|file| read(&file)).collect();
    for thing in ["account", "invoice", "job", "team", "teamspace", "tenant", "user"] {
        let has_colon = text.contains(&format!("\"{thing}:"));
        let has_sign = text.contains(&format!("\"{thing}=")) || text.contains(&format!("synchronized(\"{thing}\""));
        assert!(!(has_colon && has_sign), "examples lock both `{thing}:…` and `{thing}=…`");
    }
}

/// rustdoc silently skips a block with `ignore`, and a block with a language that it does not know, such as `rs`.
#[test]
fn no_block_of_rust_escapes_the_compiler() {
    const COMPILED: [&str; 2] = ["rust", "rust,no_run"];
    const OTHER: [&str; 8] = ["dockerfile", "ini", "json", "sh", "sql", "text", "toml", "yaml"];
    for page in pages() {
        let text = read(&page);
        assert!(!text.contains("~~~"), "{page}: fence blocks with backticks");
        for block in text.split("```").skip(1).step_by(2) {
            let (language, code) = block.split_once('\n').expect("a block of several lines");
            let is_rust = ["fn ", ".await", "use tasklock"].iter().any(|sign| code.contains(sign));
            let allowed = COMPILED.contains(&language) || (OTHER.contains(&language) && !is_rust);
            assert!(allowed, "{page}: fence Rust as one of {COMPILED:?}, and the rest as one of {OTHER:?}: {block}");
        }
    }
}

/// The examples in the documentation of every crate show what users write: they depend on `tasklock` alone.
#[test]
fn examples_in_the_documentation_use_the_facade() {
    for path in published_sources() {
        let text = fs::read_to_string(&path).expect("a source file");
        let mut code = false;
        for line in text.lines().map(str::trim) {
            let Some(line) = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")) else { continue };
            let line = line.trim_start();
            code ^= line.starts_with("```");
            let hidden = line.starts_with("# ");
            assert!(hidden || !code || !line.contains("tasklock_"), "{}: write `tasklock::`: {line}", path.display());
        }
    }
}

/// Each message in `docs/errors.md` is one that the library can produce.
#[test]
fn the_errors_documented_are_those_of_the_library() {
    // A text goes on in the next line of the source behind a backslash.
    let code: String =
        published_sources().iter().map(|path| fs::read_to_string(path).expect("a source file")).collect();
    let code: String = code.split("\\\n").map(|line| format!("{} ", line.trim())).collect();
    let (code, page) = (plain(&code), read("docs/errors.md"));
    let mut unknown = Vec::new();
    let rows =
        page.lines().filter(|line| line.starts_with("| `")).map(|line| line.split(" | ").next().expect("a cell"));
    for message in rows.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
        // What stands between the placeholders.
        let known = message.split('…').map(plain).all(|part| code.contains(part.trim()));
        if !known {
            unknown.push(message);
        }
    }
    assert!(unknown.is_empty(), "nothing produces {unknown:#?}");
}

/// A text in capitals counts as a variable if it has an underscore, begins with `PG`, or is passed to `var` or `var_os`.
#[test]
fn the_table_of_variables_misses_none() {
    const OTHER_TEXTS: [&str; 6] =
        ["CARGO_PKG_VERSION", "PG", "TASKLOCK_SCALE", "TASKLOCK_SEED", "VERIFY_CA", "VERIFY_IDENTITY"];
    let (page, mut found) = (read("docs/variables.md"), BTreeSet::new());
    for path in published_sources() {
        if path.ends_with("tests.rs") || path.parent().is_some_and(|folder| folder.ends_with("tests")) {
            continue;
        }
        let text = fs::read_to_string(path).expect("a source file");
        let code = text.split("\nmod tests {").next().expect("the code before the tests");
        for (before, name) in code.split('"').zip(code.split('"').skip(1)) {
            let is_name = name.starts_with(|c: char| c.is_ascii_uppercase())
                && name.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
            let is_read = before.ends_with("var(") || before.ends_with("var_os(");
            if is_name && (is_read || name.contains('_') || name.starts_with("PG")) && !OTHER_TEXTS.contains(&name) {
                found.insert(name.to_owned());
            }
        }
    }
    assert!(found.contains("TASKLOCK_URL"), "the search finds only {found:?}");
    found.retain(|name| !page.contains(&format!("`{name}`")));
    assert!(found.is_empty(), "add {found:?} to docs/variables.md, or to OTHER_TEXTS");
}

/// Without the marks that differ between a message and the source.
fn plain(text: &str) -> String {
    let words = text.replace(['"', '\\', '`'], " ");
    words.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The source files of the published crates.
fn published_sources() -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(root()).expect("the project") {
        let entry = entry.expect("an entry");
        if entry.file_name().to_string_lossy().starts_with("tasklock") {
            rust_files(&entry.path().join("src"), &mut files);
        }
    }
    assert!(files.len() > 50, "only {} files were found", files.len());
    files
}

pub(crate) fn rust_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The README and the pages of the manual.
fn pages() -> impl Iterator<Item = String> {
    let names = fs::read_dir(root().join("docs")).expect("docs").map(|entry| entry.expect("an entry").file_name());
    let paths = names.map(|name| format!("docs/{}", name.into_string().expect("a name in UTF-8")));
    let is_page = |path: &String| Path::new(path).extension().is_some_and(|extension| extension == "md");
    paths.filter(is_page).filter(|path| path != "docs/SUMMARY.md").chain(["README.md".to_owned()])
}

fn exists(file: &str, test: &str) -> bool {
    sources(file).iter().any(|code| test == "*" || has_test(file, code, test))
}

/// Whether this code has the function, as a test. A case of the suite or a shared scenario is one if its list has it.
fn has_test(file: &str, code: &str, test: &str) -> bool {
    if file == "suite" {
        let listed = |line: &str| line.trim() == test;
        return code.split_once("run! {").is_some_and(|(_, cases)| cases.lines().any(listed));
    }
    if let Some(module) = file.strip_prefix("shared/") {
        return read("tests/src/shared.rs").split_whitespace().any(|word| word == format!("{module}::{test}"));
    }
    let Some((before, _)) = code.split_once(&format!("fn {test}(")) else { return false };
    let Some((before, _)) = before.rsplit_once('\n') else { return false };
    let attributes = before.lines().rev().take_while(|line| !matches!(line.trim(), "" | "}"));
    attributes.filter(|line| line.trim().starts_with("#[")).any(|attribute| attribute.contains("test"))
}

/// Tests are named as `file::function`.
fn tests_named(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let words = text.split('`').filter_map(|word| word.split_once("::"));
    words.filter(|(file, _)| file.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-' | '/')))
}

/// The text of `file`: of the conformance suite, of the tests of any package, or of a crate's source.
fn sources(file: &str) -> Vec<String> {
    let folders = [
        "tests/tests/behaviour",
        "tests/tests/stores",
        "tests/src",
        "tests/macros/tests/suite",
        "examples/tests/suite",
        "examples/service/tests/axum",
    ];
    let paths: Vec<PathBuf> = match file {
        "suite" => {
            let folder =
                fs::read_dir(root().join("tasklock-core/src/testing/conformance")).expect("the suite's folder");
            folder.map(|entry| entry.expect("an entry").path()).collect()
        }
        _ if file.starts_with("tasklock") && file.contains('/') => {
            vec![root().join(file.replacen('/', "/src/", 1)).with_extension("rs")]
        }
        _ => folders.map(|folder| root().join(format!("{folder}/{file}.rs"))).into(),
    };
    paths.iter().filter_map(|path| fs::read_to_string(path).ok()).collect()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
