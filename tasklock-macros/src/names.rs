//! The names that a key may start with, and their declared types. Also the names of generated variables.

use proc_macro2::{Ident, Span, TokenStream};
use quote::ToTokens;
use syn::visit::{self, Visit};
use syn::{FnArg, Pat, PatIdent, Signature, Stmt, Type};

#[derive(Default)]
pub(crate) struct Names {
    pub(crate) params: Vec<Ident>,
    /// The number of `params` that the signature binds. `#[async_trait]` binds the rest inside its future.
    pub(crate) in_signature: usize,
    pub(crate) receiver: Option<Span>,
    /// Types of the parameters that are a plain name, not a pattern.
    pub(crate) declared: Vec<(Ident, Declared)>,
    /// The `#[cfg]` attributes of each conditional parameter. A macro sees such a parameter even if it is disabled.
    pub(crate) conditions: Vec<(Ident, TokenStream)>,
}

/// The declared type of a parameter.
#[derive(Clone, Copy, Default)]
pub(crate) struct Declared {
    /// Number of references around the type.
    pub(crate) references: usize,
    /// Whether the type is `T` or `impl Trait`.
    pub(crate) generic: bool,
    /// Whether a statement before the future declares the name again, perhaps with fewer references.
    pub(crate) is_shadowed: bool,
}

/// Returns a hygienic identifier for a generated variable, which the user's code cannot see.
pub(crate) fn hidden(name: &str) -> Ident {
    Ident::new(&format!("__tasklock_{name}"), Span::mixed_site())
}

impl Names {
    pub(crate) fn of(sig: &Signature) -> Self {
        let mut names = Self::default();
        for input in &sig.inputs {
            match input {
                FnArg::Receiver(receiver) => names.receiver = Some(receiver.self_token.span),
                FnArg::Typed(argument) => {
                    let first = names.params.len();
                    names.collect(&argument.pat);
                    let cfgs = argument.attrs.iter().filter(|attribute| attribute.path().is_ident("cfg"));
                    let condition: TokenStream = cfgs.map(ToTokens::to_token_stream).collect();
                    if !condition.is_empty() {
                        names
                            .conditions
                            .extend(names.params[first..].iter().map(|name| (name.clone(), condition.clone())));
                    }
                    if let Pat::Ident(PatIdent { by_ref: None, ident, .. }) = &*argument.pat {
                        names.declared.push((ident.clone(), Declared::of(&argument.ty, sig)));
                    }
                }
            }
        }
        names.in_signature = names.params.len();
        names
    }

    /// Returns the `#[cfg]` attributes under which the first statement of the function can use this name, or `None` if
    /// that is unclear.
    pub(crate) fn condition_of(&self, name: &Ident) -> Option<TokenStream> {
        let bindings = self.params[..self.in_signature].iter().filter(|param| *param == name).count();
        let conditions = self.conditions.iter().filter(|(param, _)| param == name);
        (bindings == 1 || name == "self").then(|| conditions.map(|(_, condition)| condition.clone()).collect())
    }

    /// The variables that these statements declare.
    pub(crate) fn declared_by(statements: &[Stmt]) -> Vec<Ident> {
        let mut names = Self::default();
        for statement in statements {
            if let Stmt::Local(local) = statement {
                names.collect(&local.pat);
            }
        }
        names.params
    }

    pub(crate) fn collect(&mut self, pattern: &Pat) {
        struct Bound<'a>(&'a mut Vec<Ident>);
        impl Visit<'_> for Bound<'_> {
            fn visit_pat_ident(&mut self, pattern: &PatIdent) {
                self.0.push(pattern.ident.clone());
                visit::visit_pat_ident(self, pattern);
            }
        }
        Bound(&mut self.params).visit_pat(pattern);
    }
}

impl Declared {
    fn of(ty: &Type, sig: &Signature) -> Self {
        // A type with a `Deref` bound does not count as generic, because its target may be a valid lock key.
        let pointer = |bounds: &dyn ToTokens| bounds.to_token_stream().to_string().contains("Deref");
        match ty {
            Type::Reference(reference) => {
                let inner = Self::of(&reference.elem, sig);
                Self { references: inner.references + 1, ..inner }
            }
            Type::ImplTrait(ty) => Self { generic: !pointer(ty), ..Self::default() },
            Type::Path(ty) => {
                let generic = sig.generics.type_params().any(|parameter| ty.path.is_ident(&parameter.ident));
                let bounds = &sig.generics;
                Self { generic: generic && !pointer(bounds) && !pointer(&bounds.where_clause), ..Self::default() }
            }
            _ => Self::default(),
        }
    }
}
