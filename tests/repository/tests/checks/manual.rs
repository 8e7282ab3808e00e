//! The shape of the manual, and the code on its pages.

use std::fs;

use crate::files::{pages, read, root};

/// rustdoc hides a line that begins with `# `, but people paste code from the Markdown.
#[test]
fn no_block_of_rust_has_hidden_lines() {
    for page in pages() {
        let text = read(&page);
        for block in text.split("```").skip(1).step_by(2).filter(|block| block.starts_with("rust")) {
            let hidden = block.lines().map(str::trim).find(|line| *line == "#" || line.starts_with("# "));
            assert_eq!(hidden, None, "{page}");
        }
    }
}

/// The blocks of Rust in the documents are compiled, each with the tests of what it is about, and run where they can be.
#[test]
fn every_page_with_code_is_a_test() {
    let sources = ["examples/service/src/lib.rs", "tests/src/pages.rs", "tests/tower/src/lib.rs"].map(read);
    // The blocks of the tutorial are excerpts of an example. Its own test compares them with that file.
    for page in pages().into_iter().filter(|page| page != "docs/tutorial.md") {
        let included = sources.iter().filter(|source| source.contains(&format!("/{page}\")]"))).count();
        let least = usize::from(read(&page).contains("```rust"));
        assert!((least..=1).contains(&included), "{page} is included by {included} members");
    }
}

/// GitHub cannot include a file in a page, so the page has a copy of the unit.
#[test]
fn the_manual_links_each_file_for_operators_and_shows_the_unit_unchanged() {
    let pages: String = pages().iter().map(|page| read(page)).collect();
    for entry in fs::read_dir(root().join("docs/deploy")).expect("the folder") {
        let name = entry.expect("an entry").file_name().into_string().expect("a name in UTF-8");
        assert!(pages.contains(&format!("deploy/{name})")), "no page links to docs/deploy/{name}");
    }
    let block = format!("```ini\n{}```", read("docs/deploy/report.service"));
    assert!(pages.contains(&block), "docs/deploys.md differs from docs/deploy/report.service");
}

/// People copy examples from several pages into one service. `#[synchronized("team")]` locks `team=…`.
#[test]
fn all_examples_spell_the_key_of_one_thing_alike() {
    let examples = ["examples/examples/quickstart.rs", "examples/service/examples/axum.rs", "tasklock/src/lib.rs"];
    let files = pages().into_iter().chain(examples.map(str::to_owned));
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
