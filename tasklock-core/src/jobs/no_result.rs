//! [`NoResult`]: lets the compiler explain why `run` rejects a job that returns a value.

/// The output of a job that cannot report a failure: `()`, or `!` if the job never ends.
#[diagnostic::on_unimplemented(
    message = "`run` would record this job as done whatever it returns, but it returns `{Self}`",
    label = "call `run_result` instead of `run`",
    note = "for a plain value, write `run_result(async {{ Ok::<_, tasklock::LockError>(job.await) }})`"
)]
pub trait NoResult {}

impl NoResult for () {}

// Stable Rust allows the type `!` only as the result of a function.
#[diagnostic::do_not_recommend]
impl NoResult for <fn() -> ! as Function>::Output {}

/// Names the result of a function pointer.
pub trait Function {
    /// The result.
    type Output;
}

impl<T> Function for fn() -> T {
    type Output = T;
}
