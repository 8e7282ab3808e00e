//! Bounds that let the compiler explain why `run` rejects work that returns a value.

/// The output of a job that cannot report a failure: `()`, or `!` if the job never ends.
#[diagnostic::on_unimplemented(
    message = "`run` would record this job as done whatever it returns, but it returns `{Self}`",
    label = "call `run_result` instead of `run`",
    note = "for a plain value, write `run_result(async {{ Ok::<_, tasklock::LockError>(job.await) }})`"
)]
pub trait NoResult {}

impl NoResult for () {}

#[diagnostic::do_not_recommend]
impl NoResult for ! {}

/// A future with the output `()`, for a schedule or a shard.
///
/// A bound on the output would give the same message, but the compiler could then not infer the output of `pending()`.
#[diagnostic::on_unimplemented(
    message = "`run` would record this job as done whatever it returns, but it returns a value",
    label = "call `run_result` instead of `run`"
)]
pub trait JobWithoutResult {}

#[diagnostic::do_not_recommend]
impl<F: Future<Output = ()>> JobWithoutResult for F {}

/// As [`JobWithoutResult`], for a leader, which has no `run_result`.
#[diagnostic::on_unimplemented(
    message = "the work of a leader cannot return a value",
    label = "handle its error inside the work: the term ends whenever the work returns"
)]
pub trait TermWithoutResult {}

#[diagnostic::do_not_recommend]
impl<F: Future<Output = ()>> TermWithoutResult for F {}

/// Gives such a future the output `()`. A combinator would have the former output in its type, and the compiler could then
/// not prove that the caller's task is `Send`.
pub(crate) async fn without_output(work: impl Future) {
    work.await;
}
