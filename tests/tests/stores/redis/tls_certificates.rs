//! Which certificates of servers the client accepts. The suites of the stores repeat the main cases with real servers.

use std::{fs, process::Command, sync::Arc, time::Duration};

use rustls::{
    ClientConnection, Connection, ServerConfig, ServerConnection, SupportedProtocolVersion,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
    time_provider::TimeProvider,
    version::{TLS12, TLS13},
};
use tasklock::__private::connect::{Tls, Verify, crypto_provider, tls_failure};
use tasklock_tests::servers::{Folder, make_certificates, make_own_authority, make_signed, program};

const UNKNOWN: &str = "not signed by a trusted CA";
const DAY: i64 = 86_400;
const OTHER_NAME: &str = "for a different host name";

/// `server` has the name `localhost` as an alternative name, `old` and `own` only as the common name.
fn certificates() -> Folder {
    let folder = Folder::new();
    make_certificates(&folder);
    make_old(&folder, "old", "localhost");
    make_signed(&folder, "elsewhere", "localhost", Some("subjectAltName=DNS:elsewhere"));
    make_own_authority(&folder, "own", "localhost");
    // It has the name of the true authority, but another key.
    make_own_authority(&folder, "false", "tasklock-tests");
    folder
}

/// Creates a certificate of X.509 version 1, signed by `ca.pem`.
fn make_old(folder: &Folder, file: &str, common_name: &str) {
    let is_old = || {
        let refusal = ParsedCertificate::try_from(&read(folder, file)).err();
        format!("{refusal:?}").contains("UnsupportedCertVersion")
    };
    make_signed(folder, file, common_name, None);
    if !is_old() {
        // OpenSSL 3.2 and later make version 1 only on demand.
        let sign =
            format!("req -x509v1 -config /dev/null -in {file}.csr -CA ca.pem -CAkey ca.key -days 2 -out {file}.pem");
        let output = program("openssl").current_dir(folder.path()).args(sign.split(' ')).output().unwrap();
        assert!(is_old(), "{output:?}");
    }
}

fn read(folder: &Folder, file: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(folder.file(&format!("{file}.pem"))).unwrap()
}

/// Returns a new folder whose `ca.pem` has these extensions, and is signed by that of `above`.
fn authority_below(above: &Folder, extensions: &str) -> Folder {
    let folder = Folder::new();
    make_signed(above, "below", "below", Some(extensions));
    for ending in ["pem", "key"] {
        fs::copy(above.file(&format!("below.{ending}")), folder.file(&format!("ca.{ending}"))).unwrap();
    }
    folder
}

fn trusting(folder: &Folder, authority: &str, verify: Verify) -> Tls {
    let mut tls = Tls::default();
    (tls.verify, tls.authorities) = (verify, Some(folder.file(&format!("{authority}.pem"))));
    tls
}

#[derive(Debug)]
struct Later(i64);

impl TimeProvider for Later {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs().checked_add_signed(self.0)?)))
    }
}

struct Server<'a> {
    folder: &'a Folder,
    chain: Vec<CertificateDer<'static>>,
    key: &'a str,
    /// How far the clock of the client is ahead, in seconds.
    later: i64,
}

impl<'a> Server<'a> {
    fn new(folder: &'a Folder, file: &'a str) -> Self {
        Server { folder, chain: vec![read(folder, file)], key: file, later: 0 }
    }

    /// Returns why the client refuses the server, or an empty text. Both versions of TLS must agree.
    fn refusal(&self, tls: &Tls, name: &'static str) -> String {
        let [old, new] = [&TLS12, &TLS13].map(|version| self.handshake(tls, name, version).err());
        assert_eq!(old, new);
        new.map(|error| tls_failure(&error).unwrap().to_string()).unwrap_or_default()
    }

