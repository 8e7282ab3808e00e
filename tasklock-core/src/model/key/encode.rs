//! How `#[synchronized]` and `#[derive(LockKey)]` write values into a key. The format must never change: two versions
//! of a service with different formats would not exclude each other.
//!
//! - A value is written as `Display` writes it, so that `format!` gives the key of a `#[synchronized]` function.
//!   Nothing is escaped: if values contain a separator, two calls may share a lock and one of them waits. Escaping
//!   would be worse: the function and a caller of `acquire` could get different keys, and would then run concurrently.
//! - A struct is its chosen fields in parentheses: `(tenant=acme;doc=7)`. Several values are joined by `;`.

use std::fmt::{Display, Write};

use super::name::{InvalidKey, Key};

/// A value that can be part of a key. Every type with [`Display`] has this trait. For a struct, write
/// `#[derive(LockKey)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used in a lock key",
    label = "neither `Display` nor `LockKey`",
    note = "name the field that identifies it, as in \"doc:{{doc.id}}\"",
    note = "or derive `LockKey`, and put `#[lock_key]` on the identifying fields: a field that changes would select a different lock"
)]
pub trait LockKey {
    /// Writes this value: call either [`value`](KeyWriter::value) once, or [`field`](KeyWriter::field) for each field.
    fn write_key(&self, out: &mut KeyWriter<'_>);
}

impl<T: Display + ?Sized> LockKey for T {
    fn write_key(&self, out: &mut KeyWriter<'_>) {
        out.value(self);
    }
}

/// Receives the parts of a [`LockKey`].
#[derive(Debug)]
pub struct KeyWriter<'a> {
    out: &'a mut String,
    items: usize,
    fields: bool,
}

impl KeyWriter<'_> {
    /// Writes one value, as `format!` would.
    pub fn value(&mut self, value: &(impl Display + ?Sized)) {
        if self.items > 0 {
            self.out.push(';');
        }
        self.items += 1;
        // Ignore an error of `Display`: its partial output still gives the same key for the same value.
        let _ = write!(self.out, "{value}");
    }

    /// Writes one field of a struct.
    pub fn field(&mut self, name: &str, value: &(impl LockKey + ?Sized)) {
        self.out.push(if self.items > 0 { ';' } else { '(' });
        self.fields |= self.items == 0;
        self.items += 1;
        self.out.push_str(name);
        self.out.push('=');
        write_value(self.out, value);
    }
}

fn write_value(out: &mut String, value: &(impl LockKey + ?Sized)) {
    let mut writer = KeyWriter { out, items: 0, fields: false };
    value.write_key(&mut writer);
    if writer.fields {
        out.push(')');
    }
}

/// Builds the key of one call of a `#[synchronized]` function.
#[derive(Debug, Default)]
#[must_use]
pub struct KeyBuilder(String);

impl KeyBuilder {
    /// Creates an empty key.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds text.
    pub fn text(mut self, text: &str) -> Self {
        self.0.push_str(text);
        self
    }

    /// Adds a value.
    pub fn value(mut self, value: &(impl LockKey + ?Sized)) -> Self {
        write_value(&mut self.0, value);
        self
    }

    /// Returns the key.
    ///
    /// # Errors
    ///
    /// [`InvalidKey`] if the key is empty or too long.
    pub fn finish(self) -> Result<Key, InvalidKey> {
        Key::new(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Doc {
        tenant: &'static str,
        number: u32,
    }

    impl LockKey for Doc {
        fn write_key(&self, out: &mut KeyWriter<'_>) {
            out.field("tenant", self.tenant);
            out.field("number", &self.number);
        }
    }

    fn key(value: &(impl LockKey + ?Sized)) -> String {
        KeyBuilder::new().text("x:").value(value).finish().unwrap().as_str().to_owned()
    }

    /// The expected texts must never change: see the header of this file.
    #[test]
    fn golden() {
        assert_eq!(key("a,b=c/d% Zoë"), "x:a,b=c/d% Zoë");
        assert_eq!(key(&7_u64), "x:7");
        assert_eq!(key(""), "x:");
        assert_eq!(key(&Doc { tenant: "acme", number: 7 }), "x:(tenant=acme;number=7)");
    }
}
