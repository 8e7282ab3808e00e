//! Cron expressions and time zones.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    tasklock_core::fuzz::cron(text);
});
