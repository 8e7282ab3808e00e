//! Which figures the page shows, and under which names. A run prints many more.

/// A table of the page. Its columns may come from several measured tables.
pub(super) struct Layout {
    /// The name in the page's mark.
    pub(super) name: &'static str,
    /// The head of the first column.
    pub(super) corner: &'static str,
    /// The label of each row, and the name of its subject.
    pub(super) rows: &'static [(&'static str, &'static str)],
    /// The head of each column, the ID of a measured table, and the text of a cell, with fields in braces.
    pub(super) columns: &'static [(&'static str, &'static str, &'static str)],
}

/// The parts that the page shows.
pub(super) const PARTS: [(&str, &[Layout]); 12] = [
    ("redis", REDIS),
    ("replicas", REPLICAS),
    ("shared", SHARED),
    ("pools", POOLS),
    ("held", HELD),
    ("memory", MEMORY),
    ("local", LOCAL),
    ("postgres", POSTGRES),
    ("network", NETWORK),
    ("rabbitmq", RABBITMQ),
    ("dynamodb", DYNAMODB),
    ("records", RECORDS),
];

const PLAIN: (&str, &str) = ("plain Redis commands", "plain commands");
const WITH_TOKEN: (&str, &str) = ("two scripts with a token", "two scripts with a token");
const RSLOCK: (&str, &str) = ("`rslock`", "rslock");
const DISTRIBUTED: (&str, &str) = ("`distributed-lock-redis`", "distributed-lock-redis");
const REDISSUN: (&str, &str) = ("`redissun`", "redissun");
const FENCED: (&str, &str) = ("`redissun`, `FencedLock`", "redissun, fenced");
const TASKLOCK: (&str, &str) = ("tasklock", "tasklock");
const WAITING: &[(&str, &str)] =
    &[PLAIN, RSLOCK, REDISSUN, TASKLOCK, ("tasklock, `Fairness::Strict`", "tasklock, strict order")];
const FREE: &[(&str, &str)] = &[
    ("one round trip (`GET`)", "one round trip (GET)"),
    PLAIN,
    WITH_TOKEN,
    RSLOCK,
    DISTRIBUTED,
    REDISSUN,
    FENCED,
    TASKLOCK,
    ("tasklock, release in the background", "tasklock, synchronized, background release"),
];
const RATE: &str = "{per_second} ({of_baseline})";
const COST: &str = "{client_us} + {server_us}";

