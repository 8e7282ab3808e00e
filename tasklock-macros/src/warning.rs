//! Warnings on stable Rust, where a macro has no lint of its own: the generated code uses a deprecated item.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;

/// Returns a no-op statement that makes the compiler show `message` as a warning at the span `at`.
pub(crate) fn warn(at: Span, message: &str) -> TokenStream {
    let name = name_at(at);
    quote!({
        #[deprecated = #message]
        const fn #name() {}
        #name();
    })
}

/// Like [`warn`], but only warns if the target of `reference` implements `LockKey`. Otherwise, the generated call
/// resolves to a trait method that is not deprecated.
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
