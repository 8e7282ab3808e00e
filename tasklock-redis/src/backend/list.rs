//! Lists the locks that are held.

use tasklock_core::backend::{BoxFuture, Keys, LockList, StepResult};

use crate::{backend::lock::RedisLock, layout::keys::OwnerKey};

impl LockList for RedisLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        Box::pin(async move {
            let Keys { keys, next } = self.nodes.scan(&OwnerKey::pattern(prefix), from).await?;
            Ok(Keys { keys: keys.iter().filter_map(|key| OwnerKey::name_in(key)).collect(), next })
        })
    }
}
