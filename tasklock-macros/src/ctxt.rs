//! Collects all errors, so that one compilation shows them all.

use proc_macro2::Span;

#[derive(Default)]
pub(crate) struct Ctxt {
    errors: Vec<syn::Error>,
}

impl Ctxt {
    pub(crate) fn error(&mut self, span: Span, message: impl std::fmt::Display) {
        self.errors.push(syn::Error::new(span, message));
    }

    pub(crate) fn push(&mut self, error: syn::Error) {
        self.errors.push(error);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.errors.is_empty()
    }

    /// Combines all errors into one.
    pub(crate) fn finish(self) -> syn::Result<()> {
        let combined = self.errors.into_iter().reduce(|mut all, next| {
            all.combine(next);
            all
        });
        combined.map_or(Ok(()), Err)
    }
}

/// Returns `, did you mean …?` if a candidate differs only by a typo. Otherwise, the text is empty.
pub(crate) fn did_you_mean<'a>(written: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    closest(written, candidates).map_or_else(String::new, |candidate| format!(", did you mean `{candidate}`?"))
}

/// Returns the candidate that differs only by a typo.
pub(crate) fn closest<'a>(written: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let tolerated = (written.chars().count() / 3).clamp(1, 3);
    let closest = candidates
        .into_iter()
        .map(|candidate| (strsim::osa_distance(&written.to_lowercase(), &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| {
            // If every letter differs, it is not a typo.
            *distance <= tolerated && *distance < candidate.chars().count()
        })
        .min_by_key(|(distance, _)| *distance);
    closest.map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_what_is_close() {
        let names = ["team", "force", "x"];
        assert_eq!(did_you_mean("tem", names), ", did you mean `team`?");
        assert_eq!(did_you_mean("taem", names), ", did you mean `team`?");
        assert_eq!(did_you_mean("Team", names), ", did you mean `team`?");
        assert_eq!(did_you_mean("document", names), "");
        assert_eq!(did_you_mean("y", names), "");
    }

    #[test]
    fn keeps_every_error() {
        let mut cx = Ctxt::default();
        cx.error(Span::call_site(), "one");
        cx.error(Span::call_site(), "two");
        let error = cx.finish().unwrap_err();
        assert_eq!(error.into_iter().count(), 2);
        assert!(Ctxt::default().finish().is_ok());
    }
}
