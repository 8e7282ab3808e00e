//! Moves the parameters of a function into its body, so that they are dropped under the lock.
//!
//! The body is a `move` closure, which takes only the variables and fields that it uses. The rest would be dropped after
//! the release, although a destructor may write, as that of a `BufWriter` does. So the body begins with
//! `let _ = &parameter;` for each parameter. A closure drops its captures in the order of their first use, and a function
//! drops its last parameter first, so these statements are in reverse order.
//!
//! **Every function that compiles without this module must compile with it, and without a new warning.** So a parameter
//! stays outside if `on_error` needs it, or if an option may have moved it. A detached body also needs `Send` and
//! `'static`, and so has rules of its own: see [`carried`](crate::carried).

use std::ptr;

use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Block, Expr, FnArg, Macro, Meta, Pat, PatIdent, ReceiverKind, Signature, Stmt, Token};

use crate::attr::Args;
use crate::carried::{Carried, is_harmless, is_unused};
use crate::function::{Function, FutureFn, Kind};
use crate::key::{Access, Key};
use crate::moved::{is_used, mentions};
use crate::names::{Names, hidden};
use crate::types::has_no_effect_on_drop;

/// Methods that do not consume their receiver. A prefix proves nothing: `is_some_and` consumes it.
const BORROWING_METHODS: &str = "as_bytes as_deref as_path as_ref as_slice as_str clone display is_empty is_none is_some iter len to_owned to_string";

/// The code that may use the parameters, apart from the body.
pub(crate) struct Surroundings<'a> {
    args: &'a Args,
    values: Vec<&'a Access>,
    /// The generated check for suspicious attributes.
    probe: &'a TokenStream,
    /// Whether another macro will see the function, and may use its parameters.
    has_other_macro: bool,
}

impl<'a> Surroundings<'a> {
    pub(crate) fn new(
        function: &Function,
        args: &'a Args,
        keys: impl Iterator<Item = &'a Key>,
        probe: &'a TokenStream,
    ) -> Self {
        let is_built_in = |it: &Attribute| is_harmless(it) && !is_named(it, "instrument");
        let has_other_macro = !function.attrs.iter().all(is_built_in);
        Surroundings { args, values: keys.flat_map(Key::values).collect(), probe, has_other_macro }
    }

    fn mention(&self, name: &Ident) -> bool {
        self.args.terms().chain(self.args.on_error_call()).any(|option| names(option, name))
            || self.values.iter().any(|value| value.root() == name)
            || names(self.probe, name)
    }

    /// Whether the whole parameter is still there when the body starts, and is not needed afterwards.
    fn leave(&self, name: &Ident, body: &Block) -> bool {
        let mut search = MoveSearch { name, is_used_by_body: is_used(name, body), may_move: false };
        for option in self.args.terms() {
            // These options convert any type, also one that is not `Copy`.
            let is_converted =
                [&self.args.ttl, &self.args.wait].iter().any(|it| it.get().is_some_and(|it| ptr::eq(it, option)));
            if is_converted { search.visit_expr(option) } else { search.visit_borrowed(option) }
        }
        !search.may_move && !names(&self.args.on_error_call(), name)
    }

