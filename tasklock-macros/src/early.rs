//! Generates the body of a function that ends with an async block.
//!
//! That block gets the lock inside, like the body of an `async fn`, so keys and options see the variables before it. A future
//! that an earlier statement returns is wrapped, with the terms as they are before that statement.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Expr, Stmt, Type};

use crate::attr::OnError;
use crate::exits;
use crate::function::FutureFn;
use crate::key::Access;
use crate::locked::{Expansion, Terms};
use crate::moved::{may_move, mentions};
use crate::names::Names;
use crate::wrap::hidden;

/// The statements before the last block.
struct Statements<'a> {
    expansion: &'a Expansion,
    all: &'a [Stmt],
    returns: &'a Type,
    passes_lease: bool,
}

impl Expansion {
    pub(crate) fn future_at_the_end(&self, function: FutureFn) -> TokenStream {
        let FutureFn { mut before, boxed, future, arguments, mut body, returns } = function;
        let (cell, share_cell) = if boxed.is_some() { self.pass_lease(&mut before) } else { Default::default() };
        if let Some(name) = self.args.guard.get().filter(|_| !cell.is_empty()) {
            // Perhaps only an early future uses the lease.
            body = proc_macro2::Group::new(body.delimiter(), quote!(let _ = &#name; #body));
        }
        let (syn::ExprAsync { attrs, async_token, capture, .. }, locked) = (&future, self.locked(&body, true));
        let last = quote!(#(#attrs)* #async_token #capture { #(#arguments)* #locked });
        // Without a box, no other path can have the type of this block, except a call of the function itself.
        let Some(pin) = boxed else { return quote!(#(#before)* #last) };

        let early = Statements { expansion: self, all: &before, returns: &returns, passes_lease: !cell.is_empty() };
        let (krate, terms, future, pending) = (&self.krate, hidden("terms"), hidden("future"), hidden("pending"));
        let hides: Vec<_> = (0..before.len()).map(|index| early.hides_a_return(index)).collect();
        let settle = hides.contains(&true).then(|| quote!(*#pending = ::core::option::Option::None;));
        let statements = hides.iter().enumerate().map(|(index, hides)| {
            let statement = early.lock_returns(index, settle.as_ref());
            let evaluate = early.evaluate(index, "value").1;
            if *hides { quote!(*#pending = #evaluate; #statement #settle) } else { statement }
        });
        if settle.is_none() {
            return quote!(#cell #(#statements)* #pin(#last));
        }
        // A closure catches the `return` of another macro. Terms are pending while such a macro runs.
        let wrapped = self.wrap(&self.terms(), early.passes_lease);
        let (some, none) = (quote!(::core::option::Option::Some), quote!(::core::option::Option::None));
        let either = match early.is_opaque() {
            true => {
                quote!(#pin(async move { match #pending { #none => #future.await, #some(#terms) => #wrapped.await } }))
            }
            false => quote!(match #pending { #none => #future, #some(#terms) => #pin(#wrapped) }),
        };
        quote! {
            #cell
            let mut #pending = #none;
            let #future = #krate::__private::call::<#returns>({
                #share_cell
                let #pending = &mut #pending;
                move || { #(#statements)* #pin(#last) }
            });
            #either
        }
    }
}

impl Statements<'_> {
    /// Wraps the value of each `return` in the statement with this index.
    fn lock_returns(&self, index: usize, settle: Option<&TokenStream>) -> TokenStream {
        let Statements { expansion, returns, .. } = self;
        let (krate, args, mut statement) = (&expansion.krate, &expansion.args, self.all[index].clone());
        let (terms, future, early, copies) = (hidden("terms"), hidden("future"), hidden("early"), hidden("copies"));
        let needed = [args.key.get(), args.lock.get(), args.permits.get(), args.reentrant.get(), self.on_error()];
        let can_lock = !needed.into_iter().flatten().any(|option| self.is_undeclared(option, index));
        let (written, evaluate) = self.evaluate(index, "value_at_return");
        // The early future may move what `on_error` needs.
        let is_shared = |name: &Ident| {
            name != "self" && mentions(&statement, name) && self.on_error().is_some_and(|call| mentions(call, name))
        };
        let mut shared = expansion.variables(&self.all[..index]);
        shared.retain(is_shared);
        shared.sort();
        shared.dedup();
        let prepare = quote!(let #early = #evaluate; let #copies = (#(::core::clone::Clone::clone(&#shared),)*););
        // The branch may move a variable before it returns. But an option that moves one must wait for the `return`.
        let (before, at_return) = if self.may_move() { (None, Some(&prepare)) } else { (Some(&prepare), None) };
        let (wrapped, mut is_wrapped) = (expansion.wrap(&written, self.passes_lease), false);
        exits::for_each_return(&mut statement, |value| {
            let locked = if self.calls_itself(value) {
                return;
            } else if can_lock {
                is_wrapped = true;
                quote! {
                    #at_return
                    let #future: #returns = #value;
                    #settle
                    let (#(#shared,)*) = #copies;
                    match #early {
                        ::core::option::Option::None => #future,
                        ::core::option::Option::Some(#terms) => ::std::boxed::Box::pin(#wrapped),
                    }
                }
            } else {
                let warn = quote_spanned!(Span::mixed_site().located_at(value.span())=> returns_without_lock);
                quote!(#krate::__private::#warn(); #value)
            };
            *value = Expr::Verbatim(quote!({ #locked }));
        });
        let before = before.filter(|_| is_wrapped);
        quote!(#before #statement)
    }

    /// Returns the terms before the statement with this index, and an expression for an `Option` of their values. That is `None`
    /// if a value of the key gets its type only later. `method` is that of `Early` in the core.
    fn evaluate(&self, index: usize, method: &str) -> (Terms, TokenStream) {
        let Statements { expansion, .. } = self;
        let (krate, args, later) = (&expansion.krate, &expansion.args, Names::declared_by(&self.all[index..]));
        let (exists, terms) = (hidden("exists"), hidden("terms"));
        let mut written = expansion.terms_with(&|access: &Access| {
            let (method, reference) = (Ident::new(method, access.span), access.reference());
            match later.contains(access.root()) {
                true => quote!((&&&#krate::__private::Early(#reference)).#method(&mut #exists)),
                false => access.value(),
            }
        });
        // The locker has defaults for these.
        written.ttl = written.ttl.filter(|_| !args.ttl.get().is_some_and(|ttl| self.is_undeclared(ttl, index)));
        written.wait = written.wait.filter(|_| !args.wait.get().is_some_and(|wait| self.is_undeclared(wait, index)));
        let values = expansion.evaluate(&written);
        let evaluate = quote!({
            use #krate::__private::{EarlyKey as _, EarlyOther as _, EarlyPointer as _};
            let mut #exists = true;
            let #terms = #values;
            #exists.then_some(#terms)
        });
        (written, evaluate)
    }

    /// Whether another macro may return from the statement with this index, and a closure can catch that `return`.
    fn hides_a_return(&self, index: usize) -> bool {
        let variables = self.expansion.variables(self.all);
        exits::may_hide_a_return(&self.all[index])
            // The terms are evaluated twice, and `on_error` cannot reach into the closure.
            && !self.may_move()
            && !self.on_error().is_some_and(|call| variables.iter().any(|name| mentions(call, name)))
            && !self.options().any(|option| self.is_undeclared(option, index))
            && !exits::returned(self.all).iter().any(|value| self.calls_itself(value))
    }

    /// With `impl Future`, a call of the function itself has a type that nothing can wrap. Its future has a lock of its own.
    fn calls_itself(&self, value: &Expr) -> bool {
        self.is_opaque() && exits::calls(value, &self.expansion.name)
    }

    fn is_opaque(&self) -> bool {
        matches!(self.returns, Type::Infer(_))
    }

    /// Whether the option uses a variable that does not exist before the statement with this index.
    fn is_undeclared(&self, option: &Expr, index: usize) -> bool {
        let declared = self.expansion.variables(&self.all[..index]);
        Names::declared_by(&self.all[index..]).iter().any(|name| !declared.contains(name) && mentions(option, name))
    }

    fn may_move(&self) -> bool {
        self.options().any(|option| may_move(option, &self.expansion.variables(self.all)))
    }

    fn options(&self) -> impl Iterator<Item = &Expr> {
        let args = &self.expansion.args;
        [&args.key, &args.lock, &args.ttl, &args.wait, &args.permits, &args.reentrant]
            .into_iter()
            .filter_map(|option| option.get())
    }

    fn on_error(&self) -> Option<&Expr> {
        if let OnError::Call(call) = self.expansion.args.on_error.get()? { Some(call) } else { None }
    }
}