    fn handshake(
        &self,
        tls: &Tls,
        name: &'static str,
        version: &'static SupportedProtocolVersion,
    ) -> Result<(), rustls::Error> {
        let key = PrivateKeyDer::from_pem_file(self.folder.file(&format!("{}.key", self.key))).unwrap();
        let identity =
            SingleCertAndKey::from(CertifiedKey::new(self.chain.clone(), ring::sign::any_supported_type(&key)?));
        let server =
            ServerConfig::builder_with_provider(crypto_provider().into()).with_protocol_versions(&[version])?;
        let server = server.with_no_client_auth().with_cert_resolver(Arc::new(identity));
        let mut client = tls.client_config().unwrap();
        client.time_provider = Arc::new(Later(self.later));
        let mut client = Connection::from(ClientConnection::new(client.into(), name.try_into().unwrap())?);
        let mut server = Connection::from(ServerConnection::new(server.into())?);
        while client.is_handshaking() {
            pass(&mut client, &mut server)?;
            pass(&mut server, &mut client)?;
        }
        Ok(())
    }
}

fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    from.write_tls(&mut bytes).unwrap();
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn assert_says(refusal: &str, says: &str, case: impl std::fmt::Debug) {
    assert!(refusal.contains(says) && refusal.is_empty() == says.is_empty(), "{case:?}: {refusal:?}");
}

#[test]
fn authorities_of_a_file_are_trusted_as_openssl_does() {
    let folder = certificates();
    for case @ (server, authority, verify, name, says) in [
        ("server", "ca", Verify::Name, "localhost", ""),
        ("server", "ca", Verify::Name, "other", OTHER_NAME),
        ("server", "ca", Verify::NameUnlessPinned, "other", OTHER_NAME),
        ("server", "ca", Verify::Authority, "other", ""),
        ("server", "own", Verify::Authority, "localhost", UNKNOWN),
        ("server", "false", Verify::Authority, "localhost", UNKNOWN),
        ("server", "server", Verify::Authority, "localhost", UNKNOWN),
        ("server", "own", Verify::Nothing, "other", ""),
        ("elsewhere", "ca", Verify::Name, "localhost", OTHER_NAME),
        ("old", "ca", Verify::Name, "localhost", ""),
        ("old", "ca", Verify::Name, "other", OTHER_NAME),
        ("old", "ca", Verify::Authority, "other", ""),
        ("old", "false", Verify::Authority, "localhost", UNKNOWN),
        ("old", "own", Verify::Nothing, "other", ""),
        ("own", "own", Verify::Name, "localhost", ""),
        ("own", "own", Verify::Name, "127.0.0.1", OTHER_NAME),
        ("own", "own", Verify::NameUnlessPinned, "127.0.0.1", ""),
        ("own", "ca", Verify::Authority, "localhost", UNKNOWN),
        ("false", "ca", Verify::Authority, "localhost", UNKNOWN),
    ] {
        assert_says(&Server::new(&folder, server).refusal(&trusting(&folder, authority, verify), name), says, case);
    }
}

#[test]
fn a_server_needs_a_current_certificate_and_its_key() {
    let folder = certificates();
    for case @ (file, authority) in [("server", "ca"), ("old", "ca"), ("own", "own")] {
        let tls = trusting(&folder, authority, Verify::Authority);
        let expired = Server { later: 3 * DAY, ..Server::new(&folder, file) };
        let refusal = expired.handshake(&tls, "localhost", &TLS13).unwrap_err();
        assert_says(&tls_failure(&refusal).unwrap().to_string().to_lowercase(), "expired", case);
        let thief = Server { key: "false", ..Server::new(&folder, file) };
        assert_says(&thief.refusal(&tls, "localhost"), UNKNOWN, case);
    }
}

