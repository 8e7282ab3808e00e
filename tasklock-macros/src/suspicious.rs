//! Rejects attributes that almost certainly do not lock what their author means.
//!
//! A rule accepts ambiguous cases. Each message offers a fix, and an *explicit* spelling that keeps the current key,
//! usually a raw string. If the fix would split one lock into many, the explicit spelling comes first, because users
//! follow the first suggestion.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::{Error, Expr, ExprLit, Lit, LitStr, Token};

use crate::attr::{Args, NESTING, Scope};
use crate::ctxt::Ctxt;
use crate::key::Key;
use crate::names::Names;
use crate::probe::reject_if_key;
use crate::roles::{self, words};

/// A quoted path counts as a field access if it ends in one of these words. Others, such as `"db.migrate"`, are
/// probably plain text.
const FIELDS: [&str; 8] = ["id", "uuid", "key", "name", "account", "team", "tenant", "user"];
/// Words that mark a pair as a range or a conversion, such as `from_date` and `to_date`. One lock is correct for such a
/// pair.
const RANGES: [&str; 9] = ["currency", "date", "day", "format", "lang", "language", "month", "time", "version"];
/// Words that mark a pair of plain names as two separate resources. Other pairs, such as
/// `"source_format", "target_format"`, may describe a single resource.
const TRANSFERS: [&str; 4] = ["account", "accounts", "payer", "wallet"];

const ALIKE: &str =
    "The word before the value names its kind, and all functions that lock such a value need that same key";

/// The parsed arguments of the macro.
pub(crate) struct Attribute<'a> {
    pub(crate) args: &'a Args,
    pub(crate) keys: &'a [Key],
    pub(crate) all: &'a [Key],
    pub(crate) names: &'a Names,
}

