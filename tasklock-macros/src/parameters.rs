//! Moves the parameters of a function into its body, so that they are dropped under the lock.
//!
//! **The body takes each owned parameter, unless `on_error` names it.** A `mut` parameter, or one of a detached body, is
//! taken even then if the body needs it. Otherwise the body would change copies of its fields, or outlive the rest of it.
//!
//! The macro sees no types, and does not guess. If an option or `on_error` needs a parameter that the body has taken, or a
//! detached body cannot own it, the compiler reports an error. Three kinds of parameters are exempt:
//!
//! - A parameter whose type shows that its drop has no effect, such as `&str` or `String`.
//! - With `detach`, a parameter whose type shows a lifetime, because no task can own it.
//! - In a function that returns a future, a parameter that the future does not take anyway. Taking it could cost the
//!   future its `Send`, or make it borrow.
//!
//! The body is a `move` closure, which takes only the variables and fields that it uses. So it begins with
//! `let _ = &parameter;` for each parameter. A closure drops its captures in the order of their first use, and a function
//! drops its last parameter first, so these statements are in reverse order.

use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::visit::Visit;
use syn::visit_mut::VisitMut;
use syn::{Attribute, Block, FnArg, Meta, Pat, PatIdent, ReceiverKind, Signature, Stmt};

use crate::attr::Args;
use crate::function::{Function, FutureFn, Kind};
use crate::key::Access;
use crate::moved::{is_named_in, may_use, mentions};
use crate::names::{Names, hidden};
use crate::types::{borrows, has_no_effect_on_drop};

/// The name that `#[async_trait]` gives to `self` in the body.
const RENAMED_SELF: &str = "__self";

/// The generated statements that move parameters into a body.
#[derive(Default)]
pub(crate) struct Captures {
    /// Statements that run after the key is computed, and before the lock is acquired.
    pub(crate) before_the_call: TokenStream,
    /// Statements at the start of the body.
    pub(crate) in_body: TokenStream,
}

/// A variable that owns a parameter, or a part of one.
struct Variable {
    name: Ident,
    is_mut: bool,
    /// The attributes of its declaration.
    attrs: Vec<Attribute>,
}

