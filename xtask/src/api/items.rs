//! The public items of a library, from its documentation.
//!
//! The pages show what users see: items that macros generate, and no hidden ones. Rustdoc's JSON needs a nightly compiler.
//! Entries are such that a compatible change only adds entries. For example, one entry names all variants of an
//! exhaustive enum, because a further variant breaks programs.

use std::{fs, path::Path};

use super::{
    Entries,
    html::{between, code},
};
use crate::Failure;

const PRIVATE: &str = "/* private fields */";
/// Other traits that the compiler implements differ between its versions.
const AUTO_TRAITS: [&str; 3] = [" Send for ", " Sync for ", " Unpin for "];

/// Adds the items of the module `path`, whose pages are in `folder`.
pub(super) fn collect(folder: &Path, path: &str, found: &mut Entries) -> Result<(), Failure> {
    let index = folder.join("index.html");
    let index = fs::read_to_string(&index).map_err(|error| format!("{}: {error}", index.display()))?;
    for name in between(&index, "id=\"reexport.", "\"").filter(|name| !name.contains('-')) {
        found.insert(format!("{path}::{name}  pub use"));
    }
    for link in between(&index, "<dt>", "</dt>").filter_map(|row| between(row, "href=\"", "\"").next()) {
        match link.split(['.', '/']).collect::<Vec<_>>()[..] {
            // The feature `testing` may change in any version.
            ["testing", "index", "html"] => {}
            [module, "index", "html"] => collect(&folder.join(module), &format!("{path}::{module}"), found)?,
            [kind, name, "html"] if path.ends_with("::prelude") => _ = found.insert(format!("{path}::{name}  {kind}")),
            [kind, name, "html"] => {
                let page = fs::read_to_string(folder.join(link))?;
                let item = item(kind, &page).ok_or(format!("xtask cannot read rustdoc's page of {path}::{name}"))?;
                found.extend(item.iter().map(|entry| format!("{path}::{name}  {entry}")));
            }
            _ => return Err(format!("xtask cannot read the link {link} in rustdoc's page of {path}").into()),
        }
    }
    Ok(())
}

/// Returns the entries of one page.
fn item(kind: &str, page: &str) -> Option<Vec<String>> {
    let declaration = code(between(page, "<pre class=\"rust item-decl\">", "</pre>").next()?);
    let mut entries = members(page);
    match kind {
        "struct" | "enum" => entries.extend(data(&declaration.replace(&format!("({PRIVATE})"), " { .. }"))),
        "trait" => {
            let mut required: Vec<_> = between(page, "id=\"tymethod.", "\"").collect();
            required.sort_unstable();
            entries.push(format!("{} {{ {} }}", declaration.split(" {").next()?, required.join(", ")));
            entries.extend((!page.contains("This trait is <b>not</b>")).then(|| "dyn compatible".into()));
        }
        _ => entries.push(signature(&declaration)),
    }
    Some(entries)
}

/// Returns the entries of a struct, an enum or a variant.
fn data(declaration: &str) -> Vec<String> {
    let Some((head, body)) = declaration.strip_suffix(" }").and_then(|inner| inner.split_once(" { ")) else {
        return vec![declaration.into()];
    };
    let body = body.replace(PRIVATE, "..").replace("// some variants omitted", "..");
    let parts = split_list(&body);
    let named = parts.iter().filter(|part| **part != "..");
    let summary = if head.contains("#[non_exhaustive]") || parts.contains(&"..") {
        "..".into()
    } else {
        let name = |part: &&str| {
            part.rsplit("] ").next()?.trim_start_matches("pub ").split([' ', '(', ':']).next().map(Into::into)
        };
        named.clone().filter_map(name).collect::<Vec<String>>().join(", ")
    };
    let owner = if head.contains("pub ") { String::new() } else { format!("{head}: ") };
    let parts = named.flat_map(|part| data(part)).map(|entry| format!("{owner}{entry}"));
    parts.chain([format!("{head} {{ {summary} }}")]).collect()
}

