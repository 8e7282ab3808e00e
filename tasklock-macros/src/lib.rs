//! The macros [`#[synchronized]`](macro@synchronized) and [`#[derive(LockKey)]`](macro@LockKey).
//!
//! Use them through the crate `tasklock`. The generated code needs that crate.

// The examples need `tasklock`, so `tests/macros` runs them. If `tasklock` were a dev-dependency here, cargo would
// build it a second time, for the host.

mod any_future;
mod attr;
mod ctxt;
mod derive;
mod early;
mod exits;
mod expand;
mod function;
mod key;
mod locked;
mod moved;
mod names;
mod parameters;
mod probe;
mod roles;
mod suspicious;
mod types;
mod vague;
mod wrap;

use proc_macro::TokenStream;

#[cfg_attr(not(doctest), doc = include_str!("synchronized.markdown"))]
#[proc_macro_attribute]
pub fn synchronized(args: TokenStream, item: TokenStream) -> TokenStream {
    expand::synchronized(args.into(), item.into()).into()
}

#[cfg_attr(not(doctest), doc = include_str!("lock_key.markdown"))]
#[proc_macro_derive(LockKey, attributes(lock_key))]
pub fn derive_lock_key(input: TokenStream) -> TokenStream {
    derive::lock_key(input.into()).into()
}
