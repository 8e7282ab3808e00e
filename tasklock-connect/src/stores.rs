//! The table of built-in stores, used by the address parser, its error hints and the CLI.
//!
//! The rows are defined here rather than in each store's crate, because a program built without that crate must still
//! recognize the address, to hide the password and name the missing Cargo feature.

/// What the shared code must know about a kind of store.
#[derive(Debug)]
pub struct Description {
    pub(super) schemes: &'static [&'static str],
    /// The schemes that demand TLS.
    pub(super) tls_schemes: &'static [&'static str],
    /// Schemes that users write by mistake, such as `k8s`. The error suggests the first entry of `schemes`.
    pub(super) mistaken_schemes: &'static [&'static str],
    /// The usual ports, with the scheme to suggest for each.
    pub(super) ports: &'static [(u16, &'static str)],
    /// The part of an example address after `scheme:`.
    pub(super) example: &'static str,
    /// The advice in the error for an unsupported TLS parameter, such as `ssl=true`.
    pub(super) tls_advice: &'static str,
    /// The second part of that advice, which names the parameters for certificates.
    pub(super) certificate_advice: Option<&'static str>,
    /// The advice in the error for an unsupported parameter of the login, such as `token=`.
    pub(super) login_advice: Option<&'static str>,
    /// Whether an address begins with `scheme://host`.
    pub(super) has_host: bool,
    /// Whether custom backends are barred from registering these schemes. A newly added store does not reserve its
    /// schemes, because existing programs may already have registered them.
    pub(super) is_reserved: bool,
    /// Whether an address may be a keyword string, such as `host=db dbname=shop`. Only one store may set this.
    pub(super) has_keywords: bool,
    /// Whether a password may contain `?` and `#`, because only the `@` ends it.
    pub(super) has_lax_password: bool,
    /// Whether the path and the parameter `db` must be a number. Other text there may be a misplaced password.
    pub(super) numbers_databases: bool,
    /// The prefix of an identifier that replaces the host, such as `arn:`. Colons in that identifier do not introduce a
    /// port.
    pub(super) opaque_host: Option<&'static str>,
    /// The parameters that say where the store is. Messages show them.
    pub(super) place: &'static [&'static str],
    /// The Cargo feature that enables this store in `tasklock` and in the CLI. Empty if the store is always available.
    pub feature: &'static str,
    /// The Cargo feature of `tasklock` that enables the TLS schemes, if they need a separate feature.
    pub(super) tls_feature: Option<&'static str>,
    /// Whether fencing tokens are timestamps from the store's clock, in µs.
    pub tokens_are_time: bool,
    /// Whether something remains at the store for each key that was ever used.
    pub keeps_every_key: bool,
}

const CERTIFICATES: &str = "write `ca=` for a private CA, `cert=` and `key=` for a client certificate, or `#insecure` to skip \
                            the check of the server";

/// Default values for the fields that a row does not set.
pub(super) const USUAL: Description = Description {
    schemes: &[],
    tls_schemes: &[],
    mistaken_schemes: &[],
    ports: &[],
    example: "//localhost",
    tls_advice: "for TLS write `rediss://`",
    certificate_advice: None,
    login_advice: None,
    has_host: true,
    is_reserved: false,
    has_keywords: false,
    has_lax_password: false,
    numbers_databases: false,
    opaque_host: None,
    place: &[],
    feature: "",
    tls_feature: None,
    tokens_are_time: false,
    keeps_every_key: false,
};
const LOCAL: Description = Description { example: "", has_host: false, is_reserved: true, feature: "local", ..USUAL };
const REDIS: Description = Description {
    certificate_advice: Some(CERTIFICATES),
    login_advice: Some("for the login write `redis://user:password@host`, or `username=` and `password=`"),
    is_reserved: true,
    numbers_databases: true,
    feature: "redis",
    tls_feature: Some("redis-tls"),
    tokens_are_time: true,
    ..USUAL
};

/// Makes the enum from the rows, so that no store can lack its row.
macro_rules! stores {
    ($($store:ident $row:tt)*) => {
        /// The kind of store that a scheme names.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs)] // each row describes its store
        pub enum Store {
            $($store),*
        }

        impl Store {
            pub(super) const ALL: &[Store] = &[$(Store::$store),*];

            /// Returns the row of this store.
            #[must_use]
            pub fn description(self) -> &'static Description {
                match self {
                    $(Store::$store => &Description $row),*
                }
            }
        }
    };
}

