//! What the documents name is there.

use std::{collections::BTreeSet, fs, path::PathBuf};

use crate::files::{published_sources, read, root};

const TESTS: &str = "tests/README.md";
const PROMISES: &str = "tests/PROMISES.md";
const MAP: &str = "tasklock-core/src/README.md";

#[test]
fn the_page_for_maintainers_names_tests_that_exist() {
    let promises = read(PROMISES);
    let missing: Vec<_> = tests_named(&promises).filter(|(file, test)| !exists(file, test)).collect();
    assert!(missing.is_empty(), "{PROMISES} names {missing:#?}");
}

#[test]
fn the_map_of_the_core_lists_its_folders() {
    let map = read(MAP);
    for entry in fs::read_dir(root().join("tasklock-core/src")).expect("the core's folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        assert!(path.is_file() || map.contains(&format!("`{name}/`")), "{name}/ is not in {MAP}");
    }
}

#[test]
fn the_map_of_the_core_lists_each_thread_local_and_task_local() {
    let (map, mut found) = (read(MAP), 0);
    for path in published_sources() {
        let source = fs::read_to_string(&path).expect("a source file");
        for block in source.split("_local! {\n").skip(1).filter_map(|rest| rest.split("\n}").next()) {
            for name in block.lines().filter_map(|line| line.trim().strip_prefix("static ")?.split(':').next()) {
                assert!(map.contains(&format!("| `{name}` |")), "{MAP} lacks {name} of {}", path.display());
                found += 1;
            }
        }
    }
    assert!(found > 0, "the search finds nothing");
}

#[test]
fn the_pages_for_maintainers_name_files_that_exist() {
    for page in [MAP, TESTS, PROMISES] {
        let text = read(page);
        for path in text.split('`').skip(1).step_by(2).filter(|name| name.contains('/') && name.ends_with(".rs")) {
            let is_in_core = root().join("tasklock-core/src").join(path).exists();
            assert!(is_in_core || root().join(path).exists(), "{page} names {path}");
        }
    }
}

/// A reader of rustdoc or of a message may have no clone, so a path would lead nowhere.
#[test]
fn published_code_cites_the_manual_by_the_titles_of_its_pages() {
    let summary = read("docs/SUMMARY.md");
    let mut citations = 0;
    for path in published_sources() {
        let source = fs::read_to_string(&path).expect("a source file");
        let words: Vec<_> = source.split_whitespace().filter(|word| !matches!(*word, "///" | "//!" | "\\")).collect();
        let is_path = |word: &&str| word.contains("docs/") && word.contains(".md") && !word.contains("SUMMARY");
        assert_eq!(words.iter().copied().find(is_path), None, "{}", path.display());
        for rest in words.join(" ").replace('\\', "").split("manual's page \"").skip(1) {
            let title = rest.split('"').next().expect("a title");
            assert!(summary.contains(&format!("[{title}](")), "{} cites the page {title:?}", path.display());
            citations += 1;
        }
    }
    assert!(citations > 10, "only {citations} citations were found");
}

#[test]
fn the_reference_has_the_table_of_ignored_parameters() {
    let (source, page) = (read("tasklock-connect/src/foreign.rs"), read("docs/reference/settings.md"));
    let table = source.split("const IGNORED").nth(1).and_then(|rest| rest.split("];").next()).expect("the table");
    let texts: Vec<_> = table.split('"').skip(1).step_by(2).collect();
    assert!(texts.len() > 2, "{table}");
    for row in texts.chunks(2) {
        let names: Vec<_> = row[1].split_whitespace().filter(|name| *name != "\\").collect();
        let cells = format!("| {} | `{}` |\n", row[0], names.join("`, `"));
        assert!(page.contains(&cells), "docs/reference/settings.md lacks {cells}");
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

/// Each message in `docs/reference/messages.md` is one that the library can produce.
#[test]
fn the_errors_documented_are_those_of_the_library() {
    // A text goes on in the next line of the source behind a backslash.
    let code: String =
        published_sources().iter().map(|path| fs::read_to_string(path).expect("a source file")).collect();
    let code: String = code.split("\\\n").map(|line| format!("{} ", line.trim())).collect();
    let (code, page) = (plain(&code), read("docs/reference/messages.md"));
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
    let (page, mut found) = (read("docs/reference/settings.md"), BTreeSet::new());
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
    assert!(found.is_empty(), "add {found:?} to docs/reference/settings.md, or to OTHER_TEXTS");
}

/// Without the marks that differ between a message and the source.
fn plain(text: &str) -> String {
    let words = text.replace(['"', '\\', '`'], " ");
    words.split_whitespace().collect::<Vec<_>>().join(" ")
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
        "tests/tests/stores/local",
        "tests/tests/stores/redis",
        "tests/src",
        "tests/macros/tests/suite",
        "examples/tests/suite",
        "examples/service/tests/axum",
        "tests/tower/tests",
        "tests/repository/tests/checks",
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
        _ => {
            let places = |folder| [format!("{folder}/{file}.rs"), format!("{folder}/{file}/main.rs")];
            folders.into_iter().flat_map(places).map(|path| root().join(path)).collect()
        }
    };
    paths.iter().filter_map(|path| fs::read_to_string(path).ok()).collect()
}
