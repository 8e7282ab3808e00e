//! Files with certificates and keys, and the certificate of a server.

#![no_main]

use std::io::Write as _;

use tempfile::NamedTempFile;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(bytes).expect("room for the file");
    tasklock_connect::fuzz::certificate_file(file.path());
    tasklock_connect::fuzz::certificate(bytes);
});