stores! {
    Memory { schemes: &["memory"], feature: "", ..LOCAL }
    File { schemes: &["file"], example: "///directory", ..LOCAL }
    Socket { schemes: &["socket"], example: "///directory", ..LOCAL }
    Redis { schemes: &["redis", "valkey"], tls_schemes: &["rediss", "valkeys"], ..REDIS }
    RedisSocket { schemes: &["redis+unix", "valkey+unix", "unix"], example: "///run/redis.sock", has_host: false, ..REDIS }
    RedisSentinel {
        schemes: &["redis-sentinel", "valkey-sentinel"],
        tls_schemes: &["rediss-sentinel", "valkeys-sentinel"],
        ports: &[(26379, "redis-sentinel")],
        ..REDIS
    }
    RedisCluster {
        schemes: &["redis-cluster", "valkey-cluster"],
        tls_schemes: &["rediss-cluster", "valkeys-cluster"],
        ..REDIS
    }
    RedisQuorum {
        schemes: &["redis-quorum", "valkey-quorum"],
        tls_schemes: &["rediss-quorum", "valkeys-quorum"],
        example: "//a,b,c",
        tokens_are_time: false,
        ..REDIS
    }
    DynamoDb {
        schemes: &["dynamodb"],
        example: "//table",
        is_reserved: true,
        opaque_host: Some("arn:"),
        feature: "dynamodb",
        ..USUAL
    }
    RabbitMq {
        schemes: &["amqp"],
        tls_schemes: &["amqps"],
        mistaken_schemes: &["rabbitmq"],
        ports: &[(5671, "amqps"), (5672, "amqp")],
        tls_advice: "for TLS write `amqps://`",
        certificate_advice: Some(
            "write `ca=` for a private CA, `cert=` and `key=` for a client certificate, or `verify=verify_none` to skip \
             the check of the server",
        ),
        login_advice: Some("for the login write `amqp://user:password@host`, or `auth_mechanism=`"),
        is_reserved: true,
        feature: "rabbitmq",
        ..USUAL
    }
    Postgres {
        schemes: &["postgres", "postgresql"],
        ports: &[(5432, "postgres"), (6432, "postgres")],
        example: "//localhost/database",
        tls_advice: "for TLS write `sslmode=require` or `sslmode=verify-full`",
        certificate_advice: Some("write `sslrootcert=` for a private CA, and `sslcert=` and `sslkey=` for a client certificate"),
        login_advice: Some("for the login write `user=` and `password=`"),
        is_reserved: true,
        has_keywords: true,
        has_lax_password: true,
        place: &["host", "port", "dbname"],
        feature: "postgres",
        tokens_are_time: true,
        ..USUAL
    }
    Kubernetes {
        schemes: &["kubernetes"],
        mistaken_schemes: &["k8s"],
        example: "//namespace",
        tls_advice: "TLS is configured in the kubeconfig",
        login_advice: Some("the login comes from the kubeconfig: choose it with `context=`"),
        feature: "kubernetes",
        ..USUAL
    }
    S3 {
        schemes: &["s3"],
        example: "//bucket/folder",
        tls_advice: "for TLS write `endpoint=https://…`",
        feature: "s3",
        keeps_every_key: true,
        ..USUAL
    }
    MySql {
        schemes: &["mysql", "mariadb"],
        ports: &[(3306, "mysql")],
        example: "//localhost/database",
        tls_advice: "for TLS write `ssl-mode=REQUIRED` or `ssl-mode=VERIFY_IDENTITY`",
        certificate_advice: Some("write `ssl-ca=` for a private CA, and `ssl-cert=` and `ssl-key=` for a client certificate"),
        login_advice: Some("for the login write `mysql://user:password@host:3306/database`"),
        feature: "mysql",
        ..USUAL
    }
    Etcd {
        schemes: &["etcd"],
        tls_schemes: &["etcds"],
        ports: &[(2379, "etcd")],
        example: "//a,b,c",
        tls_advice: "for TLS write `etcds://`",
        certificate_advice: Some(CERTIFICATES),
        login_advice: Some("for the login write `etcd://user:password@host`"),
        feature: "etcd",
        ..USUAL
    }
}
