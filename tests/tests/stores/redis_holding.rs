//! On Redis, a task that gets a lock keeps it.

use tasklock::RedisConfig;
use tasklock_tests::{holding_tests, servers::RedisServer};

holding_tests!({
    let server = RedisServer::start();
    async move || RedisConfig::from_url(&server.url()).unwrap().connect().await.unwrap()
});
