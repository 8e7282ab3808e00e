//! Keys, and the times on the command line.

#![no_main]

// The CLI has no library.
#[allow(dead_code)]
#[path = "../../tasklock-cli/src/args/values.rs"]
mod values;

libfuzzer_sys::fuzz_target!(|text: &str| {
    tasklock_core::fuzz::key(text);
    values::fuzz(text);
});
