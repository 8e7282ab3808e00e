//! The addresses of all stores, and a lock with their times. Nothing connects.

#![no_main]

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime"));

libfuzzer_sys::fuzz_target!(|text: &str| {
    tasklock_connect::fuzz::host(text);
    let Some(builder) = tasklock::fuzz::address(text) else { return };
    RUNTIME.block_on(async {
        let Ok(locker) = builder.build() else { return };
        _ = locker.synchronized("key", async {}).await;
        _ = locker.shutdown().await;
    });
});
