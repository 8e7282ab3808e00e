//! Reads the files of certificates and keys.

use std::{
    env,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    RootCertStore,
    crypto::{CryptoProvider, ring::sign::any_supported_type},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SigningKey},
};
use x509_cert::{
    Certificate,
    der::{Decode as _, Encode as _, pem},
};

use super::{
    encoding::decoded,
    files::{CERTIFICATE_LIMIT, certificate_and_key, named, read_file},
};

/// Returns the algorithms of `ring`, which every backend uses.
///
/// rustls 0.23.48 deprecates them, because they have no post-quantum key exchange. But if we turned on `aws-lc-rs`,
/// rustls would panic in programs that use `ring` and install no default provider.
#[expect(deprecated, reason = "see above")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The trusted CAs and the client's certificate and key, as loaded from their files.
#[derive(Clone)]
pub(super) struct Certificates {
    pub(super) authorities: Arc<[CertificateDer<'static>]>,
    pub(super) client: Option<Arc<CertifiedKey>>,
}

impl Certificates {
    /// Reads the files, and checks that they are complete and fit together.
    pub(super) fn read(
        authorities: Option<&Path>,
        certificate: Option<&Path>,
        key: Option<&Path>,
    ) -> Result<Self, String> {
        let mut certificates = Vec::new();
        if let Some(path) = authorities {
            certificates = certificates_in(path)?;
            if RootCertStore::empty().add_parsable_certificates(certificates.iter().cloned()).0 == 0 {
                return Err(format!("{} is not a valid CA file: its certificates are malformed", named(path)));
            }
        }
        let files = certificate_and_key(certificate, key, "the client certificate and its key")?;
        let client = files.map(|(certificate, key)| identity(certificate, key).map(Arc::new)).transpose()?;
        Ok(Certificates { authorities: certificates.into(), client })
    }
}

/// Returns the usable CA certificates of a file as PEM, for client libraries that panic on any other content.
pub fn authorities_as_pem(path: &Path) -> Result<String, String> {
    let Certificates { authorities, .. } = Certificates::read(Some(path), None, None)?;
    let usable = authorities.iter().filter(|authority| RootCertStore::empty().add((*authority).clone()).is_ok());
    Ok(usable.map(|der| encode("CERTIFICATE", der)).collect())
}

/// Returns the certificates of a file as plain PEM, which every client library accepts.
pub fn certificates_as_pem(path: &Path) -> Result<String, String> {
    Ok(certificates_in(path)?.iter().map(|der| encode("CERTIFICATE", der)).collect())
}

/// Returns the private key of a file as plain PEM, which every client library accepts.
pub fn key_as_pem(path: &Path) -> Result<String, String> {
    let key = private_key(path)?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(encode(label, key.secret_der()))
}

/// Returns the system's CAs, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
#[must_use]
pub fn system_authorities() -> Vec<CertificateDer<'static>> {
    let mut authorities = rustls_native_certs::load_native_certs().certs;
    let skipped = skipped_system_authorities().unwrap_or_default();
    authorities.extend(CertificateDer::pem_slice_iter(skipped.as_bytes()).flatten());
    authorities
}

/// Returns an explanation if the system has no CAs, as in a minimal container. No public certificate can be verified
/// then.
#[must_use]
pub fn missing_authorities() -> Option<String> {
    if !system_authorities().is_empty() {
        return None;
    }
    let variable = ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().find(|name| env::var_os(name).is_some());
    let correction = variable.map(|name| format!("correct {name}, or "));
    Some(format!("this machine has no CAs ({}install the package `ca-certificates`)", correction.unwrap_or_default()))
}

/// Returns the CAs of `SSL_CERT_FILE` in PEM format, if a client library would skip some of them because of a BOM or
/// UTF-16.
#[must_use]
pub fn skipped_system_authorities() -> Option<String> {
    let path = env::var_os("SSL_CERT_FILE").map(PathBuf::from).filter(|path| path.is_file())?;
    let content = read_file(&path, CERTIFICATE_LIMIT).ok()?;
    if tidy(&content) == content { None } else { authorities_as_pem(&path).ok() }
}

