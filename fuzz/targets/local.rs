//! The files of `file:` and `socket:`, and their names.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let text = &String::from_utf8_lossy(bytes);
    tasklock_local::fuzz::lock_file(bytes);
    tasklock_local::fuzz::value_file(text);
    tasklock_local::fuzz::file_name(text);
    tasklock_local::fuzz::reader_name(text);
});
