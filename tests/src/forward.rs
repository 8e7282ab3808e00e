//! [`forward!`](crate::forward), for backends of tests that wrap another one.

/// In an `impl AsyncLock`, defines these methods, which call the backend in a field: `forward!(store: renew, release);`.
#[macro_export]
macro_rules! forward {
    ($field:tt: $($method:ident),+) => { $($crate::forward!(@$method $field);)+ };
    (@capabilities $field:tt) => {
        fn capabilities(&self) -> &tasklock::backend::Capabilities { self.$field.capabilities() }
    };
    (@extensions $field:tt) => {
        fn extensions(&self) -> tasklock::backend::Extensions<'_> { self.$field.extensions() }
    };
    (@renew $field:tt) => {
        async fn renew(&self, claims: &[tasklock::backend::Claim]) -> Vec<tasklock::backend::StepResult<tasklock::backend::RenewReply>> {
            self.$field.renew(claims).await
        }
    };
    (@try_acquire $field:tt) => { $crate::forward!($field.try_acquire(request: backend::Request) -> tasklock::backend::AcquireReply); };
    (@wait $field:tt) => { $crate::forward!($field.wait(request: backend::Request) -> tasklock::backend::WaitReply); };
    (@release $field:tt) => { $crate::forward!($field.release(claim: backend::Claim) -> tasklock::backend::ReleaseReply); };
    (@inspect $field:tt) => { $crate::forward!($field.inspect(key: keys::Key) -> tasklock::inspect::LockState); };
    (@ping $field:tt) => { $crate::forward!($field.ping() -> ()); };
    ($field:tt.$method:ident($($argument:ident: $module:ident::$type:ident)?) -> $reply:ty) => {
        async fn $method(&self $(, $argument: &tasklock::$module::$type)?) -> tasklock::backend::StepResult<$reply> {
            self.$field.$method($($argument)?).await
        }
    };
}
