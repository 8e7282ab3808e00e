//! The items of DynamoDB.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    tasklock_dynamo::fuzz::item(text);
});
