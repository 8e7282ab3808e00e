//! Parses keys: `"param"`, `"param.field.sub"`, `"self.field"`, `"team={team},doc={req.id}"`.
//!
//! Rejects keys that unrelated calls would share: literals without a parameter, and templates without text between two
//! values. With `{a}{b}`, the values `1`, `23` and the values `12`, `3` would share a lock.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote_spanned};
use syn::ext::IdentExt;
use syn::parse::Parser;
use syn::{Ident, Index, LitStr, Member};

use crate::ctxt::{Ctxt, closest, did_you_mean};
use crate::names::{Declared, Names};

/// A valid key literal.
pub(crate) enum Key {
    /// A path such as `"req.id"`, which produces the key `req.id=value`.
    Param(Access),
    /// A template such as `"team={team}"`, which is expanded as by `format!`.
    Template(Vec<Piece>),
}

pub(crate) enum Piece {
    Text(String),
    Value(Access),
}

/// A parameter, `self`, or a field of these.
pub(crate) struct Access {
    /// The path as the user wrote it, such as `req.id`.
    pub(crate) text: String,
    pub(crate) span: Span,
    root: Ident,
    fields: Vec<Member>,
    declared: Declared,
}

impl Key {
    /// Parses a key literal. If it is invalid, reports the error to `cx` and returns `None`.
    pub(crate) fn parse(literal: &LitStr, names: &Names, cx: &mut Ctxt) -> Option<Self> {
        let text = literal.value();
        let parsed = if text.is_empty() {
            Err("the key is empty: name a parameter, as in \"param\" or \"team={param}\"".to_owned())
        } else if text.chars().any(char::is_control) {
            Err("a key cannot contain control characters".to_owned())
        } else if text.contains(['{', '}']) {
            template(&text, literal.span(), names).map(Self::Template)
        } else {
            Access::parse(&text, literal.span(), names).map(Self::Param).map_err(|fault| fault.in_literal(&text))
        };
        parsed.map_err(|message| cx.error(literal.span(), message)).ok()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Access> {
        let (only, pieces) = match self {
            Self::Param(value) => (Some(value), &[][..]),
            Self::Template(pieces) => (None, &pieces[..]),
        };
        pieces.iter().filter_map(|piece| if let Piece::Value(value) = piece { Some(value) } else { None }).chain(only)
    }

    /// Returns the key in template syntax, such as `team={team}`.
    pub(crate) fn template(&self) -> String {
        self.spelt(|value| format!("{{{}}}", value.text))
    }

    /// The template without its values.
    pub(crate) fn text(&self) -> String {
        self.spelt(|_| String::new())
    }

    fn spelt(&self, spell: fn(&Access) -> String) -> String {
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) => text.replace('{', "{{").replace('}', "}}"),
            Piece::Value(value) => spell(value),
        };
        match self {
            Self::Param(value) => format!("{}={}", value.text, spell(value)),
            Self::Template(pieces) => pieces.iter().map(piece).collect(),
        }
    }
}

impl Access {
    fn parse(text: &str, span: Span, names: &Names) -> Result<Self, Fault> {
        let mut segments = text.split('.');
        let first = segments.next().unwrap_or_default();
        // Use the parameter's hygiene so that the name resolves, and the literal's location so that errors point at the
        // key.
        let root = if first == "self" {
            let receiver = names.receiver.ok_or(Fault::NoReceiver)?;
            Ident::new("self", span.resolved_at(receiver))
        } else {
            // The last binding of a name hides the earlier ones.
            let mut bound = names.params.iter().rev();
            let Some(param) = bound.find(|param| param.unraw() == first) else {
                return Err(Fault::unknown(text, first, names));
            };
            let mut root = param.clone();
            root.set_span(span.resolved_at(param.span()));
            root
        };
        let fields = segments
            .map(|field| member(field, span).ok_or_else(|| Fault::NotAField(field.to_owned())))
            .collect::<Result<Vec<_>, _>>()?;
        let declared = names.declared.iter().find(|(param, _)| fields.is_empty() && *param == root);
        let declared = declared.map(|(_, declared)| *declared).unwrap_or_default();
        Ok(Self { text: text.to_owned(), span, root, fields, declared })
    }

    /// Whether the value is a whole parameter, and not a field.
    pub(crate) fn is_whole(&self) -> bool {
        self.fields.is_empty()
    }

    /// The parameter, or `self`.
    pub(crate) fn root(&self) -> &Ident {
        &self.root
    }

