//! Finds the places where a function returns.

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::visit_mut::{self, VisitMut};
use syn::{Block, Expr, Item, Macro, Stmt};

/// Macros of the standard library, `log` and `tracing` that never expand to a `return`. `error!` is omitted, because
/// users may define their own.
const NEVER_RETURN: &str = "assert assert_eq assert_ne cfg concat dbg debug debug_assert debug_assert_eq debug_assert_ne debug_span \
    env eprint eprintln error_span event format format_args info info_span log matches panic print println span stringify \
    todo trace trace_span unimplemented unreachable vec warn warn_span write writeln";

/// Calls `visit` with the value of each `return` of the function. Skips closures, async blocks and nested items.
pub(crate) fn for_each_return(statement: &mut Stmt, visit: impl FnMut(&mut Expr)) {
    struct Returns<F>(F);
    impl<F: FnMut(&mut Expr)> VisitMut for Returns<F> {
        fn visit_item_mut(&mut self, _: &mut Item) {}

        fn visit_expr_mut(&mut self, expr: &mut Expr) {
            if !matches!(expr, Expr::Closure(_) | Expr::Async(_)) {
                visit_mut::visit_expr_mut(self, expr);
            }
            if let Expr::Return(syn::ExprReturn { expr: Some(value), .. }) = expr {
                self.0(value);
            }
        }
    }
    Returns(visit).visit_stmt_mut(statement);
}

/// The values of all `return`s of the function.
pub(crate) fn returned(statements: &[Stmt]) -> Vec<Expr> {
    let mut values = Vec::new();
    for statement in statements {
        for_each_return(&mut statement.clone(), |value| values.push(value.clone()));
    }
    values
}

/// The values that a body may return: those of `return`, and those at the end of each branch.
pub(crate) fn values(body: &Block) -> Vec<Expr> {
    fn last(block: &Block) -> Option<Expr> {
        if let Stmt::Expr(value, None) = block.stmts.last()? { Some(value.clone()) } else { None }
    }
    let mut open = returned(&body.stmts);
    let mut values = Vec::new();
    open.extend(last(body));
    while let Some(value) = open.pop() {
        match value {
            Expr::If(branches) => {
                open.extend(last(&branches.then_branch));
                open.extend(branches.else_branch.map(|(_, otherwise)| *otherwise));
            }
            Expr::Match(branches) => open.extend(branches.arms.into_iter().map(|arm| *arm.body)),
            Expr::Block(block) => open.extend(last(&block.block)),
            value => values.push(value),
        }
    }
    values
}

/// Whether `value` is a call of a function or method with this name.
pub(crate) fn calls(value: &Expr, name: &str) -> bool {
    match value {
        Expr::MethodCall(call) => call.method == name,
        Expr::Call(call) => {
            matches!(&*call.func, Expr::Path(path) if path.path.segments.last().is_some_and(|last| last.ident == name))
        }
        _ => false,
    }
}

/// Whether the statement has a macro that may return from the function.
pub(crate) fn may_hide_a_return(statement: &Stmt) -> bool {
    fn is_harmless(name: &Ident) -> bool {
        NEVER_RETURN.split(' ').any(|known| name == known)
    }
    fn may_return(tokens: TokenStream) -> bool {
        let tokens: Vec<_> = tokens.into_iter().collect();
        (0..tokens.len()).any(|at| match &tokens[at..] {
            [TokenTree::Ident(name), TokenTree::Punct(bang), TokenTree::Group(_), ..] if bang.as_char() == '!' => {
                !is_harmless(name)
            }
            [TokenTree::Ident(word), ..] => word == "return",
            [TokenTree::Group(group), ..] => may_return(group.stream()),
            _ => false,
        })
    }
    struct Macros(bool);
    impl Visit<'_> for Macros {
        fn visit_item(&mut self, _: &Item) {}

        fn visit_expr(&mut self, expr: &Expr) {
            if !matches!(expr, Expr::Closure(_) | Expr::Async(_)) {
                visit::visit_expr(self, expr);
            }
        }

        fn visit_macro(&mut self, call: &Macro) {
            let is_known = call.path.segments.last().is_some_and(|last| is_harmless(&last.ident));
            self.0 |= !is_known || may_return(call.tokens.clone());
        }
    }
    let mut macros = Macros(false);
    macros.visit_stmt(statement);
    macros.0
}