impl Attribute<'_> {
    /// Reports the mistakes. If one depends on a type, returns a statement that makes the compiler report it.
    pub(crate) fn check(&self) -> syn::Result<TokenStream> {
        let mut cx = Ctxt::default();
        let found = [self.one_owner(), self.braces_in_scope(), self.one_key_for_two(), self.role_in_key()];
        found.into_iter().flatten().for_each(|error| cx.push(error));
        cx.finish()?;
        self.quoted_key().unwrap_or_else(|| Ok(TokenStream::new()))
    }

    /// Fails if all calls for a key have the same owner: `reentrant = true`, `reentrant = "request"`, or
    /// `"account={id}", reentrant = id`.
    fn one_owner(&self) -> Option<Error> {
        let owner = self.args.reentrant.get()?;
        let example = || "request_id".to_owned();
        let (right, explicit) = match without_conversions(owner) {
            Expr::Lit(ExprLit { lit: Lit::Bool(value), .. }) => (example(), format!("\"{}\"", value.value)),
            Expr::Lit(ExprLit { lit: Lit::Int(value), .. }) => (example(), format!("\"{}\"", value.base10_digits())),
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => {
                let quoted = self.quoted_parameter(text)?;
                let own_value = quoted.values().map(|value| value.text.clone()).find(|value| !self.is_in_key(value));
                (own_value.unwrap_or_else(example), raw(text))
            }
            other if self.values_of(other)?.iter().all(|value| self.is_in_key(value)) => {
                let owner = path_of(other).unwrap_or_else(|| other.to_token_stream().to_string());
                (example(), format!("ToString::to_string(&{owner})"))
            }
            _ => return None,
        };
        let message = format!(
            "all calls for one key have this owner, so they do not exclude each other within a process. {NESTING}, as in \
             `reentrant = {right}`. To keep one owner for all calls, write `reentrant = {explicit}`"
        );
        Some(Error::new(owner.span(), message))
    }

    /// Rejects a constant key that names a parameter, such as `key = "team"`.
    fn quoted_key(&self) -> Option<syn::Result<TokenStream>> {
        let Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) = without_conversions(self.args.key.get()?) else {
            return None;
        };
        let quoted = self.quoted_parameter(text)?;
        let explicit = match quoted {
            Key::Param(_) => raw(text),
            // A bare literal with braces is an error.
            Key::Template(_) => format!("String::from({})", raw(text)),
        };
        let message = format!(
            "this key is a constant string, although it names a parameter. To keep one lock, so that all calls exclude each other, \
             write `key = {explicit}`. To exclude only calls and other functions that lock an equal value, write \
             `#[synchronized({:?})]`, without `key =`",
            text.value()
        );
        match quoted {
            // `key = "config"` is sound if that parameter could not be a key anyway. A field's type is not tested,
            // because the field may not exist.
            Key::Param(value) if !value.text.contains('.') => {
                let condition = self.names.condition_of(value.root())?;
                let probe =
                    reject_if_key(text.span(), &message, &value.reference(&self.args.krate()), &self.args.krate());
                Some(Ok(quote!(#condition #probe)))
            }
            _ => Some(Err(Error::new(text.span(), message))),
        }
    }

    /// Rejects a placeholder in a scope, such as `scope = "{tenant}"`, which is not expanded.
    fn braces_in_scope(&self) -> Option<Error> {
        let scope = self.scope()?;
        self.quoted_parameter(scope).filter(|quoted| matches!(quoted, Key::Template(_)))?;
        let in_scope = |key: String| format!("{}/{key}", scope.value());
        let right = match (self.keys, self.all) {
            ([], []) => format!("key = format!({:?})", in_scope("…".to_owned())),
            (keys, []) => format!("{:?}", in_scope(joined(keys))),
            (_, keys) => all(keys.iter().map(Key::template).map(in_scope)),
        };
        let message = format!(
            "`scope` is not a template, so these braces stay in the key. To keep this key, so that calls exclude each other whatever \
             that value is, write `scope = {}`. To let calls with different values run at the same time, write \
             `#[synchronized({right})]`, without `scope`",
            raw(scope)
        );
        Some(Error::new(scope.span(), message))
    }

    /// Fails if two resources form a single key, as in `"account={from}", "account={to}"`.
    fn one_key_for_two(&self) -> Option<Error> {
        let Args { shared, permits, reentrant, blocking, .. } = self.args;
        // With readers or permits, one key per pair is reasonable, for example to limit the concurrency of each route.
        if shared.is_given() || permits.is_given() {
            return None;
        }
        let (pair, at) = pairs(self.keys).find(|(pair, _)| self.are_separate_resources(*pair))?;
        let others = || self.keys.iter().filter(|key| !is_one_of(pair, key)).map(Key::template);
        let own_key = |key| others().chain([self.without_role(pair, key)]).collect::<Vec<_>>().join(",");
        let [first, second] = pair.map(own_key);
        let right = if reentrant.is_given() || blocking.is_given() {
            format!("Acquire {first:?} and {second:?} with `Locker::all` instead")
        } else {
            format!("Write `{}`", all([first, second]))
        };
        let message = format!(
            "these values form one key, so two calls that share only one of them run at the same time. {right}. {ALIKE}. To keep \
             one lock for each pair, write `{:?}`",
            joined(self.keys)
        );
        Some(Error::new(at, message))
    }

    /// Fails if the keys of `all` contain their roles, as in `all("from_account", "to_account")`.
    fn role_in_key(&self) -> Option<Error> {
        let has_roles = |[one, other]: [&Key; 2]| roles::are_pair(&one.text(), &other.text());
        let (pair, at) = pairs(self.all).find(|(pair, _)| has_roles(*pair))?;
        if self.args.all.get()?.iter().any(is_raw) {
            return None;
        }
        let corrected = |key| if is_one_of(pair, key) { self.without_role(pair, key) } else { key.template() };
        let explicit: Vec<_> = self.args.all.get()?.iter().map(raw).collect();
        let message = format!(
            "the role is part of these keys, so one value has two locks, and calls that swap the roles run at the same time. \
             Write `{}`. {ALIKE}. To keep a lock for each role, write `all({})`",
            all(self.all.iter().map(corrected)),
            explicit.join(", ")
        );
        Some(Error::new(at, message))
    }

    fn are_separate_resources(&self, [one, other]: [&Key; 2]) -> bool {
        let context =
            format!("{} {} {}", one.template(), other.template(), self.scope().map(LitStr::value).unwrap_or_default());
        let mentions = |list: &[&str]| words(&context).any(|word| list.contains(&word));
        let names_one_kind = one.text() == other.text() && words(&one.text()).next().is_some();
        !mentions(&RANGES) && (names_one_kind || mentions(&TRANSFERS))
    }

    /// Returns a template for `key` without its role, so that both keys of the pair have the same fixed text.
    fn without_role(&self, [one, other]: [&Key; 2], key: &Key) -> String {
        if one.text() == other.text() {
            return key.template();
        }
        let kind = roles::kind_in(&one.text()).map(str::to_owned).or(self.scope().map(LitStr::value));
        let values: Vec<_> = key.values().map(|value| format!("{{{}}}", value.text)).collect();
        // Other functions of this user probably have the same separator.
        let template = key.template();
        let before_value = template.split('{').next().and_then(|text| text.chars().next_back());
        let separator = before_value.filter(|last| !last.is_alphanumeric()).unwrap_or('=');
        format!("{}{separator}{}", kind.as_deref().unwrap_or("thing"), values.join(","))
    }

    fn scope(&self) -> Option<&LitStr> {
        if let Scope::Name(name) = self.args.scope.get()? { Some(name) } else { None }
    }

    /// Returns the key that this text would be as the first argument of the macro.
    fn quoted_parameter(&self, text: &LitStr) -> Option<Key> {
        let key = self.parse(text).filter(|_| !is_raw(text))?;
        let Key::Param(value) = &key else { return Some(key) };
        let ends_in_field = words(&value.text).last().is_some_and(|word| FIELDS.contains(&word));
        (!value.text.contains('.') || value.root() == "self" || ends_in_field).then_some(key)
    }

    fn parse(&self, text: &LitStr) -> Option<Key> {
        Key::parse(text, self.names, &mut Ctxt::default())
    }

    fn is_in_key(&self, path: &str) -> bool {
        let of_expression = self.args.key.get().and_then(|key| self.values_of(key)).unwrap_or_default();
        let of_literals = self.keys.iter().flat_map(Key::values).map(|value| &value.text);
        of_literals.chain(&of_expression).any(|value| value == path)
    }

    /// Returns the parameters and fields that an expression formats, or `None` if it may depend on anything else.
    fn values_of(&self, expression: &Expr) -> Option<Vec<String>> {
        let template = match without_conversions(expression) {
            Expr::Macro(call) if call.mac.path.is_ident("format") => {
                let arguments = call.mac.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated).ok()?;
                let Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) = arguments.first()? else { return None };
                let inline = |text: String, value| Some(text.replacen("{}", &format!("{{{}}}", path_of(value)?), 1));
                arguments.iter().skip(1).try_fold(text.value(), inline)?
            }
            other => path_of(other)?,
        };
        let key = self.parse(&LitStr::new(&template, Span::call_site()))?;
        Some(key.values().map(|value| value.text.clone()).collect())
    }
}

