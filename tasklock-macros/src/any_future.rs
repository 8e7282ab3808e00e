//! Generates the body of a function that returns a future but does not end with an async block.
//!
//! The original body runs in a closure, which yields the future from every return path. The function returns a wrapper
//! that runs this future under the lock.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};

use crate::attr::OnError;
use crate::function::AnyFutureFn;
use crate::locked::Expansion;
use crate::names::hidden;

impl Expansion {
    /// Generates the new body of an `AnyFutureFn`. The key and options are evaluated from the arguments, as in an
    /// `async fn`.
    pub(crate) fn any_future(&self, function: &AnyFutureFn) -> TokenStream {
        let AnyFutureFn { body, returns, is_boxed } = function;
        let krate = &self.krate;
        let terms = hidden("terms");
        let future = hidden("future");
        let evaluate = self.evaluate(&self.terms());
        let boxed = |future| if *is_boxed { quote!(::std::boxed::Box::pin(#future)) } else { future };
        if self.args.blocking.is_given() {
            let (first, locked) = self.blocking_future(function);
            let locked = boxed(locked);
            return quote!(let #terms = #evaluate; #first #locked);
        }
        let mut statements = body.stmts.clone();
        let (cell, share_cell) = self.pass_lease(&mut statements);
        let passes_lease = !cell.is_empty();
        let mut held = self.run_future(&self.terms(), passes_lease);
        if !is_boxed {
            let error = hidden("error");
            held = quote! {
                match #krate::__private::check_boxed_body(&#future) {
                    ::core::result::Result::Ok(()) => #held,
                    ::core::result::Result::Err(#error) => ::core::result::Result::Err(#error),
                }
            };
        }
        let locked = boxed(self.future_of(&held, passes_lease));
        // The inner braces have the macro's span, so that no lint reports unnecessary braces.
        let inner = quote!({ #(#statements)* });
        let block = quote_spanned!(self.braces=> { #inner });
        // Box the future. Otherwise, each enclosing future would reserve space for its own copy.
        let store_once = (!is_boxed).then(|| quote!(let #future = ::std::boxed::Box::pin(#future);));
        quote! {
            #cell
            let #terms = #evaluate;
            let #future = #krate::__private::call::<#returns>({ #share_cell move || #block });
            #store_once
            #locked
        }
    }

    /// With `blocking`, the function makes its future under the lock, and the future acquires the lock again. Returns
    /// the statements that make the future, and the future that the function returns.
    fn blocking_future(&self, AnyFutureFn { body, returns, .. }: &AnyFutureFn) -> (TokenStream, TokenStream) {
        let lock = &self.lock;
        let future = hidden("future");
        let made = hidden("made");
        let error = hidden("error");
        let take = self.take_lock(&self.terms());
        let lease = self.lease();
        let edge = self.return_edge(Some(returns));
        let captures = &self.captures.in_body;
        let block = quote_spanned!(self.braces=> { #edge #captures #body });
        let first = quote! {
            #take
            let #made = #lock.blocking().synchronized_with(move |#lease| #block);
            let #made = ::core::result::Result::map(#made, ::std::boxed::Box::pin);
        };
        let held = self.run_future(&self.terms(), false);
        let held = quote! {
            match #made {
                ::core::result::Result::Ok(#future) => #held,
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
}
