//! The clock for fencing tokens, in microseconds. It never goes back, and all processes in a directory share it.
//!
//! The file of a lock is removed when the lock is released, so no file remembers the last token of a key. Instead,
//! tokens follow a clock that no user can set: the time since the machine started. The file `tokens` contains the start
//! of this clock. The first process that opens the directory computes the start from the wall clock, and the others
//! read it. Each process keeps a shared `flock` on the file, so that the start does not change meanwhile.

use std::{fs, hint, sync::Mutex, thread};

use rustix::time::{ClockId, clock_gettime};
use tasklock_core::{__private::lock, FencingToken, backend::wall_micros};

use super::gate::CONFLICT_BACKOFF;
use crate::{
    connection::{Directory, LockFile},
    error::LocalError,
    layout::Record,
};

/// Unlike `Monotonic`, this clock continues while the machine is suspended.
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The limit for the tries to open the file `tokens`. Another process has an exclusive `flock` on it for microseconds,
/// while it opens or closes the directory. After this many tries, that process must have stopped in between.
const MAX_TRIES: usize = 1000;

#[derive(Debug)]
pub(crate) struct TokenClock {
    start: u64,
    /// The file `tokens`. This process keeps a shared `flock` on it as long as it uses the directory.
    file: Mutex<Option<LockFile>>,
    /// Whether the file remains after the last process has ended. Then tokens rise even if the wall clock is set back
    /// before the next process starts.
    keeps_file: bool,
}

impl TokenClock {
    pub(crate) fn open(directory: &Directory, keeps_file: bool) -> Result<Self, LocalError> {
        let path = directory.tokens_path();
        for _ in 0..MAX_TRIES {
            let mut file = LockFile::open_or_create(path.clone())?;
            if file.try_lock_exclusive()? {
                let start = wall_micros().saturating_sub(micros_since_boot());
                let earlier = file.read_checked()?.token().map_or(0, FencingToken::get);
                file.write(&Record { token: FencingToken::new(start.max(earlier)), holder: None }.to_bytes())?;
            }
            if file.try_lock_shared()?
                && file.is_at(&path)?
                && let Some(start) = file.read_checked()?.token()
            {
                return Ok(TokenClock { start: start.get(), file: Mutex::new(Some(file)), keeps_file });
            }
            thread::sleep(CONFLICT_BACKOFF);
        }
        Err(LocalError::Replaced { path })
    }

    /// Returns the current time of this clock. The expiry of values is measured against it.
    pub(crate) fn now(&self) -> u64 {
        self.start.saturating_add(micros_since_boot())
    }

    /// Returns a higher token than all earlier calls of all processes. The caller must hold the lock already.
    pub(crate) fn next_token(&self, directory: &Directory) -> Result<FencingToken, LocalError> {
        let now = || self.start.checked_add(micros_since_boot());
        let token = now().ok_or_else(|| LocalError::Exhausted { path: directory.tokens_path(), last: self.start })?;
        // The next holder must not read the same time.
        while now() == Some(token) {
            hint::spin_loop();
        }
        Ok(FencingToken::new(token))
    }

    /// Closes the file `tokens`. With `socket:`, the last process also removes it.
    pub(crate) fn close(&self) {
        let Some(mut file) = lock(&self.file).take() else { return };
        if !self.keeps_file
            && file.belongs_to_this_process()
            && matches!(file.try_lock_exclusive(), Ok(true))
            && file.is_at(file.path()).unwrap_or(false)
        {
            let _ = fs::remove_file(file.path());
        }
    }
}

impl Drop for TokenClock {
    fn drop(&mut self) {
        self.close();
    }
}

fn micros_since_boot() -> u64 {
    let now = clock_gettime(CLOCK);
    let micros = now.tv_sec.saturating_mul(1_000_000).saturating_add(now.tv_nsec / 1000);
    u64::try_from(micros).unwrap_or(0)
}
