//! Builds the driver's TLS options. The driver accepts no `rustls` configuration, only the contents of files.

use std::sync::Mutex;

use mysql_async::{ClientIdentity, SslOpts};
use rustls::{RootCertStore, crypto::CryptoProvider};
use tasklock_connect::{
    Tls, authorities_as_pem, certificates_as_pem, crypto_provider, key_as_pem, missing_authorities, system_authorities,
};
use tasklock_core::__private::{lock, warn};

use crate::config::{Ssl, SslMode};

/// The host name that `VERIFY_CA` expects, as a workaround to skip the name check.
///
/// The driver ignores a wrong name only if the error's text contains `NotValidForName`. Newer versions of `rustls` have
/// another text, but quote the expected name. Certificates that MySQL generates have no name at all.
const ANY_NAME: &str = "NotValidForName.invalid";

pub(super) struct Encryption {
    ssl: Ssl,
    /// The last valid settings, as a fallback: a file may be missing or half-written while it is being replaced.
    last_valid: Mutex<Option<SslOpts>>,
}

impl Encryption {
    pub(super) fn new(mut ssl: Ssl) -> Self {
        if ssl.mode < SslMode::VerifyCa && ssl.authorities.take().is_some() {
            warn(
                "mysql: this `ssl-mode` ignores `ssl-ca`: write `ssl-mode=VERIFY_CA` to check the server's certificate",
            );
        }
        // The driver takes the provider of the process. Without one, it panics in a program that has `ring` and
        // `aws-lc-rs`.
        if ssl.mode != SslMode::Disabled && CryptoProvider::get_default().is_none() {
            let _ = crypto_provider().install_default();
        }
        Encryption { ssl, last_valid: Mutex::default() }
    }

    pub(super) fn mode(&self) -> SslMode {
        self.ssl.mode
    }

    /// Returns the settings for one connection. The error means that the files were never valid.
    pub(super) fn settings(&self) -> Result<SslOpts, String> {
        let read = self.read();
        let mut last = lock(&self.last_valid);
        match (read, &*last) {
            (Ok(settings), _) => Ok(last.insert(settings).clone()),
            (Err(why), Some(settings)) => {
                warn(format_args!("using the last valid certificates: {why}"));
                Ok(settings.clone())
            }
            (Err(why), None) => Err(why),
        }
    }

    fn read(&self) -> Result<SslOpts, String> {
        let Ssl { mode, authorities, certificate, key } = &self.ssl;
        // The driver's errors may quote a file, so the core checks the files first.
        let mut files = Tls::default();
        (files.authorities, files.certificate, files.key) = (authorities.clone(), certificate.clone(), key.clone());
        files.client_config()?;
        let mut settings = SslOpts::default();
        if let (Some(certificate), Some(key)) = (certificate, key) {
            let chain = certificates_as_pem(certificate)?.into_bytes();
            let identity = ClientIdentity::new(chain.into(), key_as_pem(key)?.into_bytes().into());
            settings = settings.with_client_identity(Some(identity));
        }
        if *mode < SslMode::VerifyCa {
            return Ok(settings.with_danger_accept_invalid_certs(true));
        }
        if *mode == SslMode::VerifyCa {
            settings =
                settings.with_danger_skip_domain_validation(true).with_danger_tls_hostname_override(Some(ANY_NAME));
        }
        let roots = match authorities {
            Some(path) => vec![authorities_as_pem(path)?.into_bytes().into()],
            None => {
                if let Some(missing) = missing_authorities() {
                    return Err(format!("{missing}; name a private CA with `ssl-ca`"));
                }
                // Skip invalid CAs, because the driver would reject the whole list if one is broken.
                let system = system_authorities().into_iter();
                let valid = system.filter(|root| RootCertStore::empty().add(root.clone()).is_ok());
                valid.map(|root| root.to_vec().into()).collect()
            }
        };
        Ok(settings.with_disable_built_in_roots(true).with_root_certs(roots))
    }
}
