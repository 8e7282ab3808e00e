//! Generates the new function, which computes the key, acquires the lock and runs the body:
//!
//! ```text
//! async fn f(team: u32) -> R {
//!     let key = KeyBuilder::new().text("team=").value(team.as_lock_key()).finish(); // borrows the arguments
//!     let lock = key_lock(locker(), key);
//!     let held = lock.into_synchronized(move |lease| async move { body }).await; // moves them into the body
//!     held.unwrap_or_else(<R as Outcome>::refused)
//! }
//! ```

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::{LitStr, Type};

use crate::attr::Args;
use crate::ctxt::Ctxt;
use crate::function::{Function, Kind};
use crate::key::Key;
use crate::locked::{Answer, Expansion};
use crate::names::Names;
use crate::suspicious::Attribute;
use crate::{moved, parameters, vague};

/// Returns the function with its lock, or the original function with all errors.
pub(crate) fn synchronized(args: TokenStream, item: TokenStream) -> TokenStream {
    match try_synchronized(args, item.clone()) {
        Ok(function) => function,
        // Emit the original function too, or each of its callers would get an error as well.
        Err(errors) => {
            let errors = errors.into_compile_error();
            quote!(#errors #[allow(unused)] #item)
        }
    }
}

fn try_synchronized(args: TokenStream, item: TokenStream) -> syn::Result<TokenStream> {
    let mut function: Function = syn::parse2(item)?;
    let names = function.names();
    let mut cx = Ctxt::default();
    let args = Args::parse(args, &names, &mut cx);
    let mut parse = |literals: &[LitStr]| -> Vec<Key> {
        literals.iter().filter_map(|literal| Key::parse(literal, &names, &mut cx)).collect()
    };
    let keys = parse(&args.keys);
    let all = args.all.get().map(|literals| parse(literals));
    if !args.scope.is_given() {
        vague::check(&keys, &mut cx);
        all.iter().flatten().for_each(|key| vague::check(std::slice::from_ref(key), &mut cx));
    }
    let answer = Answer::of(&function);
    check(&function, &args, &answer, &mut cx);
    cx.finish()?;
    let probe =
        Attribute { args: &args, keys: &keys, all: all.as_deref().unwrap_or_default(), names: &names }.check()?;
    let key_values: Vec<_> = keys.iter().chain(all.iter().flatten()).flat_map(Key::values).collect();
    let captures = parameters::capture(&mut function, &args, &key_values);
    let expansion = Expansion {
        krate: args.krate(),
        lock: Ident::new("__tasklock_lock", Span::mixed_site()),
        name: function.sig.ident.unraw().to_string(),
        args,
        keys,
        all,
        answer,
        names,
        captures,
        braces: function.braces,
    };
    Ok(with_lock(&expansion, function, &probe))
}

/// Reports options that do not fit the function.
fn check(function: &Function, args: &Args, answer: &Answer, cx: &mut Ctxt) {
    let sig = &function.sig;
    if let Some(constness) = &sig.constness {
        cx.error(constness.span, "a `const fn` can't take a lock");
    }
    match (&function.kind, args.blocking.at()) {
        (Kind::Sync(body), None) if body.to_string().contains("block_on") => cx.error(
            sig.fn_token.span,
            "`#[synchronized]` requires an `async fn`: put it above `#[tokio::test]` or `#[tokio::main]`, which makes this one \
             synchronous",
        ),
        (Kind::Sync(_), None) if sig.constness.is_none() => cx.error(
            sig.fn_token.span,
            "`#[synchronized]` requires an `async fn`; a synchronous one needs `blocking`, and blocks its thread",
        ),
        (Kind::Async(_) | Kind::Future(_), Some(at)) => {
            cx.error(at, "`blocking` is for synchronous functions; this one is async")
        }
        _ => {}
    }
    if let (Some(at), false) = (args.early_return.at(), matches!(function.kind, Kind::Future(_))) {
        cx.error(
            at,
            "`early_return` is for a function that ends with `Box::pin(async …)`; here, every path has the lock",
        );
    }
    if args.detach.is_given() {
        check_owned(function, cx);
    }
    if !args.on_error.is_given() && !answer.silent {
        if answer.is_unit() {
            cx.error(
                answer.span,
                "`()` can't report a lock error: return a `Result`, leave `-> ()` out (the function then returns `Result<(), \
                 LockError>`), or add `on_error = …`",
            );
        } else if matches!(answer.ty, Some(Type::Never(_))) {
            cx.error(answer.span, "`!` can't report a lock error: add `on_error = …`");
        }
    }
}

/// Reports borrowed parameters, which cannot move into a detached body. The compiler reports borrows that the signature
/// hides.
fn check_owned(function: &Function, cx: &mut Ctxt) {
    let (body, replaced) = match &function.kind {
        Kind::Async(body) => (body, Vec::new()),
        Kind::Future(future) => (&future.body, Names::declared_by(&future.before)),
        Kind::AnyFuture(_) | Kind::Sync(_) => return,
    };
    let Ok(body) = syn::parse2(body.to_token_stream()) else { return };
    for (name, parameter) in moved::borrowed(&function.sig, &body) {
        let owned = if name == "self" { "`self: Arc<Self>`" } else { "an owned value, such as a `String` or an `Arc`" };
        let message = format!(
            "`{name}` borrows, but with `detach` the body may outlive its caller: take {owned}. If a trait fixes this signature, \
             put the attribute on a function that owns its arguments, and call that one"
        );
        if !replaced.contains(&name) {
            cx.push(syn::Error::new_spanned(parameter, message));
        }
    }
}

/// Generates the function with its new body.
fn with_lock(expansion: &Expansion, function: Function, probe: &TokenStream) -> TokenStream {
    let Function { attrs, vis, mut sig, inner_attrs, mut kind, .. } = function;
    if expansion.answer.silent && !expansion.args.on_error.is_given() {
        let krate = &expansion.krate;
        sig.output = syn::parse_quote_spanned! {sig.ident.span()=>
            -> ::core::result::Result<(), #krate::LockError>
        };
    }
    // Statements before the async block run in the function itself, so coverage needs the span of the user's braces
    // there, too.
    let has_own_statements = matches!(&kind, Kind::Future(function) if !function.before.is_empty());
    let items = if probe.is_empty() { Vec::new() } else { take_leading_items(&mut kind) };
    let body = match kind {
        Kind::Async(body) => expansion.locked(&body, true),
        Kind::Sync(body) => expansion.locked(&body, false),
        Kind::Future(function) => expansion.future_at_the_end(*function),
        Kind::AnyFuture(function) => expansion.any_future(&function),
    };
    let content = quote!(#(#inner_attrs)* #(#items)* #probe #body);
    let head = quote!(#vis #sig);
    if has_own_statements {
        let head = respan_first_token(head);
        return quote_spanned!(expansion.braces=> #(#attrs)* #head { #content });
    }
    quote!(#(#attrs)* #head { #content })
}

/// Removes and returns the items at the start of the function body. If they followed a generated statement,
/// they would trigger `clippy::items_after_statements`.
fn take_leading_items(kind: &mut Kind) -> Vec<syn::Stmt> {
    let Kind::Future(function) = kind else { return Vec::new() };
    let count = function.before.iter().take_while(|statement| matches!(statement, syn::Stmt::Item(_))).count();
    function.before.drain(..count).collect()
}

/// Gives the first token the macro's span. Lints such as `dead_code` skip a function whose first or last token is the
/// macro's, and programs with `deny(warnings)` rely on that.
fn respan_first_token(head: TokenStream) -> TokenStream {
    let mut tokens = head.into_iter();
    match tokens.next() {
        // The `$vis` of a declarative macro.
        Some(TokenTree::Group(group)) => respan_first_token(group.stream().into_iter().chain(tokens).collect()),
        Some(mut first) => {
            first.set_span(Span::call_site().located_at(first.span()));
            quote!(#first #(#tokens)*)
        }
        None => TokenStream::new(),
    }
}

#[cfg(test)]
mod tests;