/// Returns the pairs of keys that differ only in a role, each with the span of its second key.
fn pairs(keys: &[Key]) -> impl Iterator<Item = ([&Key; 2], Span)> {
    let all = keys.iter().flat_map(move |one| keys.iter().map(move |other| [one, other]));
    let found = all.filter(|[one, other]| roles::are_pair(&one.template(), &other.template()));
    found.filter_map(|pair| Some((pair, pair[1].values().next()?.span)))
}

fn is_one_of(pair: [&Key; 2], key: &Key) -> bool {
    pair.iter().any(|member| std::ptr::eq(*member, key))
}

/// Strips conversions that do not change how a value is formatted, such as `&` and `.clone()`.
fn without_conversions(expression: &Expr) -> &Expr {
    const METHODS: [&str; 4] = ["as_str", "clone", "to_owned", "to_string"];
    match expression {
        Expr::Group(group) => without_conversions(&group.expr),
        Expr::Reference(reference) => without_conversions(&reference.expr),
        Expr::MethodCall(call) if METHODS.iter().any(|name| call.method == name) => without_conversions(&call.receiver),
        other => other,
    }
}

/// Returns the text of a path such as `req.id`.
fn path_of(expression: &Expr) -> Option<String> {
    match without_conversions(expression) {
        Expr::Path(path) => path.path.get_ident().map(ToString::to_string),
        Expr::Field(field) => Some(format!("{}.{}", path_of(&field.base)?, field.member.to_token_stream())),
        _ => None,
    }
}

fn is_raw(text: &LitStr) -> bool {
    text.token().to_string().starts_with('r')
}

fn raw(text: &LitStr) -> String {
    format!("r\"{}\"", text.value())
}

/// Returns one template for the key that these literals form together.
fn joined(keys: &[Key]) -> String {
    keys.iter().map(Key::template).collect::<Vec<_>>().join(",")
}

fn all(templates: impl IntoIterator<Item = String>) -> String {
    let quoted: Vec<_> = templates.into_iter().map(|template| format!("{template:?}")).collect();
    format!("all({})", quoted.join(", "))
}
