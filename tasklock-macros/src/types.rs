//! Inspects the types in a signature for futures, borrows and `impl Trait`.

use syn::visit::{self, Visit};
use syn::visit_mut::{self, VisitMut};
use syn::{
    FnArg, GenericArgument, PathArguments, Receiver, ReceiverKind, Token, TraitBound, Type, TypeGroup, TypeParamBound,
    TypeParen, TypePath,
};

/// The type without parentheses, and without the invisible group of a `$type:ty`.
pub(crate) fn bare(ty: &Type) -> &Type {
    match ty {
        Type::Group(TypeGroup { elem, .. }) | Type::Paren(TypeParen { elem, .. }) => bare(elem),
        ty => ty,
    }
}

pub(crate) fn has_bound<'a>(bounds: impl IntoIterator<Item = &'a TypeParamBound>, name: &str) -> bool {
    let is_named = |bound: &TraitBound| bound.path.segments.last().is_some_and(|last| last.ident == name);
    bounds.into_iter().any(|bound| matches!(bound, TypeParamBound::Trait(bound) if is_named(bound)))
}

/// Whether the type is `Pin<Box<dyn Future<…>>>`, `BoxFuture<…>` or `LocalBoxFuture<…>`.
pub(crate) fn is_box_of_future(ty: &Type) -> bool {
    fn inside<'a>(ty: &'a Type, name: &str) -> Option<&'a Type> {
        let Type::Path(ty) = bare(ty) else { return None };
        let last = ty.path.segments.last().filter(|last| last.ident.to_string().ends_with(name))?;
        let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
        if let GenericArgument::Type(inner) = arguments.args.last()? { Some(bare(inner)) } else { None }
    }
    let boxed = inside(ty, "Pin").and_then(|ty| inside(ty, "Box"));
    inside(ty, "BoxFuture").is_some() || matches!(boxed, Some(Type::TraitObject(ty)) if has_bound(&ty.bounds, "Future"))
}

/// Whether the type of this parameter shows a lifetime other than `'static`.
pub(crate) fn borrows(parameter: &FnArg) -> bool {
    struct Find(bool);
    impl Visit<'_> for Find {
        fn visit_lifetime(&mut self, lifetime: &syn::Lifetime) {
            self.0 |= lifetime.ident != "static";
        }

        fn visit_type(&mut self, ty: &Type) {
            match ty {
                Type::Reference(reference) if reference.lifetime.is_none() => self.0 = true,
                Type::Path(_) | Type::Reference(_) | Type::Tuple(_) | Type::Group(_) | Type::Paren(_) => {
                    visit::visit_type(self, ty)
                }
                // Skip other types: a lifetime in a trait object or function pointer may only apply to that type's own
                // arguments.
                _ => {}
            }
        }
    }
    let mut find = Find(false);
    match parameter {
        FnArg::Receiver(Receiver { kind: ReceiverKind::Reference(_, None, _), .. }) => return true,
        parameter => find.visit_fn_arg(parameter),
    }
    find.0
}

/// Whether the type shows that dropping a value does nothing but free memory.
pub(crate) fn has_no_effect_on_drop(ty: &Type) -> bool {
    const PLAIN: &str = "String bool char f32 f64 i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize";
    match bare(ty) {
        Type::Reference(_) => true,
        Type::Path(ty) => PLAIN.split(' ').any(|name| ty.path.is_ident(name)),
        _ => false,
    }
}

/// Replaces `impl Trait` by `_`, because a body cannot name that type.
pub(crate) fn erase_impl_trait(ty: &Type) -> Type {
    struct Erase;
    impl VisitMut for Erase {
        fn visit_type_mut(&mut self, ty: &mut Type) {
            if let Type::ImplTrait(anonymous) = ty {
                let underscore = Token![_](anonymous.impl_token.span);
                *ty = Type::Infer(syn::TypeInfer { attrs: Vec::new(), underscore_token: underscore });
            } else {
                visit_mut::visit_type_mut(self, ty);
            }
        }
    }
    let mut ty = ty.clone();
    Erase.visit_type_mut(&mut ty);
    ty
}

/// Extracts `T` from `impl Future<Output = T>` or `Pin<Box<dyn Future<Output = T>>>`.
///
/// The arguments of an alias say nothing about its output: a crate's own `BoxFuture<'_, T>` may yield a `Result<T, E>`.
pub(crate) fn future_output(ty: &Type) -> Option<Type> {
    #[derive(Default)]
    struct Find(Option<Type>);
    impl Visit<'_> for Find {
        fn visit_assoc_type(&mut self, assoc: &syn::AssocType) {
            if self.0.is_none() && assoc.ident == "Output" {
                self.0 = Some(assoc.ty.clone());
            }
        }

        fn visit_type_path(&mut self, ty: &TypePath) {
            if ty.path.segments.last().is_some_and(|last| last.ident == "Pin" || last.ident == "Box") {
                visit::visit_type_path(self, ty);
            }
        }
    }
    let mut find = Find::default();
    find.visit_type(ty);
    find.0
}
