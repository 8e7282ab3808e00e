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
pub(super) const PARTS: [(&str, &[Layout]); 10] = [
    ("redis", REDIS),
    ("shared", SHARED),
    ("pools", POOLS),
    ("held", HELD),
    ("memory", MEMORY),
    ("local", LOCAL),
    ("postgres", POSTGRES),
    ("rabbitmq", RABBITMQ),
    ("dynamodb", DYNAMODB),
    ("records", RECORDS),
];

const PLAIN: (&str, &str) = ("plain Redis commands", "plain commands");
const RSLOCK: (&str, &str) = ("`rslock`", "rslock");
const DISTRIBUTED: (&str, &str) = ("`distributed-lock-redis`", "distributed-lock-redis");
const TASKLOCK: (&str, &str) = ("tasklock", "tasklock");
const WAITING: &[(&str, &str)] = &[PLAIN, RSLOCK, TASKLOCK, ("tasklock, `Fairness::Strict`", "tasklock, strict order")];
const FREE: &[(&str, &str)] = &[
    ("one round trip (`GET`)", "one round trip (GET)"),
    PLAIN,
    RSLOCK,
    DISTRIBUTED,
    TASKLOCK,
    ("tasklock, release in the background", "tasklock, synchronized, background release"),
];
const RATE: &str = "{per_second} ({of_rslock})";
const COST: &str = "{client_us} + {server_us}";

const REDIS: &[Layout] = &[
    Layout {
        name: "busy",
        corner: "library",
        rows: WAITING,
        columns: &[
            ("turns per second", "redis_hot_key_1_ms", "{per_second}"),
            ("median wait, ms", "redis_hot_key_1_ms", "{wait_p50_ms}"),
            ("p99 wait, ms", "redis_hot_key_1_ms", "{wait_p99_ms}"),
            ("turns per task, fewest:most", "redis_hot_key_1_ms", "{least_over_most}"),
            ("requests per turn", "redis_hot_key_1_ms", "{calls_per_acquisition}"),
        ],
    },
    Layout {
        name: "busy-without-hold",
        corner: "library",
        rows: WAITING,
        columns: &[
            ("1 process: turns per second", "redis_one_process_0_guests", "{per_second}"),
            ("p99 wait, ms", "redis_one_process_0_guests", "{wait_p99_ms}"),
            ("4 processes: turns per second", "redis_hot_key_0_ms", "{per_second}"),
            ("p99 wait, ms", "redis_hot_key_0_ms", "{wait_p99_ms}"),
        ],
    },
    Layout {
        name: "hand-over",
        corner: "library",
        rows: &[PLAIN, RSLOCK, TASKLOCK],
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
            ("1 task: turns per second", "redis_free_1", RATE),
            ("64 tasks: turns per second", "redis_free_64", RATE),
            ("640 tasks: turns per second", "redis_free_640", RATE),
        ],
    },
    Layout {
        name: "free-with-delay",
        corner: "with delay",
        rows: FREE,
        columns: &[
            ("1 task: median, µs", "redis_delayed_1", "{us_p50}"),
            ("1 task: turns per second", "redis_delayed_1", RATE),
            ("64 tasks: turns per second", "redis_delayed_64", RATE),
            ("640 tasks: turns per second", "redis_delayed_640", RATE),
        ],
    },
    Layout {
        name: "processor-time",
        corner: "client + server",
        rows: &[PLAIN, RSLOCK, TASKLOCK],
        columns: &[
            ("1 task: µs per turn", "redis_free_1", COST),
            ("64 tasks: µs per turn", "redis_free_64", COST),
            ("640 tasks: µs per turn", "redis_free_640", COST),
        ],
    },
];

