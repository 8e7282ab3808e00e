//! Rejects keys that do not say what is locked.
//!
//! With the key `"id"`, `rebuild_teamspace(id)` and `send_invoice(id)` would share a lock. If one function calls the
//! other, the call fails or deadlocks for some IDs. With `all("from", "to")`, account 7 would have two locks: `from=7`
//! and `to=7`.

use crate::ctxt::Ctxt;
use crate::key::Key;
use crate::roles;

/// Names that occur in functions of all kinds.
const VAGUE: [&str; 9] = ["id", "key", "name", "uuid", "self", "req", "request", "from", "to"];

/// Reports the first vague value in `keys`, which together name one lock.
pub(crate) fn check(keys: &[Key], cx: &mut Ctxt) {
    if keys.iter().any(|key| matches!(key, Key::Template(_)) && key.text().contains(char::is_alphabetic)) {
        return;
    }
    let values = || keys.iter().flat_map(Key::values);
    let Some(vague) = values().find(|value| is_vague(&value.text)) else { return };
    let without = |other: &str| template(values().map(|value| value.text.as_str()).filter(|value| *value != other));
    let example = match roles::pair_in(keys) {
        Some([one, other]) => format!("all({}, {})", without(&other.text), without(&one.text)),
        None => without(""),
    };
    let message = format!(
        "`{}` does not say what is locked, so unrelated functions would share this lock: write `{example}`. For `thing`, put the \
         kind of value, such as `account`, and use that word in every function that locks such a value",
        vague.text
    );
    cx.error(vague.span, message);
}

/// Returns whether every part of a path such as `req.id` is vague.
fn is_vague(path: &str) -> bool {
    path.split('.').all(|part| VAGUE.contains(&part) || part.chars().count() == 1 || part.parse::<u32>().is_ok())
}

/// Returns the suggested key, such as `"thing={id}"`, in the spelling that the macro gives a parameter. Its text must not
/// depend on the function, or two functions that follow the advice would not exclude each other.
fn template<'a>(values: impl IntoIterator<Item = &'a str>) -> String {
    let part = |value| format!("{}={{{value}}}", if is_vague(value) { "thing" } else { value });
    format!("\"{}\"", values.into_iter().map(part).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function::Function;
    use proc_macro2::Span;
    use syn::LitStr;

    const FUNCTION: &str = "async fn rebuild(&self, id: u8, team: u8, doc: Doc, x: u8, req: Req, from: u8, to: u8) {}";

    fn refusal(literals: &[&str]) -> Option<String> {
        let names = syn::parse_str::<Function>(FUNCTION).unwrap().names();
        let mut cx = Ctxt::default();
        let literals = literals.iter().map(|text| LitStr::new(text, Span::call_site()));
        let keys: Vec<_> = literals.filter_map(|literal| Key::parse(&literal, &names, &mut cx)).collect();
        check(&keys, &mut cx);
        cx.finish().err().map(|error| error.to_string())
    }

    #[test]
    fn a_key_says_what_is_locked() {
        for specific in [
            &["team"][..],
            &["doc.id"],
            &["self.team"],
            &["req.doc.id"],
            &["team", "doc.id"],
            &["teamspace:{id}"],
            &["teamspace:{team}", "id"],
            &["{team}"],
        ] {
            assert_eq!(refusal(specific), None, "{specific:?}");
        }
        for vague in [
            &["id"][..],
            &["x"],
            &["self"],
            &["self.id"],
            &["self.0"],
            &["x.key"],
            &["req.uuid"],
            &["team", "id"],
            &["from"],
            &["{id}"],
            &["{team}:{id}"],
        ] {
            assert!(refusal(vague).is_some_and(|text| text.contains("does not say what is locked")), "{vague:?}");
        }
    }

    #[test]
    fn the_message_shows_a_key_that_is_accepted() {
        assert!(refusal(&["id"]).unwrap().contains(r#"write `"thing={id}"`"#));
        assert!(refusal(&["team", "self.id"]).unwrap().contains(r#"write `"team={team},thing={self.id}"`"#));
        assert!(refusal(&["from", "to"]).unwrap().contains(r#"write `all("thing={from}", "thing={to}")`"#));
        assert_eq!(refusal(&["team={team},thing={self.id}"]), None);
    }
}
