//! Addresses and logins. `tests/src/secrets.rs` checks whole backends for passwords in messages.

use std::{
    fs, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, timeout};

use super::{
    credentials::{Credentials, CredentialsProvider},
    *,
};

/// The error for an address whose backend takes nothing.
fn refusal(text: &str) -> String {
    let refuse = |mut address: Address| match address.scheme() {
        Some(Scheme { store, .. }) => {
            let checked = address.scheme_of(&[store]).and(address.drop_foreign_parameters(store));
            checked.and(address.refuse_fragment()).and(address.finish()).err().unwrap_or_else(|| address.wrong("valid"))
        }
        None => address.unknown_scheme(&[]),
    };
    Address::parse(text).map_or_else(|error| error, refuse).to_string()
}

#[test]
fn mistakes_are_explained_without_the_password() {
    for (text, says) in [
        ("cache:6380,password=hunter2,ssl=True", "write `rediss://:password@host:6380`"),
        ("redis://cache:6380,password=hunter2,ssl=True", "write `rediss://:password@host:6380`"),
        ("mysql://app:hunter2@db/shop?ssl=true", "write `ssl-mode=REQUIRED`"),
        ("tcp://:hunter2@cache:6379", "in place of `tcp://`, write for example `redis://`"),
        ("k8s://shop", "did you mean `kubernetes`?"),
        ("etcd://app:hunter2@a?tls=true", "write `etcds://`"),
        ("postgres://app@db/shop&password=hunter2", "`?` before the first parameter"),
        ("postgres://app@db/shop?sslmode=require?password=hunter2", "`&` between parameters"),
        ("postgres://app:/hunter2@db/shop", "write `/` as `%2F`"),
        ("amqp://app:12/hunter2@mq", "write `/` as `%2F`"),
        ("amqp://app:5672/hunter2@mq", "write `/` as `%2F`"),
        ("redis://app:hunter2/x@cache", "write `/` as `%2F`"),
        ("redis://app:hunter2?x@cache", "`?` as `%3F`"),
        ("redis://app:x@hunter2#1@cache", "`#` as `%23` and `@` as `%40`"),
        ("redis://cache?password=a&hunter2=b", "unknown parameter `password`"),
        ("redis://cache?hunter2", "write `&` there as `%26`"),
        ("postgres://app%3Ahunter2%40db/shop", "encode only user and password"),
        ("redis://%3Ahunter2%40cache", "encode only user and password"),
        ("postgres://app@db/shop password hunter2", "a space in a name as `%20`"),
        ("redis://app:hunter2", "invalid host"),
        ("redis:app:hunter2", "write `redis://localhost`"),
        ("app:hunter2", "is not a URL"),
        ("postgresql+psycopg2://app:hunter2@db/shop", "only `postgres://`"),
        ("jdbc:postgresql://db/shop?password=hunter2&ssl=true", "write `postgres://user:password@host"),
        ("postgres://app:hunter2@db/shop?ssl=true", "for TLS write `sslmode=require`"),
        ("Host=db;Username=app;Password=hunter2", "write `postgres://user:password@host"),
        ("host=db;password=hunter2", "write `postgres://user:password@host"),
        ("host=db password=a hunter2", "single quotes"),
        ("host=db password='hunter2", "an unterminated quote"),
        ("sentinel://:hunter2@s1;sentinel://s2", "write `redis-sentinel://"),
        ("pyamqp://app:hunter2@mq//", "write `amqp://"),
        ("redis-cli -u redis://:hunter2@cache", "is a command"),
        ("arn:aws:dynamodb:eu-central-1:123456789012:table/locks", "write `dynamodb://` before it"),
        (&format!("redis://:hunter2{}@cache", "x".repeat(70_000)), "the limit is 65536"),
    ] {
        let error = refusal(text);
        assert!(error.contains(says) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn the_address_of_another_client_leads_to_the_scheme_of_its_store() {
    for (text, says) in [
        ("mysql+pymysql://app:hunter2@db/shop", "only `mysql://`"),
        ("mysql2://app:hunter2@db/shop", "write `mysql://"),
        ("jdbc:mysql://db/shop?user=app&password=hunter2", "write `mysql://"),
        ("app@tcp(db)/shop", "write `mysql://"),
        ("app:hunter2@tcp(db:3306)/shop?parseTime=true", "write `mysql://"),
        ("mysql://app:hunter2@tcp(db)/shop", "Go's driver: write `mysql://"),
        ("Server=db;Database=shop;Uid=app;Pwd=hunter2", ".NET: write `mysql://"),
        ("host=db; Port=5432; Password=hunter2", ".NET: write `postgres://"),
        ("Server=db;User Id=app;Password=hunter2", "for MySQL, write `mysql://"),
        ("db:3306", "write `mysql://db:3306`"),
        ("tls://:hunter2@cache:6380", "write `rediss://`"),
        ("redis:?host[a]&host[b]&auth=hunter2", "write `redis-cluster://"),
        ("redis:?host[a:26379]&host[b:26379]&redis_sentinel=main", "write `redis-sentinel://"),
    ] {
        let error = refusal(text);
        assert!(error.contains(says) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn a_parameter_that_may_select_a_server_a_namespace_a_login_or_tls_is_never_ignored() {
    for (text, says) in [
        ("postgres://db/shop?schema=public&pgbouncer=true", "valid"),
        ("postgres://db/shop?schema=staging", "replace it with `prefix=staging`"),
        ("postgres://db/shop?currentSchema=public,staging", "`prefix=NAME`"),
        ("postgres://db/shop?password=a&schema=hunter2", "`prefix=NAME`"),
        ("postgres://db/shop?sslaccept=strict", "`sslmode=verify-full` for `strict`, and otherwise `sslmode=require`"),
        ("postgres://db/shop?sslfactory=a", "`sslcert=` and `sslkey=` for a client certificate"),
        ("server=db dbname=shop", "write `host=`"),
        ("postgres://db/shop?colour=red", "unknown parameter `colour`: remove it"),
        ("host=db password=hunter2 TimeZone=UTC", "`TimeZone`, remove it, because locks need no time zone"),
        ("mysql://db/shop?pgbouncer=true", "remove it"),
        ("mysql://db/shop?useSSL=false", "`ssl-mode=DISABLED`"),
        ("mysql://db/shop?user=app&password=hunter2", "write `mysql://user:password@host:3306/database`"),
        ("redis://cache?namespace=staging", "write `prefix=`"),
        ("redis://cache?secure=true", "for TLS write `rediss://`, and for plain text `redis://`"),
        ("mysql://db/shop?encrypt=true", "`ssl-mode=DISABLED`"),
        ("postgres://db/shop?quarantine=0", "setval('tasklock.quarantine_seconds', SECONDS)`"),
        ("postgres://db?db=shop", "write `dbname=`"),
        ("postgres://db/shop?pgbouncer=true?prefix=staging", "separate parameters with `&`"),
        ("mysql://db/shop?charset=utf8;ssl-mode=REQUIRED", "separate parameters with `&`"),
        ("redis://cache?dial_timeout=3?db=2", "separate parameters with `&`"),
        ("redis://cache?client_name=team=shop", "valid"),
    ] {
        let error = refusal(text);
        assert!(error.ends_with(says) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn the_advice_for_tls_or_a_login_names_our_parameter() {
    for (start, names, says) in [
        ("mysql://db/shop", "verify_identity ssl_verify_identity", "write `ssl-mode=VERIFY_IDENTITY`"),
        ("mysql://db/shop", "verify_ca", "write `ssl-mode=VERIFY_CA` and `ssl-ca=`"),
        ("mysql://db/shop", "secure rejectUnauthorized trustStore ca cafile cipher", "`ssl-ca=` for a private CA"),
        ("mysql://db/shop", "uid pwd userName authToken", "`mysql://user:password@host"),
        ("postgres://db/shop", "encrypt Encrypt verify secure ca_file", "`sslmode=verify-full`"),
        ("postgres://db/shop", "login User token", "`user=` and `password=`"),
        ("redis://cache", "verifyPeer insecure encrypted", "for TLS write `rediss://`"),
        ("rediss://cache", "verifyPeer verify_peer ssl servername sni", "already turns on TLS; write `ca=`"),
        ("redis://cache", "user pass pwd passphrase login token", "`redis://user:password@host`"),
        ("redis-sentinel://s1", "sentinelUsername", "`sentinel_user=`"),
        ("redis-sentinel://s1", "sentinelPassword", "`sentinel_pass=`"),
        ("amqps://mq", "verify_peer peer_name", "`verify=verify_none`"),
        ("amqp://mq", "username login", "`amqp://user:password@host`"),
        ("etcd://a", "insecure-skip-verify key-file trusted-ca-file", "for TLS write `etcds://`"),
        ("etcd://a", "user password", "`etcd://user:password@host`"),
        ("kubernetes://shop", "insecure token user", "kubeconfig"),
    ] {
        for name in names.split(' ') {
            let error = refusal(&format!("{start}?{name}=hunter2"));
            let is_right = error.contains(says) && !error.contains("remove it");
            assert!(is_right && !error.contains("hunter2"), "{start}, {name}: {error}");
        }
    }
    let error = refusal("postgres://db/shop?password=a&hunter2user=b");
    assert!(!error.contains("hunter2"), "{error}");
}

#[test]
fn no_value_swallows_one_of_our_parameters() {
    const TAKEN: &str = "db timeout password application_name client_encoding options sslmode sslcert depth prefix";
    let read = |text| {
        Address::read(text, |address| {
            address.drop_foreign_parameters(address.scheme().unwrap().store)?;
            TAKEN.split(' ').for_each(|name| drop(address.take(name)));
            Ok(())
        })
    };
    for (text, says) in [
        ("redis://cache?family=0?prefix=staging", "the value of `family` contains `prefix=`"),
        ("redis://cache?family=0%3Fprefix%3Dstaging", "`prefix=`"),
        ("redis://cache?socket_timeout=5;db=2", "`db=`"),
        ("redis://cache?client_name=a=b,prefix=staging", "`prefix=`"),
        ("redis://cache?client_name=prefix=staging", "`prefix=`"),
        ("redis://cache?protocol=3?ssl=true", "`ssl=`"),
        ("redis://cache?family=6?namespace=staging", "`namespace=`"),
        ("redis://cache?password=a&family=0?db=hunter2", "the value of `…` contains `…=`"),
        ("postgres://db/shop?application_name=web?prefix=staging", "`prefix=`"),
        ("postgres://db/shop?sslcert=/a.pem?sslmode=require", "`sslmode=`"),
        ("postgres://db/shop?options=-c%20search_path%3Dshop?prefix=staging", "`prefix=`"),
        ("postgres://db/shop?client_encoding=utf8;prefix=staging", "`prefix=`"),
        ("host=db client_encoding= prefix=staging", "with spaces"),
        ("amqps://mq?depth=2?prefix=staging", "`prefix=`"),
    ] {
        let error = read(text).expect_err(text).to_string();
        assert!(error.contains(says) && !error.contains("hunter2"), "{text}: {error}");
    }
    for text in [
        "redis://cache?client_name=team=shop&prefix=staging",
        "redis://cache?client_name=mydb=1,namespace=shop",
        "redis://cache?family=0?socket_timeout=5",
        "redis://cache?password=a?db=1",
        "redis://cache?prefix=shop?prefix=staging",
        "postgres://db/shop?application_name=app=web;db=shop&options=-c%20timeout%3D1",
    ] {
        read(text).expect(text);
    }
}

#[test]
fn only_harmless_parts_are_shown() {
    for (text, shown) in [
        ("redis://app:p@ss@cache:6380/2?timeout=1s#insecure", "redis://cache:6380/2"),
        ("REDIS-CLUSTER://u,s:p,w@a:1,[::1]:2", "redis-cluster://a:1,[::1]:2"),
        ("postgres://db:5432/shop?user=me@server", "postgres://db:5432/shop"),
        ("postgres://db:5432?user=me@server", "postgres://db:5432"),
        ("kubernetes://shop?context=admin@cluster", "kubernetes://shop"),
        ("postgresql://app:secret@/shop?host=/run/dir", "postgresql:///shop?host=/run/dir"),
        ("user=app host = db password='a b' dbname=shop", "host=db dbname=shop"),
        ("unix:///run/redis@6379/redis.sock?pass=secret", "unix:///run/redis@6379/redis.sock"),
        ("memory:a,b", "memory:a,b"),
        ("file:///a\u{1b}b", "file:///a\\u{1b}b"),
        ("amqp://mq:5672/team@prod", "the address"),
    ] {
        assert_eq!(Address::parse(text).unwrap().to_string(), shown);
    }
}

#[test]
fn parts_are_decoded_as_the_tool_of_the_store_does() {
    let mut address = Address::parse("postgres://a%40b:p#s?s+%ff@:5433,[::1]/my%20shop?user=a+b&dbname=a+b").unwrap();
    address.keep_plus_signs_except_in(&["dbname"]);
    assert_eq!((address.user().unwrap().unwrap(), address.password().unwrap()), ("a@b".into(), b"p#s?s+\xff".into()));
    let hosts = [Host { name: String::new(), port: Some(5433) }, Host { name: "::1".into(), port: None }];
    assert_eq!(address.take_hosts().unwrap(), hosts);
    assert_eq!(address.path("database").unwrap(), "my shop");
    assert_eq!((address.peek("user"), address.peek("dbname")), (Some("a+b"), Some("a b")));

    let address = Address::parse(r"password='it\'s \\' user=a\ b dbname='' port= 1").unwrap();
    let values = ["password", "user", "dbname", "port"].map(|name| address.peek(name).unwrap());
    assert_eq!(values, [r"it's \", "a b", "", "1"]);

    let address = Address::parse("redis://cache?ttl=1m+30s&password_file=/a+b").unwrap();
    assert_eq!((address.peek("ttl"), address.peek("password_file")), (Some("1m 30s"), Some("/a+b")));

    let arn = "arn:aws:dynamodb:eu-central-1:123456789012:table/locks";
    assert_eq!(Address::parse(&format!("dynamodb://{arn}")).unwrap().path("table").unwrap(), arn);
}

/// A file that is removed when dropped.
struct Temporary(PathBuf);

impl Temporary {
    fn new(name: &str) -> Self {
        Temporary(std::env::temp_dir().join(format!("tasklock-{}-{name}", std::process::id())))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_password_file_is_read_each_time() {
    let file = Temporary::new("password");
    let mut login = Login::default();
    login.set_file(&file.0);
    for (content, says) in [(None, "cannot read"), (Some("\n"), "is empty"), (Some("hunter2\nb"), "one line")] {
        content.into_iter().for_each(|content| fs::write(&file.0, content).unwrap());
        let error = login.credentials().await.unwrap_err();
        assert!(error.to_string().contains(says) && !error.is_retryable(), "{error}");
    }
    fs::write(&file.0, "\u{feff} first\r\n").unwrap();
    let first = login.credentials().await.unwrap();
    assert_eq!(first.password().unwrap(), b" first");

    // The file is being replaced.
    fs::write(&file.0, "").unwrap();
    assert_eq!(login.credentials().await.unwrap().password().unwrap(), b" first");
    assert!(timeout(Duration::from_secs(60), login.renewal(&first)).await.is_err());
    fs::write(&file.0, "second").unwrap();
    assert_eq!(login.renewal(&first).await.password().unwrap(), b"second");
}

#[tokio::test]
async fn a_password_file_may_have_utf16_or_odd_bytes() {
    let file = Temporary::new("encoded");
    let mut login = Login::default();
    login.set_file(&file.0);
    for (content, password) in [(&b"\xff\xfep\0w\0\r\0\n\0"[..], &b"pw"[..]), (b"\xff\xe4\r \n \n", b"\xff\xe4\r ")] {
        fs::write(&file.0, content).unwrap();
        assert_eq!(login.credentials().await.unwrap().password().unwrap(), password);
    }
}

#[test]
fn large_and_endless_files_are_refused() {
    let file = Temporary::new("large");
    fs::File::create(&file.0).unwrap().set_len(1 << 30).unwrap();
    assert!(read_file(&file.0, CERTIFICATE_LIMIT).unwrap_err().contains("the limit of 16 MiB"));
    #[cfg(unix)]
    assert!(read_file("/dev/zero".as_ref(), PASSWORD_LIMIT).unwrap_err().contains("the limit of 1 MiB"));
    assert!(!read_file("-----BEGIN PRIVATE KEY-----hunter2".as_ref(), 1).unwrap_err().contains("hunter2"));
}

#[tokio::test(start_paused = true)]
async fn a_login_is_renewed_before_it_ends_even_if_the_provider_fails_at_first() {
    let calls = Arc::new(AtomicU32::new(0));
    let valid_for = Duration::from_secs(900);
    let mut login = Login::of(&Address::parse("redis://app:@cache").unwrap()).unwrap();
    login.set_provider(CredentialsProvider::new(move || {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        async move {
            match call {
                // The second answer comes from a cache.
                0 | 1 => Ok(Credentials::new("", "first").valid_for(valid_for)),
                2 => Err(io::Error::other("no token")),
                3 => panic!("a fault of the provider"),
                _ => Ok(Credentials::new("other", "second")),
            }
        }
    }));
    let start = Instant::now();
    let first = login.credentials().await.unwrap();
    assert_eq!(first.user(), Some("app"));
    assert!(!format!("{first:?} {login:?}").contains("first"));
    let second = login.renewal(&first).await;
    assert_eq!((second.user(), second.password().unwrap()), (Some("other"), &b"second"[..]));
    assert!((valid_for / 2..valid_for).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert!(timeout(valid_for * 100, login.renewal(&second)).await.is_err());
}

#[test]
fn a_password_has_one_source() {
    for text in ["redis://:a@cache?password_file=/b", "password=a password_file=/b"] {
        assert!(Login::of(&Address::parse(text).unwrap()).unwrap_err().reason.contains("remove one of them"));
    }
}