/// Reads the certificates of a PEM file. Fails if there are none, because a file may be empty while it is being
/// replaced.
pub fn certificates_in(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    // Discard the parser's error: it quotes the file, which may contain a private key.
    match CertificateDer::pem_slice_iter(&tidy(&read_unpacked(path)?)).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!("{} has no certificate in PEM format", named(path))),
        Err(_) => Err(format!("{} has a malformed certificate", named(path))),
    }
}

/// Loads the client's certificate and private key, and checks that they match.
fn identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let chain = certificates_in(certificate)?;
    let private = private_key(key)?;
    let signer = any_supported_type(&private).map_err(|_| {
        format!("{} has an unsupported key: use RSA of 2048 bits or more, P-256, P-384 or Ed25519", named(key))
    })?;
    certified_key(chain, signer).ok_or_else(|| {
        format!("{} and {} do not match: the key belongs to a different certificate", named(certificate), named(key))
    })
}

/// Joins a client's certificate and its private key, or returns `None` if they do not match. The public keys are
/// compared here, because the check in `rustls` rejects X.509 version 1 certificates.
#[must_use]
pub fn certified_key(chain: Vec<CertificateDer<'static>>, signer: Arc<dyn SigningKey>) -> Option<CertifiedKey> {
    let parsed = chain.first().and_then(|first| Certificate::from_der(first).ok());
    let public = parsed.and_then(|parsed| parsed.tbs_certificate().subject_public_key_info().to_der().ok());
    let matches = public.zip(signer.public_key()).is_none_or(|(public, own)| public == own.as_ref());
    matches.then(|| CertifiedKey::new(chain, signer))
}

/// Reads a private key in PEM format or, like psql, in DER format.
fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let content = read_unpacked(path)?;
    let key = PrivateKeyDer::from_pem_slice(&tidy(&content)).or_else(|_| PrivateKeyDer::try_from(content));
    key.map_err(|_| {
        format!(
            "{} has no private key in PEM format; if the key is encrypted, decrypt it with `openssl pkey`",
            named(path)
        )
    })
}

/// Reads a file, unless it is a PKCS #12 archive, which the parser of keys would take for an RSA key.
fn read_unpacked(path: &Path) -> Result<Vec<u8>, String> {
    let content = read_file(path, CERTIFICATE_LIMIT)?;
    // A SEQUENCE with a length of two bytes or none, whose first element is the version 3.
    if matches!(content[..], [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..]) {
        let file = named(path);
        return Err(format!(
            "{file} is a PKCS #12 archive: convert it with `openssl pkcs12 -in FILE -nodes -out client.pem`"
        ));
    }
    Ok(content)
}

/// Decodes UTF-16 and strips BOMs and indentation, because the PEM parser expects `-----BEGIN` at the start of a line.
fn tidy(content: &[u8]) -> Vec<u8> {
    const BOM: &[u8] = "\u{feff}".as_bytes();
    let content = decoded(content);
    // A bundle that was concatenated with `cat` may contain a BOM from each source file.
    let lines = content.split_inclusive(|byte| *byte == b'\n').map(|line| line.strip_prefix(BOM).unwrap_or(line));
    // PEM copied from YAML is indented. If the file also has an unindented block, indented blocks are ignored, as in
    // OpenSSL.
    let is_indented = !lines.clone().any(|line| line.starts_with(b"-----BEGIN"));
    lines.flat_map(|line| if is_indented { line.trim_ascii_start() } else { line }).copied().collect()
}

fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_string(label, pem::LineEnding::LF, der).unwrap_or_default()
}

/// Parses the file as CAs, certificate and key, and checks that the PEM we generate for client libraries parses again.
#[cfg(any(test, fuzzing))]
pub fn fuzz(file: &Path) {
    _ = identity(file, file);
    if let Ok(pem) = key_as_pem(file) {
        assert_eq!(PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok(), private_key(file).ok());
    }
    if let Ok(pem) = authorities_as_pem(file) {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
        let (usable, broken) = RootCertStore::empty().add_parsable_certificates(certificates);
        assert!(usable > 0 && broken == 0);
    }
}