const SHARED: &[Layout] = &[
    Layout {
        name: "readers-and-writers",
        corner: "library",
        rows: &[DISTRIBUTED, TASKLOCK],
        columns: &[
            ("reads per second", "shared_mixed", "{reads_per_second}"),
            ("p99 wait, ms", "shared_mixed", "{read_wait_p99_ms}"),
            ("writes per second", "shared_mixed", "{writes_per_second}"),
            ("p99 wait, ms", "shared_mixed", "{write_wait_p99_ms}"),
            ("wrong grants", "shared_mixed", "{overlaps}"),
        ],
    },
    Layout {
        name: "permits",
        corner: "library",
        rows: &[DISTRIBUTED, TASKLOCK],
        columns: &[
            ("turns per second", "shared_permits", "{per_second}"),
            ("p99 wait, ms", "shared_permits", "{wait_p99_ms}"),
            ("turns per task, fewest:most", "shared_permits", "{least_over_most}"),
        ],
    },
    // Without writers: in tasklock, their turn is that of the table "free".
    Layout {
        name: "free-shared",
        corner: "library and lock",
        rows: &[
            ("`distributed-lock-redis`, read", "distributed-lock-redis, read"),
            ("tasklock, read", "tasklock, read"),
            ("`distributed-lock-redis`, one of 8 permits", "distributed-lock-redis, a permit of 8"),
            ("tasklock, one of 8 permits", "tasklock, a permit of 8"),
        ],
        columns: &[("median turn, µs", "shared_uncontended", "{us_p50}")],
    },
];

const POOLS: &[Layout] = &[Layout {
    name: "pool",
    corner: "library",
    rows: &[("`redis-allocator` (Python)", "redis-allocator (Python)"), TASKLOCK],
    columns: &[
        ("turns per second", "pools_busy", "{per_second}"),
        ("p99 wait, ms", "pools_busy", "{wait_p99_ms}"),
        ("turns per worker, fewest:most", "pools_busy", "{least_over_most}"),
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
        ("1 key: turn, ns", "uncontended_1_1", "{ns_p50}"),
        ("1024 keys: turn, ns", "uncontended_1_1024", "{ns_p50}"),
        ("1024 keys, 2 threads: turn, ns", "uncontended_2_1024", "{ns_p50}"),
        ("64 tasks want one lock: turns per second", "hot_key_64", "{per_second}"),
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
    columns: &[("16 keys: turn, ns", "local_16", "{ns_p50}"), ("1024 keys: turn, ns", "local_1024", "{ns_p50}")],
}];

const POSTGRES: &[Layout] = &[
    Layout {
        name: "postgres",
        corner: "operation",
        rows: &[
            ("one round trip", "one round trip"),
            ("a committed `UPDATE`", "a committed UPDATE"),
            ("two `UPDATE`s; only the first waits for the disk", "two UPDATEs, only the first waits for the disk"),
            ("advisory lock, one turn", "advisory lock, lock + unlock"),
            ("`distributed-lock-postgres`, one turn", "distributed-lock-postgres, acquire + release"),
            ("tasklock, one turn", "tasklock, acquire + release"),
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
            ("turns per second", "postgres_crowd", "{per_second}"),
            ("turns per process, fewest:most", "postgres_crowd", "{least_over_most}"),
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
        columns: &[("turns per second", "postgres_slow_commits", "{per_second}")],
    },
    Layout {
        name: "postgres-peak",
        corner: "load",
        rows: &[("16 tasks", "tasklock, 16 tasks"), ("1600 tasks", "tasklock, 1600 tasks")],
        columns: &[("turns per second", "postgres_peak", "{per_second}")],
    },
];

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

const DYNAMODB: &[Layout] = &[Layout {
    name: "dynamodb",
    corner: "library",
    rows: &[("`dynamodb-lease`", "dynamodb-lease"), ("`dlock`", "dlock"), TASKLOCK],
    columns: &[
        ("median wait, ms", "dynamodb_busy", "{wait_p50_ms}"),
        ("p99 wait, ms", "dynamodb_busy", "{wait_p99_ms}"),
        ("requests per turn", "dynamodb_busy", "{requests}"),
        ("write units per turn", "dynamodb_busy", "{write_units}"),
        ("crowd: turns per client, fewest:most", "dynamodb_busy", "{least_over_most}"),
    ],
}];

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
        ("turns per process, fewest:most", "records", "{least_over_most}"),
    ],
}];
