//! The long tests of DynamoDB.

mod cancellation;
mod conformance;
mod keeping;