const REDIS: &[Layout] = &[
    Layout {
        name: "busy",
        corner: "library",
        rows: WAITING,
        columns: &[
            ("ops/s", "redis_hot_key_1_ms", "{per_second}"),
            ("median wait, ms", "redis_hot_key_1_ms", "{wait_p50_ms}"),
            ("p99 wait, ms", "redis_hot_key_1_ms", "{wait_p99_ms}"),
            ("longest wait, ms", "redis_hot_key_1_ms", "{wait_max_ms}"),
            ("acquisitions per task, fewest:most", "redis_hot_key_1_ms", "{least_over_most}"),
            ("requests per op", "redis_hot_key_1_ms", "{calls_per_acquisition}"),
        ],
    },
    Layout {
        name: "busy-without-hold",
        corner: "library",
        rows: WAITING,
        columns: &[
            ("1 process: ops/s", "redis_one_process_0_guests", "{per_second}"),
            ("p99 wait, ms", "redis_one_process_0_guests", "{wait_p99_ms}"),
            ("4 processes: ops/s", "redis_hot_key_0_ms", "{per_second}"),
            ("p99 wait, ms", "redis_hot_key_0_ms", "{wait_p99_ms}"),
        ],
    },
    Layout {
        name: "hand-over",
        corner: "library",
        rows: &[PLAIN, RSLOCK, REDISSUN, TASKLOCK],
        columns: &[
            ("held for 0 ms: median, µs", "redis_hand_over_0_ms", "{us_p50}"),
            ("p99, µs", "redis_hand_over_0_ms", "{us_p99}"),
            ("held for 2 ms: median, µs", "redis_hand_over_2_ms", "{us_p50}"),
            ("p99, µs", "redis_hand_over_2_ms", "{us_p99}"),
        ],
    },
    Layout {
        name: "free",
        corner: "on loopback",
        rows: FREE,
        columns: &[
            ("1 task: median, µs", "redis_free_1", "{us_p50}"),
            ("1 task: ops/s", "redis_free_1", RATE),
            ("2 tasks: ops/s", "redis_free_2", RATE),
            ("8 tasks: ops/s", "redis_free_8", RATE),
            ("64 tasks: ops/s", "redis_free_64", RATE),
            ("640 tasks: ops/s", "redis_free_640", RATE),
        ],
    },
    Layout {
        name: "free-with-delay",
        corner: "with delay",
        rows: FREE,
        columns: &[
            ("1 task: median, µs", "redis_delayed_1", "{us_p50}"),
            ("1 task: ops/s", "redis_delayed_1", RATE),
            ("2 tasks: ops/s", "redis_delayed_2", RATE),
            ("8 tasks: ops/s", "redis_delayed_8", RATE),
            ("64 tasks: ops/s", "redis_delayed_64", RATE),
            ("640 tasks: ops/s", "redis_delayed_640", RATE),
        ],
    },
    Layout {
        name: "free-distant",
        corner: "at 20 ms",
        rows: &[WITH_TOKEN, RSLOCK, REDISSUN, FENCED, TASKLOCK],
        columns: &[
            ("1 task: ops/s", "redis_distant_1", RATE),
            ("8 tasks: ops/s", "redis_distant_8", RATE),
            ("64 tasks: ops/s", "redis_distant_64", RATE),
            ("640 tasks: ops/s", "redis_distant_640", RATE),
        ],
    },
    Layout {
        name: "processor-time",
        corner: "client + server",
        rows: &[PLAIN, WITH_TOKEN, RSLOCK, REDISSUN, TASKLOCK],
        columns: &[
            ("1 task: µs per op", "redis_free_1", COST),
            ("2 tasks: µs per op", "redis_free_2", COST),
            ("8 tasks: µs per op", "redis_free_8", COST),
            ("64 tasks: µs per op", "redis_free_64", COST),
            ("640 tasks: µs per op", "redis_free_640", COST),
        ],
    },
    Layout {
        name: "scheduling",
        corner: "per op",
        rows: &[WITH_TOKEN, TASKLOCK],
        columns: &[
            ("2 tasks: spawned tasks", "redis_free_2", "{spawned}"),
            ("wake-ups of threads", "redis_free_2", "{wake_ups}"),
            ("8 tasks: spawned tasks", "redis_free_8", "{spawned}"),
            ("wake-ups of threads", "redis_free_8", "{wake_ups}"),
        ],
    },
];

const REPLICAS: &[Layout] = &[Layout {
    name: "replicas",
    corner: "with a replica",
    rows: &[TASKLOCK, ("tasklock, `replicas=1`", "tasklock, replicas=1")],
    columns: &[
        ("1 task: median, µs", "replicas_1", "{us_p50}"),
        ("1 task: ops/s", "replicas_1", "{per_second} ({of_default})"),
        ("64 tasks: ops/s", "replicas_64", "{per_second} ({of_default})"),
    ],
}];

const SHARED: &[Layout] = &[
    Layout {
        name: "readers-and-writers",
        corner: "library",
        rows: &[DISTRIBUTED, TASKLOCK],
        columns: &[
            ("reads/s", "shared_mixed", "{reads_per_second}"),
            ("p99 wait, ms", "shared_mixed", "{read_wait_p99_ms}"),
            ("writes/s", "shared_mixed", "{writes_per_second}"),
            ("p99 wait, ms", "shared_mixed", "{write_wait_p99_ms}"),
            ("wrong grants", "shared_mixed", "{overlaps}"),
        ],
    },
    Layout {
        name: "permits",
        corner: "library",
        rows: &[DISTRIBUTED, TASKLOCK],
        columns: &[
            ("ops/s", "shared_permits", "{per_second}"),
            ("p99 wait, ms", "shared_permits", "{wait_p99_ms}"),
            ("acquisitions per task, fewest:most", "shared_permits", "{least_over_most}"),
        ],
    },
    // Without writers: in tasklock, their latency is that of the table "free".
    Layout {
        name: "free-shared",
        corner: "library and lock",
        rows: &[
            ("`distributed-lock-redis`, read", "distributed-lock-redis, read"),
            ("tasklock, read", "tasklock, read"),
            ("`distributed-lock-redis`, one of 8 permits", "distributed-lock-redis, a permit of 8"),
            ("tasklock, one of 8 permits", "tasklock, a permit of 8"),
        ],
        columns: &[("median latency, µs", "shared_uncontended", "{us_p50}")],
    },
];

const POOLS: &[Layout] = &[Layout {
    name: "pool",
    corner: "library",
    rows: &[("`redis-allocator` (Python)", "redis-allocator (Python)"), TASKLOCK],
    columns: &[
        ("ops/s", "pools_busy", "{per_second}"),
        ("p99 wait, ms", "pools_busy", "{wait_p99_ms}"),
        ("acquisitions per worker, fewest:most", "pools_busy", "{least_over_most}"),
    ],
}];

