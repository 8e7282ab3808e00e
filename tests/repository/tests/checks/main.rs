//! Checks of the repository's structure and documents.

mod documents;
mod files;
mod manual;
mod structure;