/// Returns the statements that move the parameters into the body, and gives each `_` parameter a name.
pub(crate) fn capture(function: &mut Function, args: &Args, key_values: &[&Access]) -> Captures {
    let Function { attrs, sig, kind, .. } = function;
    let mut captures = Captures::default();
    let Some(body) = locked_block(kind, args) else { return captures };
    let is_mentioned = |name: &Ident| {
        let mut options = args.terms().chain(args.on_error_call());
        contains(&body, name)
            || key_values.iter().any(|value| value.root() == name)
            || options.any(|option| contains(option, name))
    };
    let is_needed = |name: &Ident| may_use(name, &body) || is_guard(name);

    if !matches!(kind, Kind::Future(_)) {
        prepare_signature(sig, &is_mentioned);
    }
    let mut variables: Vec<_> = sig.inputs.iter().flat_map(|parameter| declared_by(parameter, args)).collect();
    if let Kind::Future(future) = kind {
        if let Some(receiver) = variables.first_mut().filter(|variable| variable.name == "self") {
            captures.before_the_call = take_renamed_self(future, &body, receiver);
        }
        // An `async move` block takes a value of the key, even if the body does not use it.
        let is_moved_for_key = |name: &Ident| {
            let is_key = key_values.iter().any(|value| value.is_whole() && value.root() == name);
            is_key && future.future.capture.is_some() && !contains(&body, name)
        };
        // A guard, or the rest of a used parameter, would otherwise be dropped while a detached body runs.
        let must_outlive_caller = |name: &Ident| args.detach.is_given() && is_needed(name);
        variables.retain(|Variable { name, .. }| {
            name == RENAMED_SELF || is_moved_for_key(name) || must_outlive_caller(name)
        });
        variables.extend(future.arguments.iter().filter_map(|statement| rebound_by(statement, sig, args)).flatten());
    }
    if let Some(on_error) = args.on_error_call() {
        variables.retain(|Variable { name, is_mut, .. }| {
            let must_be_whole = *is_mut || args.detach.is_given();
            must_be_whole && is_needed(name) || !is_named_in(name, on_error)
        });
    }

    if !variables.is_empty() {
        attrs.iter_mut().for_each(allow_instead_of_expecting_unused);
    }
    for Variable { name, attrs, .. } in variables.iter().rev() {
        let conditions = attrs.iter().filter(|attribute| attribute.path().is_ident("cfg"));
        captures.in_body.extend(quote!(#(#conditions)* let _ = &#name;));
        // The capture counts as a use, so another variable must cause the warning about an unused parameter. A name in
        // capitals may be a constant, and an attribute may allow the lint.
        let is_ordinary = name != "self" && name.to_string().starts_with(char::is_lowercase) && attrs.is_empty();
        if is_ordinary && !is_mentioned(name) {
            captures.in_body.extend(quote!({ let #name = 0_u8; }));
        }
    }
    captures
}

/// Returns the user's block that becomes the `move` closure, if there is one.
fn locked_block(kind: &Kind, args: &Args) -> Option<Block> {
    match kind {
        Kind::Async(body) | Kind::Sync(body) => syn::parse2(body.to_token_stream()).ok(),
        Kind::Future(future) => syn::parse2(future.body.to_token_stream()).ok(),
        Kind::AnyFuture(future) if args.blocking.is_given() => Some(future.body.clone()),
        // The function drops its parameters when it returns the future, as it does without the macro.
        Kind::AnyFuture(_) => None,
    }
}

/// Rewrites the parameters so that the body can capture each of them, and so that no lint reports the capture.
fn prepare_signature(sig: &mut Signature, is_mentioned: &dyn Fn(&Ident) -> bool) {
    /// Gives an unused name such as `_permit` the span of the macro, which `clippy::used_underscore_binding` skips.
    struct Guards<'a>(&'a dyn Fn(&Ident) -> bool);
    impl VisitMut for Guards<'_> {
        fn visit_pat_ident_mut(&mut self, PatIdent { ident: name, .. }: &mut PatIdent) {
            let Guards(is_mentioned) = self;
            if is_guard(name) && !is_mentioned(name) {
                name.set_span(Span::call_site().located_at(name.span()));
            }
        }
    }
    for (index, parameter) in sig.inputs.iter_mut().enumerate() {
        if let FnArg::Typed(parameter) = parameter
            && !has_no_effect_on_drop(&parameter.ty)
        {
            if matches!(*parameter.pat, Pat::Wild(_)) {
                // In parentheses, or `#[tracing::instrument]` would record the parameter, and so require `Debug`.
                let name = hidden(&format!("unnamed_{index}"));
                *parameter.pat = syn::parse_quote!((#name));
            }
            Guards(is_mentioned).visit_pat_mut(&mut parameter.pat);
            parameter.attrs.iter_mut().for_each(allow_instead_of_expecting_unused);
        }
    }
}

/// Returns the variables that a parameter declares, unless they are exempt.
fn declared_by(parameter: &FnArg, args: &Args) -> Vec<Variable> {
    let variables = match parameter {
        FnArg::Receiver(receiver) => vec![Variable {
            name: Ident::new("self", receiver.self_token.span),
            is_mut: receiver.mutability.is_some(),
            attrs: receiver.attrs.clone(),
        }],
        FnArg::Typed(typed) => owners(&typed.pat, &typed.attrs),
    };
    unless_exempt(variables, parameter, args)
}

/// Returns the variables of a statement that rebinds a parameter inside a future, such as `let Path(id) = __arg1;`,
/// unless they are exempt.
fn rebound_by(statement: &Stmt, sig: &Signature, args: &Args) -> Option<Vec<Variable>> {
    let Stmt::Local(local) = statement else { return None };
    let value = &local.init.as_ref()?.expr;
    let parameter = sig.inputs.iter().find(|parameter| match parameter {
        FnArg::Typed(typed) => owners(&typed.pat, &[]).iter().any(|variable| mentions(value, &variable.name)),
        FnArg::Receiver(_) => false,
    })?;
    Some(unless_exempt(owners(&local.pat, &local.attrs), parameter, args))
}

/// Returns those variables of a parameter that its type does not exempt from the rule.
fn unless_exempt(mut variables: Vec<Variable>, parameter: &FnArg, args: &Args) -> Vec<Variable> {
    let has_no_effect = match parameter {
        FnArg::Typed(typed) => has_no_effect_on_drop(&typed.ty),
        FnArg::Receiver(receiver) => match &receiver.kind {
            ReceiverKind::Typed(_, ty) => has_no_effect_on_drop(ty),
            kind => matches!(kind, ReceiverKind::Reference(..)),
        },
    };
    // A borrowed guard is not exempt, because an error is better than a body that runs without its guard.
    let stays_with_caller = |name: &Ident| args.detach.is_given() && borrows(parameter) && !is_guard(name);
    variables.retain(|variable| !has_no_effect && !stays_with_caller(&variable.name));
    variables
}

/// Removes the `let __self = self;` of `#[async_trait]` from the body, where it would be dropped before the other
/// parameters. Returns that statement, and gives `receiver` the new name.
fn take_renamed_self(future: &mut FutureFn, body: &Block, receiver: &mut Variable) -> TokenStream {
    let renames = |statement: &Stmt| Names::declared_by(std::slice::from_ref(statement)) == [RENAMED_SELF];
    let (renaming, rest): (Vec<_>, Vec<_>) = body.stmts.iter().cloned().partition(renames);
    if let Some(name) = Names::declared_by(&renaming).pop() {
        receiver.name = name;
        let span = future.body.span();
        future.body = Group::new(future.body.delimiter(), quote!(#(#rest)*));
        future.body.set_span(span);
    }
    quote!(#(#renaming)*)
}

/// Returns the variables of a pattern that own their values.
fn owners(pattern: &Pat, attrs: &[Attribute]) -> Vec<Variable> {
    struct Owners(Vec<PatIdent>);
    impl Visit<'_> for Owners {
        fn visit_pat_ident(&mut self, pattern: &PatIdent) {
            if pattern.by_ref.is_none() {
                self.0.push(pattern.clone());
            }
        }
    }
    let mut owners = Owners(Vec::new());
    owners.visit_pat(pattern);
    let variable = |it: PatIdent| Variable { name: it.ident, is_mut: it.mutability.is_some(), attrs: attrs.to_vec() };
    owners.0.into_iter().map(variable).collect()
}

/// Whether the name is one like `_permit`. Names with two underscores come from macros.
fn is_guard(name: &Ident) -> bool {
    name.to_string().strip_prefix('_').is_some_and(|rest| !rest.starts_with('_'))
}

/// Turns `#[expect(unused…)]` into `#[allow]`, because a captured parameter counts as used.
fn allow_instead_of_expecting_unused(attribute: &mut Attribute) {
    let Meta::List(list) = &mut attribute.meta else { return };
    if !list.tokens.to_string().contains("unused") {
        return;
    }
    if list.path.is_ident("expect") {
        list.path = syn::parse_quote!(allow);
    } else if list.path.is_ident("cfg_attr") {
        let allowing = |token| match token {
            TokenTree::Ident(name) if name == "expect" => Ident::new("allow", name.span()).into(),
            token => token,
        };
        list.tokens = list.tokens.clone().into_iter().map(allowing).collect();
    }
}

/// Whether the code contains the name, with or without `r#`.
fn contains(code: &dyn ToTokens, name: &Ident) -> bool {
    mentions(code, name) || mentions(code, &name.unraw())
}