/// RFC 5280 demands a year of two digits before 2050, but some CAs write four.
#[test]
fn version_1_may_have_a_year_of_four_digits() {
    const ECDSA_WITH_SHA256: &[u8] = &[0x30, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let folder = certificates();
    let old = read(&folder, "old");
    let [0x30, 0x82, _, _, 0x30, 0x81, length, rest @ ..] = &old[..] else { panic!("other lengths: {old:?}") };
    let mut signed = [&[0x30, 0x81, length + 2], &rest[..usize::from(*length)]].concat();
    // The period of validity, and the header of its first date.
    let dates = signed.windows(4).position(|bytes| bytes == [0x30, 30, 0x17, 13]).unwrap();
    signed.splice(dates..dates + 4, [0x30, 32, 0x18, 15, b'2', b'0']);
    fs::write(folder.file("signed"), &signed).unwrap();
    let sign = "dgst -sha256 -sign ca.key signed".split(' ');
    let signature = program("openssl").current_dir(folder.path()).args(sign).output().unwrap().stdout;
    let all = [&signed, ECDSA_WITH_SHA256, &[3, u8::try_from(signature.len() + 1).unwrap(), 0], &signature].concat();
    let certificate = [&[0x30, 0x82], &u16::try_from(all.len()).unwrap().to_be_bytes(), &all[..]].concat();

    let server = Server { chain: vec![certificate.into()], ..Server::new(&folder, "old") };
    assert_eq!(server.refusal(&trusting(&folder, "ca", Verify::Name), "localhost"), "");
}

#[test]
fn version_1_needs_the_right_signature_issuer_date_and_name() {
    let folder = certificates();
    let (old, tls) = (|| Server::new(&folder, "old"), trusting(&folder, "ca", Verify::Name));
    assert_eq!(old().refusal(&tls, "localhost"), "");

    let changed = |change: fn(&mut [u8])| {
        let mut bytes = read(&folder, "old").to_vec();
        change(&mut bytes);
        Server { chain: vec![bytes.into()], ..old() }
    };
    let signature = changed(|bytes| *bytes.last_mut().unwrap() ^= 1);
    assert_says(&signature.refusal(&tls, "localhost"), UNKNOWN, "a changed signature");
    let content = changed(|bytes| {
        let name = bytes.windows(9).position(|text| text == b"localhost").unwrap();
        bytes[name] = b'v';
    });
    assert_says(&content.refusal(&tls, "vocalhost"), UNKNOWN, "a changed name under the old signature");

    for issuer in ["own", "false"] {
        assert_says(&old().refusal(&trusting(&folder, issuer, Verify::Name), "localhost"), UNKNOWN, issuer);
    }
    // Only the name of this authority differs: it has the key that has signed.
    let rename = "req -x509 -key ca.key -out renamed.pem -days 2 -subj /CN=renamed".split(' ');
    assert!(program("openssl").current_dir(folder.path()).args(rename).status().unwrap().success());
    assert_says(&old().refusal(&trusting(&folder, "renamed", Verify::Name), "localhost"), UNKNOWN, "renamed");

    for (later, says) in [(3 * DAY, "Expired"), (-DAY, "NotValidYet")] {
        assert_says(&Server { later, ..old() }.refusal(&tls, "localhost"), says, later);
    }
    for name in ["other", "localhost.example", "sub.localhost", "127.0.0.1"] {
        assert_says(&old().refusal(&tls, name), OTHER_NAME, name);
    }
}

#[test]
fn the_name_constraints_of_an_authority_hold_for_the_common_name() {
    let root = certificates();
    let limits = "permitted;DNS:shop.test,excluded;DNS:bank.shop.test,permitted;IP:127.0.0.0/255.255.255.0";
    let folder = authority_below(&root, &format!("basicConstraints=CA:TRUE\nnameConstraints={limits}"));
    for case @ (common_name, name, says) in [
        ("shop.test", "shop.test", ""),
        ("*.shop.test", "db.shop.test", ""),
        ("*.shop.test", "bank.shop.test", OTHER_NAME),
        ("workshop.test", "workshop.test", OTHER_NAME),
        ("127.0.0.1", "127.0.0.1", ""),
        ("127.0.1.1", "127.0.1.1", OTHER_NAME),
    ] {
        make_old(&folder, "old", common_name);
        make_signed(&folder, "new", common_name, Some("basicConstraints=CA:FALSE"));
        for file in ["old", "new"] {
            let refusal = Server::new(&folder, file).refusal(&trusting(&folder, "ca", Verify::Name), name);
            assert_says(&refusal, says, (file, case));
        }
        let chained = Server { chain: vec![read(&folder, "new"), read(&folder, "ca")], ..Server::new(&folder, "new") };
        assert_says(&chained.refusal(&trusting(&root, "ca", Verify::Name), name), says, ("intermediate", case));
    }
}

#[test]
fn a_certificate_that_is_no_authority_signs_no_others() {
    let root = certificates();
    for (extension, says) in [
        ("basicConstraints=CA:TRUE", ""),
        ("basicConstraints=CA:FALSE", UNKNOWN),
        ("keyUsage=digitalSignature", UNKNOWN),
    ] {
        let folder = authority_below(&root, extension);
        make_old(&folder, "old", "localhost");
        make_signed(&folder, "new", "localhost", Some("subjectAltName=DNS:localhost"));
        for file in ["old", "new"] {
            let refusal = Server::new(&folder, file).refusal(&trusting(&folder, "ca", Verify::Name), "localhost");
            assert_says(&refusal, says, (file, extension));
        }
    }
}

/// A public authority signs certificates for everybody, so its signature alone proves nothing.
#[test]
fn the_name_is_always_checked_for_the_authorities_of_the_system() {
    const NAME: &str = "tls_certificates::the_name_is_always_checked_for_the_authorities_of_the_system";
    let folder = certificates();
    let Some(system) = std::env::var_os("TASKLOCK_TEST_SYSTEM") else {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", NAME]).env("TASKLOCK_TEST_SYSTEM", folder.file("system.pem"));
        let output = child.env("SSL_CERT_FILE", folder.file("system.pem")).output().unwrap();
        return assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    };
    fs::copy(folder.file("ca.pem"), system).unwrap();
    let (server, mut tls) = (Server::new(&folder, "server"), trusting(&folder, "own", Verify::Authority));
    assert_says(&server.refusal(&tls, "localhost"), UNKNOWN, "by default");
    tls.system_roots = Some(true);
    assert_eq!(server.refusal(&tls, "localhost"), "");
    assert_says(&server.handshake(&tls, "other", &TLS13).unwrap_err().to_string(), "not valid for name", "system");
    assert_ne!(Server::new(&folder, "old").refusal(&tls, "localhost"), "");
    tls.system_roots = Some(false);
    assert_says(&server.refusal(&tls, "localhost"), UNKNOWN, "without the system");
}

/// The handshake fails before any protocol begins, so one server stands for all stores that start with TLS.
#[cfg(feature = "cli")]
#[tokio::test]
async fn a_machine_without_authorities_is_named() {
    use tasklock_tests::{
        servers::{RedisServer, RedisSettings},
        shared::command::assert_missing_authorities_are_named,
    };

    let server = RedisServer::with(RedisSettings { tls: true, ..RedisSettings::default() });
    let addresses = [
        (true, "rediss://HOST"),
        (cfg!(feature = "etcd"), "etcds://HOST"),
        (cfg!(feature = "rabbitmq"), "amqps://HOST"),
        (cfg!(feature = "s3"), "s3://locks?endpoint=https://HOST"),
        (cfg!(feature = "dynamodb"), "dynamodb://locks?endpoint=https://HOST"),
    ];
    for (_, address) in addresses.into_iter().filter(|(is_built, _)| *is_built) {
        assert_missing_authorities_are_named(&address.replace("HOST", &format!("localhost:{}", server.tls_port())))
            .await;
    }
}