const HELD: &[Layout] = &[Layout {
    name: "many-leases",
    corner: "store",
    rows: &[("`memory:`", "tasklock, memory"), ("`redis:`", "tasklock, redis")],
    columns: &[
        ("processor time, % of a core", "held", "{percent_of_a_core}"),
        ("memory per lease, KiB", "held", "{kib_each}"),
        ("requests per second", "held", "{requests_per_second}"),
    ],
}];

const MEMORY: &[Layout] = &[Layout {
    name: "memory",
    corner: "library",
    rows: &[
        ("`lockable`, `LockPool`", "lockable LockPool, String"),
        ("`keyed-lock`", "keyed-lock, String"),
        ("tasklock", "tasklock, &str"),
        ("tasklock, reused `KeyLock`", "tasklock, KeyLock"),
        ("tasklock, `synchronized`", "tasklock, &str, synchronized"),
    ],
    columns: &[
        ("1 key: ns per op", "uncontended_1_1", "{ns_p50}"),
        ("1024 keys: ns per op", "uncontended_1_1024", "{ns_p50}"),
        ("1024 keys, 2 threads: ns per op", "uncontended_2_1024", "{ns_p50}"),
        ("64 tasks want one lock: ops/s", "hot_key_64", "{per_second}"),
    ],
}];

const LOCAL: &[Layout] = &[Layout {
    name: "local",
    corner: "library",
    rows: &[
        ("`named-lock`, files stay open", "named-lock, kept open"),
        ("`fd-lock`", "fd-lock, opened each time"),
        ("`locking` (Python), `FileLock`", "locking (Python), FileLock"),
        ("`locking` (Python), `SocketLock`", "locking (Python), SocketLock"),
        ("tasklock, `file:`", "tasklock, file:"),
        ("tasklock, `socket:`", "tasklock, socket:"),
    ],
    columns: &[("16 keys: ns per op", "local_16", "{ns_p50}"), ("1024 keys: ns per op", "local_1024", "{ns_p50}")],
}];

const POSTGRES: &[Layout] = &[
    Layout {
        name: "postgres",
        corner: "operation",
        rows: &[
            ("one round trip", "one round trip"),
            ("a committed `UPDATE`", "a committed UPDATE"),
            ("two `UPDATE`s; only the first waits for the disk", "two UPDATEs, only the first waits for the disk"),
            ("advisory lock, acquire and release", "advisory lock, lock + unlock"),
            ("`distributed-lock-postgres`, acquire and release", "distributed-lock-postgres, acquire + release"),
            ("tasklock, acquire and release", "tasklock, acquire + release"),
        ],
        columns: &[
            ("median, µs", "postgres", "{us_p50}"),
            ("p99, µs", "postgres", "{us_p99}"),
            ("write-ahead log, bytes", "postgres", "{wal_bytes}"),
        ],
    },
    Layout {
        name: "postgres-busy",
        corner: "lock",
        rows: &[
            ("advisory lock", "advisory lock"),
            ("tasklock, only `try_acquire`, with pauses of 1 to 20 ms", "tasklock, only tries"),
            TASKLOCK,
        ],
        columns: &[
            ("ops/s", "postgres_crowd", "{per_second}"),
            ("acquisitions per process, fewest:most", "postgres_crowd", "{least_over_most}"),
        ],
    },
    Layout {
        name: "postgres-hand-over",
        corner: "operation",
        rows: &[(
            "tasklock, from a release to the grant in another client",
            "tasklock, from a release to the grant in another client",
        )],
        columns: &[("median, µs", "postgres", "{us_p50}"), ("p99, µs", "postgres", "{us_p99}")],
    },
    Layout {
        name: "postgres-slow-commits",
        corner: "load",
        rows: &[
            ("1 task", "tasklock, one task"),
            ("16 tasks", "tasklock, 16 tasks on 16 keys"),
            ("16 tasks, `connections=16`", "tasklock, 16 tasks on 16 keys, 16 connections"),
        ],
        columns: &[("ops/s", "postgres_slow_commits", "{per_second}")],
    },
    Layout {
        name: "postgres-peak",
        corner: "load",
        rows: &[("16 tasks", "tasklock, 16 tasks"), ("1600 tasks", "tasklock, 1600 tasks")],
        columns: &[("ops/s", "postgres_peak", "{per_second}")],
    },
];

