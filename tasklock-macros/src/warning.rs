//! Warnings on stable Rust, where a macro has no lint of its own: the generated code uses a deprecated item.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote};

/// A statement that does nothing, except that the compiler shows the message at these tokens of the user.
pub(crate) struct Warning {
    pub(crate) at: Span,
    pub(crate) message: String,
}

impl ToTokens for Warning {
    fn to_tokens(&self, tokens: &mut TokenStream) {
        let message = &self.message;
        let name = Ident::new("check_this_lock", Span::mixed_site().located_at(self.at));
        tokens.extend(quote!({
            #[deprecated = #message]
            const fn #name() {}
            #name();
        }));
    }
}
