//! One function for each way in which the macros build a key.

use tasklock::{Lease, LockError, LockKey, synchronized};

#[derive(LockKey)]
struct Document {
    tenant: &'static str,
    #[lock_key(rename = "number")]
    id: u32,
    state: State,
}

#[derive(LockKey)]
enum State {
    Draft,
    Signed,
}

/// Returns the key that each function locks.
pub(crate) async fn keys() -> Result<Vec<String>, LockError> {
    let document = |state| Document { tenant: "acme", id: 7, state };
    Ok(vec![
        parameters("acme", 7).await?,
        field(&document(State::Draft)).await?,
        template(7).await?,
        derived(&document(State::Draft)).await?,
        derived(&document(State::Signed)).await?,
        named_scope(7).await?,
        module_scope(7).await?,
        function_scope(7).await?,
    ])
}

fn key(lease: &Lease) -> Result<String, LockError> {
    Ok(lease.key().as_str().to_owned())
}

#[synchronized("team", "user", guard = lease)]
async fn parameters(team: &str, user: u32) -> Result<String, LockError> {
    key(&lease)
}

#[synchronized("document.id", guard = lease)]
async fn field(document: &Document) -> Result<String, LockError> {
    key(&lease)
}

#[synchronized("invoice:{id}", guard = lease)]
async fn template(id: u32) -> Result<String, LockError> {
    key(&lease)
}

#[synchronized("document", guard = lease)]
async fn derived(document: &Document) -> Result<String, LockError> {
    key(&lease)
}

#[synchronized("id", scope = "billing", guard = lease)]
async fn named_scope(id: u32) -> Result<String, LockError> {
    key(&lease)
}

#[synchronized("id", scope = module, guard = lease)]
async fn module_scope(id: u32) -> Result<String, LockError> {
    key(&lease)
}

#[synchronized("id", scope = function, guard = lease)]
async fn function_scope(id: u32) -> Result<String, LockError> {
    key(&lease)
}