/// Returns the methods, associated items and trait implementations on a page.
fn members(page: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for chapter in page.split("<h2 id=\"") {
        if chapter.starts_with("blanket-implementations") || chapter.starts_with("deref-methods") {
            continue;
        }
        let mut implementation = String::new();
        for section in between(chapter, "<section id=\"", "</section>") {
            let Some(header) = between(section, "class=\"code-header\">", "</h").next() else { continue };
            let (is_of_a_trait, text) = (section.contains(" trait-impl\""), code(header));
            if section.starts_with("impl-") {
                let is_wanted =
                    !chapter.starts_with("synthetic-") || AUTO_TRAITS.iter().any(|name| text.contains(name));
                let is_wanted = is_wanted && !header.contains("testing/") && !text.contains("StructuralPartialEq");
                implementation = if is_wanted && text.contains(" for ") { text } else { String::new() };
                entries.extend((!implementation.is_empty()).then(|| implementation.clone()));
            } else if section.starts_with("associatedtype.") && is_of_a_trait && !implementation.is_empty() {
                entries.push(format!("{implementation}: {text}"));
            } else if !is_of_a_trait && !section.starts_with("variant.") {
                entries.push(signature(&text));
            }
        }
    }
    entries
}

/// Removes what callers do not depend on: the names of parameters, and the value of a constant.
fn signature(declaration: &str) -> String {
    if !declaration.contains("fn ") || declaration.contains("const ") && !declaration.contains("const fn ") {
        let value = declaration.find(" = ").filter(|_| declaration.contains("const "));
        return declaration[..value.unwrap_or(declaration.len())].into();
    }
    let (mut text, mut depth) = (String::new(), 0);
    for piece in declaration.split_inclusive(['(', ')', ' ']) {
        let is_name = depth > 0 && piece.ends_with(": ") && piece != "self: ";
        text += if is_name { "" } else { piece };
        depth += i32::from(piece.ends_with('(')) - i32::from(piece.ends_with(')'));
    }
    text
}

/// Splits at the commas outside of brackets.
fn split_list(list: &str) -> Vec<&str> {
    let (mut depth, mut last) = (0, ' ');
    let is_separator = |c| {
        match c {
            '(' | '<' | '{' | '[' => depth += 1,
            ')' | '>' | '}' | ']' if last != '-' => depth -= 1,
            _ => {}
        }
        last = c;
        c == ',' && depth == 0
    };
    list.split(is_separator).map(str::trim).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_grows(before: &str, after: &str) -> bool {
        data(before).iter().all(|entry| data(after).contains(entry))
    }

    #[test]
    fn only_an_open_type_may_get_a_variant_or_a_field() {
        let open = "#[non_exhaustive] pub enum E";
        assert!(only_grows(&format!("{open} {{ A(u8, u8) }}"), &format!("{open} {{ A(u8, u8), B }}")));
        assert!(!only_grows("pub enum E { A(u8, u8) }", "pub enum E { A(u8, u8), B }"));
        assert!(!only_grows(&format!("{open} {{ A {{ a: u8 }} }}"), &format!("{open} {{ A {{ a: u8, b: u8 }} }}")));
        assert!(only_grows(
            &format!("pub struct S {{ {PRIVATE} }}"),
            &format!("pub struct S {{ pub a: u8, {PRIVATE} }}")
        ));
        assert!(!only_grows("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"));
        assert!(!only_grows("pub struct S { pub a: u8 }", &format!("pub struct S {{ pub a: u8, {PRIVATE} }}")));
        assert!(!only_grows("pub struct S { pub a: u8 }", "pub struct S { pub a: u16 }"));
    }

    #[test]
    fn a_signature_has_types_but_no_names_or_values() {
        let function = "pub fn f<T: Send>(&self, key: &str, body: impl Fn(u8) -> T) -> T where T: Sync";
        assert_eq!(signature(function), "pub fn f<T: Send>(&self, &str, impl Fn(u8) -> T) -> T where T: Sync");
        assert_eq!(signature("pub const SCHEMA: &str = \"a fn b\""), "pub const SCHEMA: &str");
        assert_eq!(signature("pub type Rows = Vec<u8>"), "pub type Rows = Vec<u8>");
    }

    #[test]
    fn a_trait_names_its_required_methods() {
        let page = r#"<pre class="rust item-decl">pub trait T: Send { fn a(); }</pre><h2 id="required-methods">
            <section id="tymethod.a" class="method"><h4 class="code-header">fn a()</h4></section>"#;
        assert_eq!(item("trait", page).unwrap(), ["fn a()", "pub trait T: Send { a }", "dyn compatible"]);
    }
}
