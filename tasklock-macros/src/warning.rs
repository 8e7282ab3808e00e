//! Warnings on stable Rust, where a macro has no lint of its own: the generated code uses a deprecated item.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;

/// Returns a statement that does nothing, except that the compiler shows the message at these tokens of the user.
pub(crate) fn warn(at: Span, message: &str) -> TokenStream {
    let name = name_at(at);
    quote!({
        #[deprecated = #message]
        const fn #name() {}
        #name();
    })
}

/// As [`warn`], but only if `reference` points to a value that can name a lock. Otherwise the call finds the trait's method.
pub(crate) fn warn_if_key(at: Span, message: &str, reference: &TokenStream, krate: &TokenStream) -> TokenStream {
    let name = name_at(at);
    quote!({
        struct Value<'a, T: ?Sized>(&'a T);
        impl<T: #krate::LockKey + ?Sized> Value<'_, T> {
            #[deprecated = #message]
            const fn #name(&self) {}
        }
        trait Silent {
            fn #name(&self) {}
        }
        impl<T: ?Sized> Silent for Value<'_, T> {}
        Value(#reference).#name();
    })
}

fn name_at(span: Span) -> Ident {
    Ident::new("check_this_lock", Span::mixed_site().located_at(span))
}
