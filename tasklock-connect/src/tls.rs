//! [`Tls`]: the certificates that a client trusts and presents.

use std::{fmt, path::PathBuf};

use super::shown::Shown;
#[cfg(feature = "tls")]
use super::{certificates::Certificates, files::LastValid};
use tasklock_core::__private::warn;

/// What a client checks in the certificate of a server.
///
/// The host name is always checked if the certificate comes from a system CA, because those CAs sign certificates for
/// anybody.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verify {
    /// Nothing. The connection is encrypted, but the server may be an impostor.
    Nothing,
    /// The CA, but not the host name: `sslmode=verify-ca`.
    Authority,
    /// The CA and the host name. The name is not checked for a self-signed certificate that is itself in the CA file.
    #[default]
    NameUnlessPinned,
    /// The CA and the host name: `sslmode=verify-full`.
    Name,
}

/// Settings of TLS. The files are read for each connection, so new certificates need no restart.
#[derive(Clone)]
pub struct Tls {
    /// What the client checks.
    pub verify: Verify,
    /// A file of trusted CA certificates.
    pub authorities: Option<PathBuf>,
    /// Whether the system's CAs are trusted. By default, a file of `authorities` replaces them.
    pub system_roots: Option<bool>,
    /// The certificate of this client, with its chain.
    pub certificate: Option<PathBuf>,
    /// The private key of this client.
    pub key: Option<PathBuf>,
    /// Whether TLS 1.2 is allowed. The default is `true`.
    pub version_1_2: bool,
    /// Whether TLS 1.3 is allowed. The default is `true`.
    pub version_1_3: bool,
    #[cfg(feature = "tls")]
    pub(super) last: LastValid<[Option<PathBuf>; 3], Certificates>,
}

impl Tls {
    /// Warns if the client accepts every certificate, and returns whether it does.
    pub fn warn_if_unchecked(&self, backend: &str, address: &Shown) -> bool {
        let is_unchecked = self.verify == Verify::Nothing;
        if is_unchecked {
            warn(format_args!(
                "{backend} at {address}: the server's certificate is not verified, so an impostor could read the password; if you \
                 have the server's CA, write `ca=` instead"
            ));
        }
        is_unchecked
    }
}

impl Default for Tls {
    fn default() -> Self {
        Tls {
            verify: Verify::default(),
            authorities: None,
            system_roots: None,
            certificate: None,
            key: None,
            version_1_2: true,
            version_1_3: true,
            #[cfg(feature = "tls")]
            last: LastValid::default(),
        }
    }
}

/// Omits the paths, because a user may have passed a private key instead of its path.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("verify", &self.verify).finish_non_exhaustive()
    }
}
