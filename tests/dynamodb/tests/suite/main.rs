//! DynamoDB, through the real SDK, on an emulator.

mod cancellation;
mod checkup;
mod conformance;
mod conformance_http;
mod connecting;
mod faults;
mod input;
mod keeping;
mod many;
mod processes;
mod requests;
mod stale;
mod take_over;
mod values;
