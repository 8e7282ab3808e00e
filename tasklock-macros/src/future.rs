//! Generates the body of a function that returns a future. The future runs under the lock, on whichever path it is returned.
//!
//! An async block at the end of the function gets the lock inside, like the body of an `async fn`. Every other future is wrapped:
//!
//! ```text
//! let terms = (key, ttl, …);  // before the future takes the arguments
//! let future = …;
//! Box::pin(async move { lock(terms).synchronized(future).await })
//! ```

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, Item, Stmt, Type};

use crate::attr::OnError;
use crate::exits;
use crate::function::{AnyFutureFn, FutureFn};
use crate::locked::{Expansion, Terms};
use crate::moved::{may_move, mentions};
use crate::names::Names;

/// A variable that the user's code cannot see.
fn hidden(name: &str) -> Ident {
    Ident::new(&format!("__tasklock_{name}"), Span::mixed_site())
}

impl Expansion {
    /// For a function that makes its future in any way. The terms come from the arguments, as in an `async fn`.
    pub(crate) fn any_future(&self, function: &AnyFutureFn) -> TokenStream {
        let AnyFutureFn { body, returns, is_boxed } = function;
        let (krate, terms, future) = (&self.krate, hidden("terms"), hidden("future"));
        let evaluate = self.evaluate(self.terms());
        let boxed = |future| if *is_boxed { quote!(::std::boxed::Box::pin(#future)) } else { future };
        if self.args.blocking.is_given() {
            let (first, locked) = self.blocking_future(function);
            let locked = boxed(locked);
            return quote!(let #terms = #evaluate; #first #locked);
        }
        let mut statements = body.stmts.clone();
        let (cell, share_cell) = self.pass_lease(&mut statements);
        let locked = boxed(self.wrap(!cell.is_empty()));
        quote! {
            #cell
            let #terms = #evaluate;
            let #future = #krate::__private::call::<#returns>({ #share_cell move || { #(#statements)* } });
            #locked
        }
    }

    /// For a function that ends with an async block. The terms may use what the statements before it have declared.
    pub(crate) fn future_at_the_end(&self, function: FutureFn) -> TokenStream {
        let FutureFn { mut before, boxed, future, arguments, body, returns } = function;
        let syn::ExprAsync { attrs, async_token, capture, .. } = &future;
        let locked = self.locked(&body, true);
        let last = quote!(#(#attrs)* #async_token #capture { #(#arguments)* #locked });
        let last = boxed.as_ref().map_or_else(|| last.clone(), |pin| quote!(#pin(#last)));
        let Some(returns) = returns else { return quote!(#(#before)* #last) };

        let (krate, terms, future, pending) = (&self.krate, hidden("terms"), hidden("future"), hidden("pending"));
        let guarded = self.statements_with_hidden_returns(&before);
        let (cell, share_cell) = self.pass_lease(&mut before);
        let wrapped = self.wrap(!cell.is_empty());
        let wrapped = quote!(::std::boxed::Box::pin(#wrapped));
        let settle = guarded.contains(&true).then(|| quote!(*#pending = ::core::option::Option::None;));
        let statements = before.into_iter().zip(&guarded).map(|(statement, is_guarded)| {
            let statement = self.lock_returns(statement, &returns, &quote!(#settle #wrapped));
            let evaluate = self.evaluate(self.terms());
            match is_guarded {
                true => quote!(*#pending = ::core::option::Option::Some(#evaluate); #statement #settle),
                false => statement,
            }
        });
        if settle.is_none() {
            return quote!(#cell #(#statements)* #last);
        }
        // A closure catches the `return` of another macro. Terms are pending while such a macro runs.
        quote! {
            #cell
            let mut #pending = ::core::option::Option::None;
            let #future = #krate::__private::call::<#returns>({
                #share_cell
                let #pending = &mut #pending;
                move || { #(#statements)* #last }
            });
            match #pending {
                ::core::option::Option::Some(#terms) => #wrapped,
                ::core::option::Option::None => #future,
            }
        }
    }

    /// Wraps the value of each `return` in this statement.
    fn lock_returns(&self, mut statement: Stmt, returns: &Type, wrapped: &TokenStream) -> TokenStream {
        let (terms, future, keys) = (hidden("terms"), hidden("future"), hidden("early_keys"));
        let mut written = self.terms();
        // The branch may move an argument before it returns. Only `key = …` waits for the `return`: it may move one itself.
        let early_keys = (!self.args.key.is_given()).then(|| std::mem::replace(&mut written.keys, quote!(#keys)));
        let (evaluate, mut is_found) = (self.evaluate(written), false);
        exits::for_each_return(&mut statement, |value| {
            *value = Expr::Verbatim(quote!({ let #terms = #evaluate; let #future: #returns = #value; #wrapped }));
            is_found = true;
        });
        let early_keys = early_keys.filter(|_| is_found).map(|built| quote!(let #keys = #built;));
        quote!(#early_keys #statement)
    }

    /// Says for each statement whether another macro may return from it, and the terms can be evaluated before it.
    fn statements_with_hidden_returns(&self, statements: &[Stmt]) -> Vec<bool> {
        let args = &self.args;
        let options = [&args.key, &args.lock, &args.ttl, &args.wait, &args.permits, &args.reentrant];
        let options: Vec<&Expr> = options.iter().filter_map(|option| option.get()).collect();
        let variables = self.variables(statements);
        // These terms are evaluated twice, and `on_error` cannot reach into the closure.
        let can_guard = !options.iter().any(|option| may_move(option, &variables))
            && !matches!(args.on_error.get(), Some(OnError::Call(call)) if variables.iter().any(|name| mentions(call, name)));
        let is_guarded = |(index, statement)| {
            let declared = self.variables(&statements[..index]);
            let mut later = variables.iter().filter(|name| !declared.contains(name));
            let is_early = later.any(|name| options.iter().any(|option| mentions(option, name)));
            can_guard && !is_early && exits::may_hide_a_return(statement)
        };
        statements.iter().enumerate().map(is_guarded).collect()
    }

    /// The parameters, and the variables that these statements declare.
    fn variables(&self, statements: &[Stmt]) -> Vec<Ident> {
        let mut names = Names { params: self.names.params.clone(), ..Names::default() };
        for statement in statements {
            if let Stmt::Local(local) = statement {
                names.collect(&local.pat);
            }
        }
        names.params.into_iter().chain(self.names.receiver.map(|span| Ident::new("self", span))).collect()
    }

    /// With `blocking`, the function makes its future under the lock, and the future acquires the lock again. Returns the
    /// statements that make the future, and the future that the function returns.
    fn blocking_future(&self, AnyFutureFn { body, returns, .. }: &AnyFutureFn) -> (TokenStream, TokenStream) {
        let (lock, future, made, error) = (&self.lock, hidden("future"), hidden("made"), hidden("error"));
        let (take, lease, edge) = (self.take_lock(&self.terms()), self.lease(), self.return_edge(Some(returns)));
        let first = quote!(#take let #made = #lock.blocking().synchronized_with(move |#lease| { #edge #body }););
        let (take, held) = (self.take_evaluated(), self.held(&quote!(_), &quote!(#future.await), true));
        let held = quote! {
            match #made {
                ::core::result::Result::Ok(#future) => { #take #held }
                ::core::result::Result::Err(#error) => ::core::result::Result::Err(#error),
            }
        };
        if !matches!(self.args.on_error.get(), Some(OnError::Call(_))) {
            let answer = self.answer(&held);
            return (first, quote!(async move { #answer }));
        }
        // Here, `on_error` returns what the function returns: a future.
        let refused = self.answer(&quote!(::core::result::Result::<#returns, _>::Err(#error)));
        let answer = quote! {
            async move {
                let #made = #held;
                match #made {
                    ::core::result::Result::Ok(#made) => #made,
                    ::core::result::Result::Err(#error) => #refused.await,
                }
            }
        };
        (first, answer)
    }

    /// Generates a tuple of the terms that borrows nothing. The default locker is no part of it: a `scope` may begin later.
    fn evaluate(&self, terms: Terms) -> TokenStream {
        let (krate, Terms { keys, locker, ttl, wait, permits, owner }) = (&self.krate, terms);
        let values = [
            locker,
            ttl.map(|ttl| quote!(::core::convert::Into::<#krate::Ttl>::into(#ttl))),
            wait.map(|wait| quote!(::core::convert::Into::<#krate::Wait>::into(#wait))),
            permits,
            owner.map(|owner| quote!(::std::string::ToString::to_string(#owner))),
        ];
        let values = values.into_iter().map(|value| value.unwrap_or_else(|| quote!(())));
        quote!((#keys, #(#values),*))
    }

    /// Generates the statement that makes the lock from the tuple of [`evaluate`](Self::evaluate).
    fn take_evaluated(&self) -> TokenStream {
        let (terms, written) = (hidden("terms"), self.terms());
        self.take_lock(&Terms {
            keys: quote!(#terms.0),
            locker: written.locker.map(|_| quote!(#terms.1)),
            ttl: written.ttl.map(|_| quote!(#terms.2)),
            wait: written.wait.map(|_| quote!(#terms.3)),
            permits: written.permits.map(|_| quote!(#terms.4)),
            owner: written.owner.map(|_| quote!(&#terms.5)),
        })
    }

    /// Generates a future that runs the hidden variable `future` under the lock of the hidden variable `terms`.
    fn wrap(&self, passes_lease: bool) -> TokenStream {
        let (future, cell, lease) = (hidden("future"), hidden("cell"), hidden("lease"));
        let share = passes_lease.then(|| quote!(let #cell = ::core::clone::Clone::clone(&#cell);));
        let held = match passes_lease {
            true => self.held(&quote!(#lease), &quote!(#cell.set(#lease); #future.await), true),
            false => self.held(&quote!(_), &quote!(#future.await), true),
        };
        let (take, answer) = (self.take_evaluated(), self.answer(&held));
        let locked = quote!(async move { #take #answer });
        share.map_or_else(|| locked.clone(), |share| quote!({ #share #locked }))
    }

    /// With `guard = name`, declares that name in each async block that uses it. The block exists before the lease does, so
    /// the lease comes through a cell. Returns the statements that declare and clone the cell, if a block needs it.
    fn pass_lease(&self, statements: &mut [Stmt]) -> (TokenStream, TokenStream) {
        struct Blocks<'a> {
            name: &'a Ident,
            is_found: bool,
        }
        impl VisitMut for Blocks<'_> {
            fn visit_item_mut(&mut self, _: &mut Item) {}

            fn visit_expr_mut(&mut self, expr: &mut Expr) {
                let Expr::Async(future) = expr else { return visit_mut::visit_expr_mut(self, expr) };
                let (name, cell) = (self.name, hidden("cell"));
                if mentions(future, name) {
                    future
                        .block
                        .stmts
                        .insert(0, syn::parse_quote!(#[allow(unused_variables)] let #name = #cell.get().await;));
                    *expr = Expr::Verbatim(quote!({ let #cell = ::core::clone::Clone::clone(&#cell); #future }));
                    self.is_found = true;
                }
            }
        }
        // Outside the last block, the name may mean a variable of the user.
        let Some(name) = self.args.guard.get().filter(|name| !self.variables(statements).contains(name)) else {
            return Default::default();
        };
        let mut blocks = Blocks { name, is_found: false };
        statements.iter_mut().for_each(|statement| blocks.visit_stmt_mut(statement));
        if !blocks.is_found {
            return Default::default();
        }
        let (krate, cell) = (&self.krate, hidden("cell"));
        let lease = if self.all.is_some() { quote!(::std::vec::Vec<#krate::Lease>) } else { quote!(#krate::Lease) };
        let declare = quote!(let #cell = #krate::__private::LeaseCell::<#lease>::empty(););
        (declare, quote!(let #cell = ::core::clone::Clone::clone(&#cell);))
    }
}
