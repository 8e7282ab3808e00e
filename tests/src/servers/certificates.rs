//! Certificates for servers and clients that use TLS.

use std::fs;

use super::{Folder, program, run};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";

/// Creates a certificate authority, and a certificate for `localhost`: `ca.pem`, `server.pem` and `server.key` in this
/// folder.
///
/// # Panics
///
/// If `openssl` fails.
pub fn make_certificates(folder: &Folder) {
    make_own_authority(folder, "ca", "tasklock-tests");
    make_signed(folder, "server", "localhost", Some("subjectAltName=DNS:localhost"));
}

/// Creates `FILE.pem` and `FILE.key` as `openssl req -x509` does: a certificate that is its own authority, and has only a
/// common name.
///
/// # Panics
///
/// If `openssl` fails.
pub fn make_own_authority(folder: &Folder, file: &str, common_name: &str) {
    openssl(folder, &format!("req -x509 {NEW_KEY} -keyout {file}.key -out {file}.pem -days 2 -subj /CN={common_name}"));
}

/// Creates `FILE.pem` and `FILE.key`, signed by `ca.pem` of this folder. Without an extension, OpenSSL before 3.2 makes a
/// certificate of X.509 version 1.
///
/// # Panics
///
/// If `openssl` fails.
pub fn make_signed(folder: &Folder, file: &str, common_name: &str, extension: Option<&str>) {
    openssl(folder, &format!("req {NEW_KEY} -keyout {file}.key -out {file}.csr -subj /CN={common_name}"));
    let mut sign = format!("x509 -req -in {file}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out {file}.pem -days 2");
    if let Some(extension) = extension {
        fs::write(folder.file("extensions"), format!("{extension}\n")).expect("a file");
        sign.push_str(" -extfile extensions");
    }
    openssl(folder, &sign);
}

fn openssl(folder: &Folder, arguments: &str) {
    run(program("openssl").current_dir(folder.path()).args(arguments.split(' ')));
}
