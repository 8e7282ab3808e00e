//! Finds out which variables a piece of code uses or moves, such as arguments that both the body and `on_error` use.
//!
//! The body moves these arguments, so `on_error` can use them only if they are `Copy`. The compiler's own error would
//! point at generated code. Therefore, the expansion requires `Copy` of each argument found here, with a clear message.
//! Ambiguous uses are ignored.

use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::visit::{self, Visit};
use syn::{Block, Expr, ExprField, ExprPath, FnArg, Macro, PatIdent, Signature, Stmt};

use crate::names::Names;
use crate::types::borrows;

/// Returns the parameters that both `on_error` and the body use, each with the span of its use in `on_error`.
pub(crate) fn shared(on_error: &Expr, body: &Group, names: &Names) -> Vec<Ident> {
    let mut used = names.params.iter().filter_map(|param| {
        let mut uses = Uses::of(param);
        uses.visit_expr(on_error);
        let mut used = param.clone();
        used.set_span(uses.found()?.resolved_at(param.span()));
        Some((param, used))
    });
    let Some(first) = used.next() else {
        return Vec::new();
    };
    let Ok(body) = syn::parse2::<Block>(body.to_token_stream()) else {
        return Vec::new();
    };
    let in_body = |param| {
        let mut uses = Uses::of(param);
        uses.visit_block(&body);
        uses.found().is_some()
    };
    std::iter::once(first).chain(used).filter(|(param, _)| in_body(param)).map(|(_, used)| used).collect()
}

/// Whether this code contains the name, also in a format string.
pub(crate) fn mentions(code: &dyn ToTokens, name: &Ident) -> bool {
    code.to_token_stream().into_iter().any(|token| match token {
        TokenTree::Group(group) => mentions(&group.stream(), name),
        TokenTree::Ident(ident) => ident == *name,
        TokenTree::Literal(literal) => {
            [format!("{{{name}"), format!("{name}$")].iter().any(|it| literal.to_string().contains(it))
        }
        TokenTree::Punct(_) => false,
    })
}

/// Returns the index of the statement before which to insert `code`, so that its variables have not been moved yet.
///
/// This is normally `index`. It is lower if a variable is consumed and then declared again, as in
/// `let parsed = parse(team); let Some(team) = parsed else { … }`.
pub(crate) fn insertion_index(statements: &[Stmt], index: usize, code: &TokenStream) -> usize {
    let declared = |part: &[Stmt]| Names::declared_by(part).into_iter().filter(|name| mentions(code, name));
    let unchanged = (0..index).rev().take_while(|at| declared(&statements[*at..=*at]).next().is_none());
    let last_use = |name| unchanged.clone().find(|at| mentions(&statements[*at], &name));
    // Only a `let` counts as a move. Any other statement may have mutated the value instead.
    let may_move = |at: &usize| matches!(statements[*at], Stmt::Local(_));
    declared(&statements[index..]).filter_map(last_use).filter(may_move).min().unwrap_or(index)
}

/// Returns the parameters that the body uses and that borrow, each with its declaration.
pub(crate) fn borrowed<'a>(sig: &'a Signature, body: &Block) -> Vec<(Ident, &'a FnArg)> {
    let used_name = |input: &'a FnArg| {
        let mut names = Names::default();
        match input {
            FnArg::Receiver(_) if borrows(input) => names.params.push(Ident::new("self", Span::call_site())),
            FnArg::Typed(argument) if borrows(input) => names.collect(&argument.pat),
            _ => {}
        }
        Some((names.params.into_iter().find(|name| is_used(name, body))?, input))
    };
    sig.inputs.iter().filter_map(used_name).collect()
}

/// Whether the expression uses a variable with this name. A field, a module or a label in a macro does not count,
/// and neither does a closure's own parameter, as in `|error| Err(error)`.
pub(crate) fn is_named_in(name: &Ident, expr: &Expr) -> bool {
    let mut uses = Uses { counts_fields: true, ..Uses::of(name) };
    uses.visit_expr(expr);
    let mut inputs = Uses::of(name);
    if let Expr::Closure(closure) = expr {
        closure.inputs.iter().for_each(|input| inputs.visit_pat(input));
    }
    uses.used.is_some() && !inputs.hidden
}

/// Whether the body uses the parameter or one of its fields, and does not shadow it.
fn is_used(name: &Ident, body: &Block) -> bool {
    let mut uses = Uses { counts_fields: true, ..Uses::of(name) };
    uses.visit_block(body);
    uses.found().is_some()
}

/// Like [`is_used`], but also if the body shadows the parameter, because a use may come before that.
pub(crate) fn may_use(name: &Ident, body: &Block) -> bool {
    let mut uses = Uses { counts_fields: true, ..Uses::of(name) };
    uses.visit_block(body);
    uses.used.is_some()
}

