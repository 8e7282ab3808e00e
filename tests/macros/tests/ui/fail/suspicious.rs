//! Attributes that protect nothing get an error at the user's tokens. An unused function gets no warning.

#![deny(warnings)]
#![allow(deprecated)]

use tasklock::synchronized;

#[synchronized("account:{id}", reentrant = true)]
async fn deposit(id: u32) {}

#[synchronized(key = "team", blocking)]
fn rename(team: &str) {
    println!("{team}");
}

#[synchronized("account:{from}", "account:{to}")]
async fn transfer(from: u32, to: u32) {}

#[synchronized(all("from", "to"), scope = "account")]
async fn swap(from: u32, to: u32) {}

#[synchronized(all("from={from}", "to={to}"))]
async fn spelt_out(from: u32, to: u32) {}

#[synchronized("team", on_error = drop)]
fn early(team: Option<u32>) -> std::pin::Pin<Box<dyn Future<Output = ()>>> {
    let Some(team) = team else { return Box::pin(async {}) };
    Box::pin(async move { println!("{team}") })
}

#[async_trait::async_trait]
pub trait Users {
    #[synchronized("user", scope = "{tenant}", on_error = drop)]
    async fn invite(tenant: u32, user: u32) {
        println!("{tenant}");
    }
}

#[synchronized("team", on_error = drop)]
fn unused(team: u32) -> impl Future<Output = ()> {
    println!("{team}");
    async move {}
}

/// Sound, because this parameter cannot be a key.
#[synchronized(key = "config")]
async fn save(config: Vec<u8>) {
    drop(config);
}

pub struct State<T>(T);

#[synchronized(key = "team")]
async fn in_a_pattern(State(team): State<u32>) {
    println!("{team}");
}

#[synchronized(key = "team")]
async fn under_a_condition(#[cfg(all())] team: u32) {
    println!("{team}");
}

fn main() {}
