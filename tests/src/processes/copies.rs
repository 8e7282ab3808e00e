//! `worker copies KEY`: a process that is copied after it has used its store, as by a prefork server or a snapshot.

use std::{
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
};

use fork::Fork;
use tokio::runtime::Builder;

use super::program::Failure;

/// Each copy connects anew, and prints whether it gets the lock. The parent goes first, and keeps the lock until the child has ended.
pub(super) fn run(key: &str) -> Result<(), Failure> {
    try_lock("before the copy", |_| Ok(()))?;
    let (mut to_child, mut to_parent) = UnixStream::pair()?;
    if let Fork::Child = fork::fork()? {
        drop(to_child);
        to_parent.read_exact(&mut [0])?;
        return try_lock(key, |is_taken| {
            println!("child {is_taken}");
            Ok(())
        });
    }
    drop(to_parent);
    try_lock(key, |is_taken| {
        println!("parent {is_taken}");
        to_child.write_all(&[0])?;
        to_child.read_to_end(&mut Vec::new())?;
        Ok(())
    })
}

/// Leaves no runtime and no connection behind.
fn try_lock(key: &str, meanwhile: impl FnOnce(bool) -> Result<(), Failure>) -> Result<(), Failure> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let lock = tasklock::from_env().await?;
        let guard = lock.acquire_if_free(key).await?;
        meanwhile(guard.is_some())?;
        drop(guard);
        lock.shutdown().await;
        Ok(())
    })
}