    /// Generates a variable that causes the warning about an unused parameter, because its capture counts as a use.
    pub(crate) fn warning_if_unused(&self, name: &Ident, body: &Block) -> Option<TokenStream> {
        // A name in capitals may be a constant, and a format string spells a raw name differently.
        let is_ordinary = name.to_string().starts_with(char::is_lowercase) && *name == name.unraw();
        let warns = is_ordinary && !self.has_other_macro && !self.mention(name) && is_unused(name, body);
        warns.then(|| quote!({ let #name = 0_u8; }))
    }
}

/// Finds the parameters to move into a body without `detach`, and gives each such `_` parameter a name.
pub(crate) fn capture(function: &mut Function, around: &Surroundings<'_>) -> Carried {
    let Function { attrs, sig, kind, .. } = function;
    let body = match &*kind {
        Kind::Async(body) | Kind::Sync(body) => body.to_token_stream(),
        Kind::Future(future) => future.body.to_token_stream(),
        Kind::AnyFuture(future) if around.args.blocking.is_given() => future.body.to_token_stream(),
        // The function drops its parameters when it returns the future, as it does without the macro.
        Kind::AnyFuture(_) => return Carried::default(),
    };
    let Ok(body) = syn::parse2::<Block>(body) else { return Carried::default() };
    let mut captures = Captures { around, body: &body, plain: plain_parameters(sig), statements: Vec::new() };
    let mut before_the_call = TokenStream::new();
    match kind {
        Kind::Future(future) => {
            if owns_receiver(sig) {
                before_the_call = captures.add_renamed_receiver(future);
            }
            captures.add_arguments(future);
            if future.future.capture.is_some() {
                captures.add_key_values();
            }
        }
        // That macro will turn the function into one that returns a future.
        _ if attrs.iter().any(|attribute| is_named(attribute, "async_recursion")) => captures.add_key_values(),
        _ => captures.add_signature(sig, attrs),
    }
    if !captures.statements.is_empty() {
        attrs.iter_mut().for_each(allow_instead_of_expecting_unused);
    }
    Carried { before_the_call, in_body: captures.statements.into_iter().rev().collect(), ..Carried::default() }
}

/// The statements that make the body capture parameters, in the order of their declarations.
struct Captures<'a> {
    around: &'a Surroundings<'a>,
    body: &'a Block,
    /// The parameters that may be dropped at any time.
    plain: Vec<Ident>,
    statements: Vec<TokenStream>,
}

impl Captures<'_> {
    fn add_signature(&mut self, sig: &mut Signature, of_function: &[Attribute]) {
        let owns_receiver = owns_receiver(sig);
        let may_rename = of_function.iter().all(is_harmless);
        for (index, input) in sig.inputs.iter_mut().enumerate() {
            match input {
                FnArg::Receiver(receiver) if owns_receiver => {
                    self.add(&Ident::new("self", receiver.self_token.span), &receiver.attrs);
                }
                FnArg::Typed(parameter) if !has_no_effect_on_drop(&parameter.ty) => {
                    if matches!(*parameter.pat, Pat::Wild(_)) && may_rename {
                        // In parentheses, or `#[tracing::instrument]` would record the parameter, and so require `Debug`.
                        let name = hidden(&format!("unnamed_{index}"));
                        *parameter.pat = Pat::Verbatim(quote!((#name)));
                        self.add(&name, &parameter.attrs);
                    }
                    self.visit_pat_mut(&mut parameter.pat);
                    parameter.attrs.iter_mut().for_each(allow_instead_of_expecting_unused);
                    self.add_pattern(&parameter.pat, &parameter.attrs);
                }
                _ => {}
            }
        }
    }

    /// Moves the `let __self = self;` of `#[async_trait]` out of the body, where it would be dropped before the other
    /// parameters. Returns that statement.
    fn add_renamed_receiver(&mut self, future: &mut FutureFn) -> TokenStream {
        let renamed = |(index, statement): (usize, &Stmt)| match statement {
            Stmt::Local(local) => bindings(&local.pat).pop().filter(|name| name == "__self").map(|name| (index, name)),
            _ => None,
        };
        let Some((index, name)) = self.body.stmts.iter().enumerate().find_map(renamed) else {
            return TokenStream::new();
        };
        let mut rest = self.body.stmts.clone();
        let statement = rest.remove(index);
        let span = future.body.span();
        future.body = Group::new(future.body.delimiter(), quote!(#(#rest)*));
        future.body.set_span(span);
        self.statements.push(quote!(let _ = &#name;));
        statement.into_token_stream()
    }

    /// Adds the parameters that the future takes with a `let`. Any other one might cost the future its `Send`, or make
    /// it borrow.
    fn add_arguments(&mut self, future: &FutureFn) {
        for statement in &future.arguments {
            if let Stmt::Local(local) = statement {
                self.add_pattern(&local.pat, &local.attrs);
            }
        }
    }

    /// Adds the parameters that a future takes only because they are values of the key.
    fn add_key_values(&mut self) {
        for value in self.around.values.iter().filter(|value| value.is_whole()) {
            if !names(self.body, value.root()) {
                self.add(value.root(), &[]);
            }
        }
    }

    fn add_pattern(&mut self, pattern: &Pat, attributes: &[Attribute]) {
        for name in bindings(pattern) {
            if self.add(&name, attributes) && attributes.is_empty() {
                self.statements.extend(self.around.warning_if_unused(&name, self.body));
            }
        }
    }

    /// Returns whether the body captures the parameter.
    fn add(&mut self, name: &Ident, attributes: &[Attribute]) -> bool {
        let is_captured = !self.plain.contains(name) && self.around.leave(name, self.body);
        if is_captured {
            let conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
            self.statements.push(quote!(#(#conditions)* let _ = &#name;));
        }
        is_captured
    }
}

/// Gives an unused name such as `_permit` the span of the macro, so that its capture does not trigger
/// `clippy::used_underscore_binding`.
impl VisitMut for Captures<'_> {
    fn visit_pat_ident_mut(&mut self, pattern: &mut PatIdent) {
        let name = &mut pattern.ident;
        if name.to_string().starts_with('_') && !names(self.body, name) && !self.around.mention(name) {
            name.set_span(Span::call_site().located_at(name.span()));
        }
        visit_mut::visit_pat_ident_mut(self, pattern);
    }
}

/// A captured parameter counts as used, which would leave its `#[expect(unused)]` unfulfilled.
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

/// Returns the variables of a pattern that own their values.
fn bindings(pattern: &Pat) -> Vec<Ident> {
    struct Owners(Vec<Ident>);
    impl Visit<'_> for Owners {
        fn visit_pat_ident(&mut self, pattern: &PatIdent) {
            if pattern.by_ref.is_none() {
                self.0.push(pattern.ident.clone());
            }
        }
    }
    let mut owners = Owners(Vec::new());
    owners.visit_pat(pattern);
    owners.0
}

fn plain_parameters(sig: &Signature) -> Vec<Ident> {
    let mut plain = Names::default();
    for input in &sig.inputs {
        match input {
            FnArg::Typed(parameter) if has_no_effect_on_drop(&parameter.ty) => plain.collect(&parameter.pat),
            FnArg::Receiver(it) if !owns_receiver(sig) => plain.params.push(Ident::new("self", it.self_token.span)),
            _ => {}
        }
    }
    plain.params
}

fn owns_receiver(sig: &Signature) -> bool {
    match sig.receiver().map(|receiver| &receiver.kind) {
        Some(ReceiverKind::Value) => true,
        Some(ReceiverKind::Typed(_, ty)) => !has_no_effect_on_drop(ty),
        _ => false,
    }
}

/// Whether the function is one like `Duration::from_secs`.
fn takes_numbers(function: &Expr) -> bool {
    let Expr::Path(function) = function else { return false };
    let mut names = function.path.segments.iter().rev().map(|segment| segment.ident.to_string());
    names.next().is_some_and(|name| name == "new" || name.starts_with("from_"))
        && names.next().is_some_and(|name| name == "Duration")
}

fn is_named(attribute: &Attribute, name: &str) -> bool {
    attribute.path().segments.last().is_some_and(|last| last.ident == name)
}

/// Whether the code contains the name, with or without `r#`.
fn names(code: &dyn ToTokens, name: &Ident) -> bool {
    mentions(code, name) || mentions(code, &name.unraw())
}

/// Searches an option for a move of the parameter or of a field. Without types, each use counts that is not known to
/// borrow or to copy.
struct MoveSearch<'a> {
    name: &'a Ident,
    /// No method can then have consumed the whole parameter.
    is_used_by_body: bool,
    may_move: bool,
}

impl MoveSearch<'_> {
    /// Searches an expression whose own value is only borrowed or copied.
    fn visit_borrowed(&mut self, expr: &Expr) {
        match expr {
            Expr::Path(_) => {}
            Expr::Field(field) => self.visit_borrowed(&field.base),
            Expr::Paren(inner) => self.visit_borrowed(&inner.expr),
            Expr::Group(inner) => self.visit_borrowed(&inner.expr),
            // A named argument of `format!`.
            Expr::Assign(argument) => self.visit_borrowed(&argument.right),
            _ => self.visit_expr(expr),
        }
    }

    fn only_borrows(&self, method: &str, receiver: &Expr) -> bool {
        let is_parameter = matches!(receiver, Expr::Path(receiver) if receiver.path.is_ident(self.name));
        // The body's use may be under a `cfg` that is off.
        let is_proven = is_parameter && self.is_used_by_body && !method.starts_with("into");
        is_proven || BORROWING_METHODS.split(' ').any(|name| name == method)
    }
}

impl Visit<'_> for MoveSearch<'_> {
    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::Reference(reference) => self.visit_borrowed(&reference.expr),
            Expr::Call(call) if takes_numbers(&call.func) => {
                call.args.iter().for_each(|number| self.visit_borrowed(number));
            }
            Expr::MethodCall(call) if self.only_borrows(&call.method.to_string(), &call.receiver) => {
                self.visit_borrowed(&call.receiver);
                call.args.iter().for_each(|argument| self.visit_expr(argument));
            }
            Expr::Path(_) | Expr::Closure(_) | Expr::Async(_) | Expr::Verbatim(_) => {
                self.may_move |= names(expr, self.name);
            }
            _ => visit::visit_expr(self, expr),
        }
    }

    fn visit_macro(&mut self, call: &Macro) {
        match call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated) {
            Ok(arguments) if call.path.is_ident("format") => arguments.iter().for_each(|it| self.visit_borrowed(it)),
            _ => self.may_move |= names(&call.tokens, self.name),
        }
    }
}
