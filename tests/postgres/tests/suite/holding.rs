//! On PostgreSQL, a task that gets a lock keeps it.

use tasklock_tests::holding_tests;
use tasklock_tests_postgres::{client, shared};

holding_tests!(async || client(&shared().await.url()).await);