/// Generates clones of the owned parameters that `key` passes to a function, as in `key_of(raw)`, and that `value`
/// needs later.
pub(crate) fn spare(key: Option<&Expr>, value: &Expr, names: &Names) -> TokenStream {
    let Some(Expr::Call(call)) = key else { return TokenStream::new() };
    let is_passed =
        |name: &Ident| call.args.iter().any(|arg| matches!(arg, Expr::Path(arg) if arg.path.is_ident(name)));
    let owned = names.declared.iter().filter(|(_, ty)| ty.references == 0).map(|(name, _)| name);
    let needed = owned.filter(|name| is_passed(name) && mentions(value, name));
    quote!(#(let #needed = ::core::clone::Clone::clone(&#needed);)*)
}

/// Whether the expression passes one of these variables to a function, or calls a method such as `into_string` on it.
pub(crate) fn may_move(expr: &Expr, variables: &[Ident]) -> bool {
    struct Calls<'a>(&'a [Ident], bool);
    impl Visit<'_> for Calls<'_> {
        fn visit_expr(&mut self, expr: &Expr) {
            let is_variable = |value: &Expr| {
                matches!(value, Expr::Path(_) | Expr::Field(_)) && self.0.iter().any(|name| mentions(value, name))
            };
            self.1 |= match expr {
                Expr::Call(call) => call.args.iter().any(is_variable),
                Expr::MethodCall(call) => {
                    let consumes = ["into", "unwrap", "expect", "map"]
                        .iter()
                        .any(|start| call.method.to_string().starts_with(start));
                    call.args.iter().any(is_variable) || consumes && is_variable(&call.receiver)
                }
                _ => false,
            };
            visit::visit_expr(self, expr);
        }
    }
    let mut calls = Calls(variables, false);
    calls.visit_expr(expr);
    calls.1
}

/// Finds uses of a whole variable. `req.id` does not count, because it moves only the field.
struct Uses {
    name: String,
    used: Option<Span>,
    /// A local binding has this name, so a use may mean that binding.
    hidden: bool,
    /// Whether a field access also counts as a use.
    counts_fields: bool,
}

impl Uses {
    fn of(param: &Ident) -> Self {
        Self { name: param.unraw().to_string(), used: None, hidden: false, counts_fields: false }
    }

    fn found(&self) -> Option<Span> {
        self.used.filter(|_| !self.hidden)
    }

    /// Searches the arguments of a macro, such as `println!("{name}")` or `warn!(%name)`.
    fn tokens(&mut self, tokens: TokenStream) {
        let mut tokens = tokens.into_iter().peekable();
        let mut after_dot = false;
        while let Some(token) = tokens.next() {
            let ends = if self.counts_fields { "=:" } else { ".=:" };
            let part =
                |next: Option<&TokenTree>| matches!(next, Some(TokenTree::Punct(p)) if ends.contains(p.as_char()));
            match &token {
                TokenTree::Group(group) => self.tokens(group.stream()),
                TokenTree::Ident(ident) if ident.unraw() == self.name && !after_dot && !part(tokens.peek()) => {
                    self.used = Some(ident.span());
                }
                TokenTree::Literal(literal) => {
                    let text = literal.to_string();
                    let name = &self.name;
                    if text.contains(&format!("{{{name}}}")) || text.contains(&format!("{{{name}:")) {
                        self.used = Some(literal.span());
                    }
                }
                _ => {}
            }
            // Two dots precede no field name. They may precede a variable of which only fields are used, as in `0..page.end`.
            let is_second_dot = after_dot && self.counts_fields;
            after_dot = !is_second_dot && matches!(&token, TokenTree::Punct(p) if p.as_char() == '.');
        }
    }
}

impl<'ast> Visit<'ast> for Uses {
    fn visit_expr_path(&mut self, path: &'ast ExprPath) {
        if path.path.get_ident().is_some_and(|ident| ident.unraw() == self.name) {
            self.used = Some(path.path.segments[0].ident.span());
        }
    }

    fn visit_expr_field(&mut self, field: &'ast ExprField) {
        if self.counts_fields || !matches!(*field.base, Expr::Path(_)) {
            visit::visit_expr_field(self, field);
        }
    }

    fn visit_macro(&mut self, call: &'ast Macro) {
        self.tokens(call.tokens.clone());
    }

    fn visit_pat_ident(&mut self, pattern: &'ast PatIdent) {
        self.hidden |= pattern.ident.unraw() == self.name;
        visit::visit_pat_ident(self, pattern);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function::{Function, Kind};

    fn shared_in(on_error: &str, body: &str) -> Vec<String> {
        let function: Function = syn::parse_str(&format!("async fn f(team: String, req: Req) {{ {body} }}")).unwrap();
        let names = function.names();
        let Kind::Async(body) = function.kind else { panic!("an async function") };
        let on_error = syn::parse_str(on_error).unwrap();
        shared(&on_error, &body, &names).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn finds_what_both_use() {
        for on_error in ["|_| team", "|e| warn!(%team, %e)", "|e| eprintln!(\"{team:?}: {e}\")", "|_| team.len()"] {
            for body in ["team", "print(&team)", "println!(\"{team}\")", "println!(\"{}\", team)", "S { team }"] {
                assert_eq!(shared_in(on_error, body), ["team"], "{on_error}, {body}");
            }
        }
        assert_eq!(shared_in("|_| (team, req)", "drop((req, team))"), ["team", "req"]);
    }

    #[test]
    fn in_doubt_finds_nothing() {
        for body in
            ["req.team", "req.id", "let team = 1; team", "println!(\"{}\", req.team)", "S { team: 1 }", "team!()"]
        {
            assert!(shared_in("|_| (team, req)", body).is_empty(), "{body}");
        }
        for on_error in ["|team| team", "drop", "|_| req.id"] {
            assert!(shared_in(on_error, "drop((team, req))").is_empty(), "{on_error}");
        }
    }
}
