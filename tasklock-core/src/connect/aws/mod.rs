//! What S3 and DynamoDB share to log in at AWS. Nothing here depends on the AWS SDK.

mod files;
mod identity;
mod outage;
mod syntax;
#[cfg(test)]
mod tests;
mod token;

pub use self::{
    files::{Files, Texts},
    outage::{TEMPORARY_CODES, is_outage, warn_if_slow},
    token::TokenFile,
};