const NETWORK: &[Layout] = &[Layout {
    name: "network",
    corner: "share of the limit",
    rows: &[
        ("64 tasks, each with its own key", "tasklock, own keys"),
        ("one key, 16 tasks in 4 clients", "tasklock, one key"),
        ("64 readers of one key", "tasklock, readers"),
        ("32 permits, 32 tasks", "tasklock, free permits"),
        ("the same with tries", "tasklock, tried permits"),
        ("the same with `distributed-lock-redis`", "distributed-lock-redis, free permits"),
        ("32 permits, 64 tasks", "tasklock, busy permits"),
        ("the same with `distributed-lock-redis`", "distributed-lock-redis, busy permits"),
        ("32 permits, 64 tasks in 4 clients", "tasklock, shared permits"),
        ("the same with `distributed-lock-redis`", "distributed-lock-redis, shared permits"),
        ("a pool of 32, 32 tasks", "tasklock, free pool"),
        ("a pool of 32, 64 tasks in 4 clients", "tasklock, shared pool"),
        ("`any` of 64 keys, 16 tasks", "tasklock, any"),
        ("`all` of 4 own keys, 16 tasks", "tasklock, all"),
    ],
    columns: &[
        ("Redis, 2 ms", "network_redis_2_ms", "{share}"),
        ("Redis, 30 ms", "network_redis_30_ms", "{share}"),
        ("PostgreSQL, 2 ms", "network_postgres_2_ms", "{share}"),
        ("PostgreSQL, 30 ms", "network_postgres_30_ms", "{share}"),
    ],
}];

const RABBITMQ: &[Layout] = &[
    Layout {
        name: "rabbitmq",
        corner: "operation",
        rows: &[
            ("one round trip", "one round trip"),
            ("acquire", "tasklock, acquire, nobody waiting"),
            ("release", "tasklock, release, nobody waiting"),
            ("release, and grant to a waiter of another connection", "tasklock, from a release to the grant"),
            ("release and grant with the driver alone", "cancel + nack without tasklock"),
            (
                "try a lock that another connection holds (`grace` of 25 ms)",
                "tasklock, try of a held lock (grace 25 ms)",
            ),
        ],
        columns: &[("median, µs", "rabbitmq", "{us_p50}"), ("p99, µs", "rabbitmq", "{us_p99}")],
    },
    Layout {
        name: "rabbitmq-new-key",
        corner: "operation",
        rows: &[("acquire a new key", "tasklock, new keys")],
        columns: &[("median, µs", "rabbitmq_names", "{us_p50}"), ("p99, µs", "rabbitmq_names", "{us_p99}")],
    },
];

const DYNAMODB: &[Layout] = &[
    Layout {
        name: "dynamodb",
        corner: "library",
        rows: &[("`dynamodb-lease`", "dynamodb-lease"), ("`dlock`", "dlock"), TASKLOCK],
        columns: &[
            ("median wait, ms", "dynamodb_busy", "{wait_p50_ms}"),
            ("p99 wait, ms", "dynamodb_busy", "{wait_p99_ms}"),
            ("requests per op", "dynamodb_busy", "{requests}"),
            ("write units per op", "dynamodb_busy", "{write_units}"),
            ("crowd: acquisitions per client, fewest:most", "dynamodb_busy", "{least_over_most}"),
        ],
    },
    Layout {
        name: "dynamodb-short",
        corner: "library",
        rows: &[("tasklock", "tasklock, short processes")],
        columns: &[
            ("requests of a job's first `once`", "dynamodb_short", "{first_once}"),
            ("of a later one", "dynamodb_short", "{later_once}"),
            ("dead holder: first successful try, s after the ttl", "dynamodb_short", "{after_ttl_s}"),
            ("requests of that try", "dynamodb_short", "{try_requests}"),
        ],
    },
];

const RECORDS: &[Layout] = &[Layout {
    name: "records",
    corner: "store and library",
    rows: &[
        ("Kubernetes: `kube-lease-manager`", "kube-lease-manager"),
        ("Kubernetes: tasklock", "tasklock, kubernetes"),
        ("MinIO: tasklock", "tasklock, s3"),
        ("MariaDB: `distributed-lock-mysql`", "distributed-lock-mysql"),
        ("MariaDB: tasklock", "tasklock, mysql"),
        ("etcd: its own lock", "etcd's lock"),
        ("etcd: tasklock", "tasklock, etcd"),
    ],
    columns: &[
        ("requests: cached", "records", "{requests_cached}"),
        ("not cached", "records", "{requests_not_cached}"),
        ("new key", "records", "{requests_new_key}"),
        ("acquisitions per process, fewest:most", "records", "{least_over_most}"),
    ],
}];