    /// Returns an expression for a reference to the value, whether or not its type can name a lock.
    pub(crate) fn reference(&self, krate: &dyn ToTokens) -> TokenStream {
        let value = self.dereferenced(krate);
        quote_spanned!(self.generated_span()=> &#value)
    }

    /// Returns an expression that dereferences the value once for each `&` in the parameter's type.
    fn dereferenced(&self, krate: &dyn ToTokens) -> TokenStream {
        let span = self.generated_span();
        (0..self.declared.references).fold(self.place(), |value, _| match self.declared.is_shadowed {
            true => quote_spanned!(span=> *#krate::__private::MaybePointer::of(&#value).target()),
            false => quote_spanned!(span=> *#value),
        })
    }

    /// Returns a macro span located at the key literal, which suppresses lints about unnecessary tokens.
    fn generated_span(&self) -> Span {
        Span::mixed_site().located_at(self.span)
    }

    fn place(&self) -> TokenStream {
        let Self { root, fields, .. } = self;
        quote_spanned!(self.span=> #root #(.#fields)*)
    }

    /// Returns an expression for a reference to the value. `AsLockKey` must be in scope.
    pub(crate) fn value(&self, krate: &dyn ToTokens) -> TokenStream {
        let place = self.place();
        let Declared { references, generic, .. } = self.declared;
        if references == 0 && !generic {
            return quote_spanned!(self.span=> #place.as_lock_key());
        }
        // The compiler names the missing trait only if no reference surrounds the type. For a generic type, it does so
        // only without the method call.
        if generic {
            return self.reference(krate);
        }
        let value = self.dereferenced(krate);
        quote_spanned!(self.generated_span()=> (#value).as_lock_key())
    }
}

/// Why a literal names no parameter or field.
enum Fault {
    NoReceiver,
    /// `renamed` is the likeliest new name of the parameter.
    Unknown {
        name: String,
        hint: String,
        close: bool,
        renamed: Option<String>,
    },
    NotAPath {
        hint: String,
    },
    NotAField(String),
}

impl Fault {
    fn unknown(text: &str, first: &str, names: &Names) -> Self {
        let mut candidates: Vec<String> = names.params.iter().map(|p| p.unraw().to_string()).collect();
        let renamed = new_name(first, &candidates);
        if names.receiver.is_some() {
            candidates.push("self".to_owned());
        }
        let hint = did_you_mean(first, candidates.iter().map(String::as_str));
        if text.split('.').all(is_name) {
            let close = !hint.is_empty();
            let hint = if close { hint } else { listed(&candidates) };
            Self::Unknown { name: first.to_owned(), hint, close, renamed }
        } else {
            Self::NotAPath { hint }
        }
    }

    /// The message for a literal without braces.
    fn in_literal(self, text: &str) -> String {
        match self {
            Self::NotAPath { hint } => format!(
                "\"{text}\" names no parameter, so every call would share one lock{hint}; put a parameter in braces, as in \
                 \"team={{team}}\", or write `key = \"{text}\"` if you want one lock for all calls"
            ),
            Self::Unknown { name, hint, close, renamed } => {
                let mut message = format!("there is no parameter named `{name}`");
                // This advice comes first, because after any other one, old and new instances no longer exclude each other.
                if let Some(renamed) = renamed {
                    let value = text.replacen(&name, &renamed, 1);
                    message += &format!("; if it was renamed, write `\"{text}={{{value}}}\"`, which keeps the key");
                    if close {
                        message += "; otherwise";
                    }
                }
                message += &hint;
                if !close {
                    message += &format!("; if you want one lock for all calls, write `key = \"{text}\"`");
                }
                message
            }
            fault => fault.in_template(text),
        }
    }

    /// The message for a placeholder.
    fn in_template(self, text: &str) -> String {
        match self {
            Self::NoReceiver => {
                format!("\"{text}\" needs `self`, which this function does not take")
            }
            Self::Unknown { name, hint, .. } => format!("there is no parameter named `{name}`{hint}"),
            Self::NotAPath { hint } => {
                format!(
                    "`{{{text}}}` is not a parameter or a field of one{hint}; \
                     for anything else write `key = …`"
                )
            }
            Self::NotAField(field) if field.is_empty() => {
                format!("a field name is missing in `{text}`")
            }
            Self::NotAField(field) => format!(
                "`{field}` is not a field: a key names parameters and their fields; for anything else write `key = …`"
            ),
        }
    }
}

fn template(text: &str, span: Span, names: &Names) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut literal = String::new();
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '{' | '}' if rest.next_if_eq(&c).is_some() => literal.push(c),
            '}' => return Err("unmatched `}`; write `}}` for a literal brace".to_owned()),
            '{' => {
                let mut placeholder = String::new();
                loop {
                    match rest.next() {
                        Some('}') => break,
                        Some('{') | None => {
                            return Err("unmatched `{`; write `{{` for a literal brace".to_owned());
                        }
                        Some(c) => placeholder.push(c),
                    }
                }
                let value = value(&placeholder, span, names)?;
                if !literal.is_empty() {
                    pieces.push(Piece::Text(std::mem::take(&mut literal)));
                } else if let Some(Piece::Value(before)) = pieces.last() {
                    let a = &before.text;
                    let b = &value.text;
                    return Err(format!(
                        "`{{{a}}}{{{b}}}` run into each other; separate them, as in `{{{a}}}:{{{b}}}`"
                    ));
                }
                pieces.push(Piece::Value(value));
            }
            c => literal.push(c),
        }
    }
    if pieces.is_empty() {
        return Err("no parameter in braces, so every call would share one lock; write `key = …` if that is intended"
            .to_owned());
    }
    if !literal.is_empty() {
        pieces.push(Piece::Text(literal));
    }
    Ok(pieces)
}

fn value(placeholder: &str, span: Span, names: &Names) -> Result<Access, String> {
    if placeholder.is_empty() {
        return Err("`{}` names no parameter: put its name between the braces, as in \"account={id}\"".to_owned());
    }
    if let Some((name, _)) = placeholder.split_once(':') {
        return Err(format!(
            "`{{{placeholder}}}`: a key does not support format options; write `{{{name}}}` or `key = format!(…)`"
        ));
    }
    Access::parse(placeholder, span, names).map_err(|fault| fault.in_template(placeholder))
}

fn is_name(text: &str) -> bool {
    member(text, Span::call_site()).is_some()
}

fn member(text: &str, span: Span) -> Option<Member> {
    if let Ok(index) = text.parse::<u32>() {
        return (index.to_string() == text).then_some(Member::Unnamed(Index { index, span }));
    }
    let ident = Ident::parse_any.parse_str(text).ok()?;
    // The lexer skips spaces and comments, but the name of a field has none.
    if ident != text || matches!(text, "_" | "self" | "Self" | "super" | "crate") {
        return None;
    }
    let keyword = syn::parse_str::<Ident>(text).is_err();
    Some(Member::Named(if keyword {
        Ident::new_raw(text, span)
    } else {
        let mut ident = ident;
        ident.set_span(span);
        ident
    }))
}

/// Returns the likeliest new name of the parameter `former`, or a placeholder. Returns `None` if there are no parameters.
fn new_name(former: &str, parameters: &[String]) -> Option<String> {
    let all = || parameters.iter().map(String::as_str);
    let extended = all().find(|name| name.contains(former));
    let only = || all().next().filter(|_| parameters.len() == 1);
    let name = extended.or_else(|| closest(former, all())).or_else(only).unwrap_or("new_name");
    (!parameters.is_empty()).then(|| name.to_owned())
}

fn listed(candidates: &[String]) -> String {
    if candidates.is_empty() {
        return "; the function takes none".to_owned();
    }
    let names: Vec<_> = candidates.iter().map(|name| format!("`{name}`")).collect();
    format!("; available: {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function::Function;

    const FUNCTION: &str = "async fn f(&self, team: &str, req: &Req, pair: (u8, u8), r#type: u8) {}";

    fn parse_in(function: &str, literal: &str) -> Result<String, String> {
        let names = syn::parse_str::<Function>(function).unwrap().names();
        let literal = LitStr::new(literal, Span::call_site());
        let mut cx = Ctxt::default();
        let key = Key::parse(&literal, &names, &mut cx);
        cx.finish().map_err(|error| error.to_string())?;
        let access = |access: &Access| access.place().to_string().replace(' ', "");
        Ok(match key.unwrap() {
            Key::Param(a) => format!("{}={}", a.text, access(&a)),
            Key::Template(pieces) => pieces
                .iter()
                .map(|piece| match piece {
                    Piece::Text(text) => format!("{text:?}"),
                    Piece::Value(a) => format!("<{}>", access(a)),
                })
                .collect(),
        })
    }

    fn parse(literal: &str) -> Result<String, String> {
        parse_in(FUNCTION, literal)
    }

    fn refusal(literal: &str) -> String {
        parse(literal).unwrap_err()
    }

    #[test]
    fn params_and_their_fields() {
        assert_eq!(parse("team").unwrap(), "team=team");
        assert_eq!(parse("req.doc.id").unwrap(), "req.doc.id=req.doc.id");
        assert_eq!(parse("pair.1").unwrap(), "pair.1=pair.1");
        assert_eq!(parse("self.tenant").unwrap(), "self.tenant=self.tenant");
        assert_eq!(parse("type").unwrap(), "type=r#type");
        assert_eq!(parse("req.type").unwrap(), "req.type=req.r#type");
    }

    #[test]
    fn templates() {
        assert_eq!(parse("{team}").unwrap(), "<team>");
        assert_eq!(parse("team:{team}:{req.id}").unwrap(), r#""team:"<team>":"<req.id>"#);
        assert_eq!(parse("{{{team}}}").unwrap(), r#""{"<team>"}""#);
        assert_eq!(parse("{team}/x{pair.0}").unwrap(), r#"<team>"/x"<pair.0>"#);
    }

    #[test]
    fn a_literal_must_name_a_parameter() {
        assert_eq!(
            refusal("tema"),
            "there is no parameter named `tema`; if it was renamed, write `\"tema={team}\"`, which keeps the key; \
             otherwise, did you mean `team`?"
        );
        assert!(refusal("tema.id").ends_with("did you mean `team`?"));
        assert_eq!(
            refusal("document"),
            "there is no parameter named `document`; if it was renamed, write `\"document={new_name}\"`, which keeps the key; \
             available: `team`, `req`, `pair`, `type`, `self`; \
             if you want one lock for all calls, write `key = \"document\"`"
        );
        assert_eq!(
            parse_in("async fn f() {}", "nightly").unwrap_err(),
            "there is no parameter named `nightly`; the function takes none; \
             if you want one lock for all calls, write `key = \"nightly\"`"
        );
        for constant in ["team:acme", "my key", "team-1", "team ", "-", "1 2"] {
            let message = refusal(constant);
            assert!(message.contains("every call would share one lock"), "{message}");
        }
        assert!(refusal("team ").contains("did you mean `team`?"));
        assert!(refusal("").starts_with("the key is empty"));
    }

    #[test]
    fn the_first_advice_for_a_renamed_parameter_keeps_the_key() {
        for (parameters, literal, advice) in [
            ("amount: u8, account_id: u8", "account", "account={account_id}"),
            ("&self, tenant: u8", "team", "team={tenant}"),
            ("users: u8, force: bool", "user", "user={users}"),
            ("document: Doc, force: bool", "doc.id", "doc.id={document.id}"),
        ] {
            let function = format!("async fn f({parameters}) {{}}");
            let message = parse_in(&function, literal).unwrap_err();
            assert_eq!(message.split('"').nth(1), Some(advice), "{message}");
            assert!(message.contains("keeps the key"), "{message}");
            assert!(parse_in(&function, advice).unwrap().starts_with(&format!("\"{literal}=\"<")));
        }
    }

    #[test]
    fn self_needs_a_receiver() {
        for literal in ["self.id", "x:{self.id}", "self"] {
            let message = parse_in("async fn f(id: u8) {}", literal).unwrap_err();
            assert!(message.contains("needs `self`"), "{message}");
        }
    }

    #[test]
    fn only_fields_follow_a_dot() {
        assert!(refusal("req.id()").starts_with("`id()` is not a field"));
        assert!(refusal("req.").starts_with("a field name is missing"));
        assert!(refusal("req..id").starts_with("a field name is missing"));
        assert!(refusal("req. id").starts_with("` id` is not a field"));
        assert!(refusal("req.self").starts_with("`self` is not a field"));
        assert!(refusal("pair.01").starts_with("`01` is not a field"));
        assert!(refusal("x:{req.id()}").starts_with("`id()` is not a field"));
    }

    #[test]
    fn placeholders_must_be_complete() {
        assert!(refusal("x:{team").starts_with("unmatched `{`"));
        assert!(refusal("x:{te{am}").starts_with("unmatched `{`"));
        assert!(refusal("x:team}").starts_with("unmatched `}`"));
        assert!(refusal("x:{}").starts_with("`{}` names no parameter"));
        assert!(refusal("x:{team:?}").contains("write `{team}`"));
        assert!(refusal("x:{tema}").ends_with("did you mean `team`?"));
        assert!(refusal("x:{team + 1}").contains("not a parameter or a field of one"));
    }

    #[test]
    fn a_template_without_a_value_is_a_constant() {
        for constant in ["{{team}}", "x:{{", "}}"] {
            assert!(refusal(constant).contains("every call would share one lock"));
        }
    }

    #[test]
    fn values_must_not_run_into_each_other() {
        assert_eq!(
            refusal("{team}{req.id}"),
            "`{team}{req.id}` run into each other; separate them, as in `{team}:{req.id}`"
        );
        assert!(parse("{team}-{req.id}").is_ok());
    }

    #[test]
    fn control_characters_are_refused() {
        for literal in ["team\n", "x\u{7f}:{team}", "x:{team}\u{85}"] {
            assert!(refusal(literal).contains("control characters"));
        }
    }
}
