//! A detached body borrows nothing.

use std::borrow::Cow;

use tasklock::{LockError, Locker, synchronized};

#[synchronized("team", detach)]
async fn reference(team: &str, unused: &str, (name, _): (Option<Cow<'_, str>>, u8)) {
    println!("{team} {}", name.is_some());
}

struct Service {
    locker: Locker,
    name: String,
}

impl Service {
    #[synchronized("team", lock = self.locker, detach)]
    async fn method(&self, team: u8) -> Result<usize, LockError> {
        Ok(self.name.len())
    }
}

#[async_trait::async_trait]
trait Api {
    async fn call(&self, team: &str) -> Result<usize, LockError>;
}

#[async_trait::async_trait]
impl Api for Service {
    #[synchronized("team", detach)]
    async fn call(&self, team: &str) -> Result<usize, LockError> {
        Ok(team.len())
    }
}

#[synchronized("team", detach)]
async fn declared_again(team: &str) -> Result<usize, LockError> {
    let team = team.trim();
    Ok(team.len())
}

#[synchronized("team", detach, blocking)]
fn blocking(team: u8) {}

#[synchronized("team", early_return = unlocked)]
async fn no_early_future(team: u8) {}

fn main() {}
