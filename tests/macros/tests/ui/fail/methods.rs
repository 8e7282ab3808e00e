//! The compiler suggests our name for a method of other lock libraries.

async fn is_busy(lock: tasklock::Locker) {
    _ = lock.is_locked("job").await;
}

fn is_busy_blocking(lock: tasklock::blocking::Locker) {
    _ = lock.is_locked("job");
}

fn main() {}
