//! Reads the files of certificates and keys.

use std::{path::Path, sync::Arc};

use rustls::{
    RootCertStore,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use x509_cert::{
    Certificate,
    der::{Decode as _, Encode as _, pem},
};

use super::files::{CERTIFICATE_LIMIT, certificate_and_key, named, read_file};

/// The content of the files.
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
            certificates = chain(path)?;
            if RootCertStore::empty().add_parsable_certificates(certificates.iter().cloned()).0 == 0 {
                return Err(format!("{} is no authority: its certificates are broken", named(path)));
            }
        }
        let files = certificate_and_key(certificate, key, "the certificate and the key of a client")?;
        let client = files.map(|(certificate, key)| identity(certificate, key).map(Arc::new)).transpose()?;
        Ok(Certificates { authorities: certificates.into(), client })
    }
}

/// Returns the usable authorities of a file in PEM format, for a driver that panics at any other content.
pub fn authorities_as_pem(path: &Path) -> Result<String, String> {
    let Certificates { authorities, .. } = Certificates::read(Some(path), None, None)?;
    let usable = authorities.iter().filter(|authority| RootCertStore::empty().add((*authority).clone()).is_ok());
    Ok(usable.filter_map(|der| pem::encode_string("CERTIFICATE", pem::LineEnding::LF, der).ok()).collect())
}

/// Returns at least one certificate, because a file may be empty while it is being replaced.
fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    // The errors of the parser quote the file, which may contain a key.
    match CertificateDer::pem_slice_iter(&pem(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!("{} has no certificate in PEM format", named(path))),
        Err(_) => Err(format!("{} has a broken certificate", named(path))),
    }
}

/// Compares the public keys itself, because the check of `rustls` rejects certificates of X.509 version 1.
fn identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let (chain, content) = (chain(certificate)?, pem(key)?);
    let private = PrivateKeyDer::from_pem_slice(&content).or_else(|_| PrivateKeyDer::try_from(content.as_slice()));
    let private = private.map_err(|_| {
        format!("{} has no private key in PEM format; remove a passphrase with `openssl pkey`", named(key))
    })?;
    let signer = any_supported_type(&private).map_err(|_| {
        format!("{} has an unsupported key: use RSA of 2048 bits or more, P-256, P-384 or Ed25519", named(key))
    })?;
    let parsed = chain.first().and_then(|first| Certificate::from_der(first).ok());
    let public = parsed.and_then(|parsed| parsed.tbs_certificate.subject_public_key_info.to_der().ok());
    if public.zip(signer.public_key()).is_some_and(|(public, own)| public != own.as_ref()) {
        return Err(format!(
            "{} and {} do not belong together: the key is another one",
            named(certificate),
            named(key)
        ));
    }
    Ok(CertifiedKey::new(chain, signer))
}

fn pem(path: &Path) -> Result<Vec<u8>, String> {
    let content = read_file(path, CERTIFICATE_LIMIT)?;
    Ok(content.strip_prefix("\u{feff}".as_bytes()).map(<[u8]>::to_vec).unwrap_or(content))
}
