//! An error that depends on a type, which a macro cannot see: the generated code uses a deprecated item if the type has a
//! trait.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;

/// Returns a no-op statement that makes the compiler show `message` as an error at the span `at`, if the target of
/// `reference` implements `LockKey`. Otherwise, the generated call resolves to a trait method that is not deprecated.
pub(crate) fn reject_if_key(at: Span, message: &str, reference: &TokenStream, krate: &TokenStream) -> TokenStream {
    let name = Ident::new("check_this_lock", Span::mixed_site().located_at(at));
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
        #[deny(deprecated)]
        Value(#reference).#name();
    })
}
