//! `docs/tutorial.md`, and its example `tutorial`.

#[cfg(feature = "stress")]
mod long;

const PAGE: &str = include_str!("../../../../docs/tutorial.md");

/// The language and the content of each fenced block.
fn blocks() -> impl Iterator<Item = (&'static str, &'static str)> {
    PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a block of several lines"))
}

/// The blocks are excerpts, which cannot be compiled as doctests.
#[test]
fn the_page_quotes_the_example() {
    let unindented = |code: &str| code.lines().map(str::trim_start).collect::<Vec<_>>().join("\n");
    let example = unindented(include_str!("../../examples/tutorial.rs"));
    let excerpts: Vec<_> = blocks().filter(|(language, _)| language.starts_with("rust")).collect();
    assert!(!excerpts.is_empty(), "the page has no code");
    for (_, code) in excerpts {
        assert!(example.contains(&unindented(code)), "examples/tutorial.rs lacks this code:\n{code}");
    }
}
