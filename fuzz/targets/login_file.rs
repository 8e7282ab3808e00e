//! Files that people save: `.pgpass`, services of PostgreSQL, and the files of AWS.

#![no_main]

use std::io::Write as _;

use tempfile::NamedTempFile;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(bytes).expect("room for the file");
    tasklock_connect::fuzz::text_file(bytes);
    tasklock_aws::fuzz::files(bytes);
    tasklock_postgres::fuzz::passfile(file.path());
    tasklock_postgres::fuzz::service_file(bytes);
});
