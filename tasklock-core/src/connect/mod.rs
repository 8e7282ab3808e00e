//! Connection code that all backends share. The other tasklock crates import it from `__private::connect`.
//!
//! | task | start at |
//! |---|---|
//! | read an address | [`Address`]: a backend has `from_address(&mut Address)`, and its `from_url` calls [`Address::read`] |
//! | find the store of a scheme | [`Scheme`] |
//! | describe a store | its row in `stores.rs`: a [`Description`] |
//! | name an address in a message, or quote a driver's error | [`Shown`]; nothing else may show a part of an address |
//! | get user and password for a connection | [`Login`] |
//! | encrypt a connection | [`Tls`]; with the feature `tls`, its `client_config`, and `tls_failure` for the errors |
//! | read a file that the user provides | [`read_text`], [`read_token`]; for certificates `Tls`, or `certificates_as_pem` |
//! | share a few connections, so that renewals go first | [`Turns`], with the priority of the [`CallContext`] |
//! | time out a request, but keep waiting for a store that is only slow | [`reply_within`], [`when_overdue`] |
//! | try the hosts of an address, or the addresses of a host | [`first_success`] |
//! | pause between attempts to connect | [`Pauses`] |
//! | warn of a setting | [`warn`] |

mod address;
mod ambiguity;
mod call;
#[cfg(feature = "tls")]
pub(crate) mod certificates;
#[cfg(feature = "tls")]
mod common_name;
pub(crate) mod credentials;
pub(crate) mod encoding;
mod files;
mod frugality;
#[cfg(feature = "tls")]
mod handshake;
mod hint;
mod keywords;
mod login;
mod parameters;
pub(crate) mod parts;
mod patience;
mod pauses;
mod schemes;
mod shown;
mod staggered;
mod stores;
#[cfg(test)]
mod tests;
mod tls;
mod turns;
#[cfg(feature = "tls")]
pub(crate) mod verifier;
pub(crate) mod warning;

pub use self::{
    address::Address,
    call::{CallContext, Priority, reply_within, when_overdue},
    encoding::{as_text, decoded},
    files::{
        CERTIFICATE_LIMIT, PASSWORD_LIMIT, certificate_and_key, named, read_file, read_if_present, read_lines,
        read_text, read_token, token_in, warn_of_other_encoding,
    },
    frugality::{pool_size, with_one_connection},
    hint::EXAMPLES,
    login::Login,
    parameters::nearest_word,
    parts::Host,
    patience::{patience, with_patience},
    pauses::Pauses,
    schemes::Scheme,
    shown::{Shown, printable},
    staggered::{LOGIN_HEAD_START, TCP_HEAD_START, first_success},
    stores::{Description, Store},
    tls::{Tls, Verify},
    turns::{Turn, Turns},
    warning::{SETUP, warn},
};
#[cfg(feature = "tls")]
pub use self::{
    certificates::{
        authorities_as_pem, certificates_as_pem, certificates_in, crypto_provider, key_as_pem, missing_authorities,
        skipped_system_authorities, system_authorities,
    },
    handshake::{TlsFailure, tls_failure},
};
