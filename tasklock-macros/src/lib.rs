//! The macros [`#[synchronized]`](macro@synchronized) and [`#[derive(LockKey)]`](macro@LockKey).
//!
//! Use them through the crate `tasklock`. The generated code needs that crate.

mod any_future;
mod attr;
mod carried;
mod ctxt;
mod derive;
mod early;
mod exits;
mod expand;
mod function;
mod key;
mod locked;
mod moved;
mod names;
mod types;
mod vague;
mod wrap;

use proc_macro::TokenStream;

/// Runs a function under a lock, so that only one call for the same key runs at a time.
///
/// ```
/// use tasklock::{LockError, Locker, MemoryLock, synchronized};
///
/// #[synchronized("team")]
/// async fn rebuild_index(team: &str) -> Result<(), LockError> {
///     println!("Only this task rebuilds the index of {team} now.");
///     Ok(())
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// tasklock::install_default(Locker::new(MemoryLock::new())?)?;
/// rebuild_index("acme").await?; // locks the key `team=acme`
/// # Ok(())
/// # }
/// ```
///
/// If the lock is lost, tasklock stops the body at its current `.await`, and the function returns an error. If the store does not
/// confirm the release, the function returns the result of the body after 5 s.
///
/// # Keys
///
/// | written in the attribute | what it names | key |
/// |---|---|---|
/// | `"team"` | a parameter | `team=acme` |
/// | `"req.doc.id"`, `"self.tenant"` | a field of a parameter or of `self` | `req.doc.id=7` |
/// | `"invoice:{id}"` | a template; write `{{` and `}}` for braces | `invoice:7` |
/// | `"team", "user"` | several values in one key | `team=acme,user=7` |
/// | `key = format!(…)` | any expression of text or type `Key` | the text itself |
/// | `all("account:{from}", "account:{to}")` | several keys, each with its own lock; the call acquires all or none | `account:1` and `account:2` |
///
/// - **Functions with the same key share a lock**, in all processes that share the store. `rebuild(team)` and
///   `delete(team)` exclude each other. To separate them, set `scope`.
/// - **If you rename a parameter, the key changes**, and old and new instances of a service do not exclude each other. A template
///   keeps the key: `"team={tenant}"`.
/// - **You can lock the same key without the macro**: `lock.acquire("team=acme")`. The last column shows the text.
/// - **Values** implement `Display` or `LockKey`, which you can [derive](macro@LockKey). References and smart pointers to such
///   values also work.
/// - **Values are not escaped.** In `"{team}:{user}"`, `a:b` with `c` and `a` with `b:c` share a lock, and one call waits without
///   need. Choose a separator that the values cannot contain.
/// - **In `all`, name the kind of thing, not its role.** `all("payer", "payee")` locks `payer=7` in one call and `payee=7` in
///   another. These are two locks for one account.
///
/// # What the function returns
///
/// **A function without `->` returns `Result<(), LockError>`**, so its callers write `rebuild_index("acme").await?`.
///
/// The last column of this table says what happens if the lock cannot be acquired, or is lost.
///
/// | signature | returned type | on a lock error |
/// |---|---|---|
/// | no `->` | `Result<(), LockError>` | returns the error and logs it |
/// | `-> Result<T, E>`, or an alias | `Result<T, E>` | returns `E::from(error)`; `E` must implement `From<LockError>` |
/// | `->` any other type | that type | returns the result of `on_error`, which is required |
/// | no `->`, but `on_error` | `()` | calls `on_error` |
///
/// For example, a function `-> Option<Report>` can have `on_error = |_| None`.
///
/// # Options
///
/// Write options after the keys: `#[synchronized("team", wait = Duration::from_secs(5), guard = lease)]`.
///
/// | option | effect | default |
/// |---|---|---|
/// | `lock = expr` | uses this locker, for example `self.locker` or a parameter | the locker of `tasklock::scope`; without one, that of `install_default` |
/// | `ttl = expr` | time from the last renewal until the lease expires: a `Duration` or `Ttl` | set in the locker |
/// | `wait = expr` | longest wait for the lock: a `Duration` or `Wait` | set in the locker |
/// | `max_hold = expr` | longest time that the body keeps the lock, as a `Duration`; then the lock is lost | set in the locker |
/// | `try_only` | does not wait; a held lock is an error; if Redis hangs, the call fails after about 3 s | waits |
/// | `skip_if_locked` | does not wait; if the lock is held, skips the body and returns `()`, `None`, or `Ok` of these | waits |
/// | `shared` | read lock: functions with `shared` run together | one call at a time |
/// | `permits = n` | at most `n` calls run together; `n` is a `u32` | one call at a time |
/// | `reentrant = owner` | does not wait if `owner` already holds the lock through this locker; `owner` implements `Display` | waits |
/// | `scope = "name"` | shares the lock only with functions of the scope `"name"` | shared by all functions |
/// | `scope = module` | shares the lock only with functions of this module that have `scope = module` | shared by all functions |
/// | `scope = function` | shares the lock with no other function, except methods of the same name in this module | shared by all functions |
/// | `guard = name` | gives the body its `Lease`: `name.fencing_token()`, `name.is_held()`. With `all`, a `Vec` of leases, sorted by key. | none; the body can call `tasklock::current()` |
/// | `on_lost = cancel` or `finish` | if the lock is lost, stops the body and returns an error, or lets the body finish and returns its result | set in the locker |
/// | `on_error = expr` | calls `expr` with the `LockError` and returns the result | depends on the return type |
/// | `on_error = panic` | panics on a lock error | depends on the return type |
/// | `release = await` or `background` | returns after the store has released the lock, or at once | set in the locker |
/// | `detach` | once the lock is granted, runs the body in a task of its own, which [outlives the caller](#cancel-safety) | a dropped caller cancels the body |
/// | `early_return = locked` or `unlocked` | whether [an early future](#functions-that-return-a-future) runs under the lock | `locked` |
/// | `blocking` | locks a function that is not async, and blocks its thread | |
/// | `crate = path` | path of the crate `tasklock` | `::tasklock` |
///
/// # Compiler errors
///
/// | the message contains | what to do |
/// |---|---|
/// | `does not say what is locked` | Name the kind of thing: `"invoice:{id}"` instead of `"id"`. See below. |
/// | `no parameter` | Correct the name. If all calls are to share one lock, write `key = "nightly"`. |
/// | `run into each other` | Put text between the values: `"{team}:{user}"`. |
/// | `cannot name a lock` | Name a field, [derive](macro@LockKey) `LockKey`, or implement `Display`. For an `Option`, pass the value itself. |
/// | `cannot return a lock error`, `can't say that the lock was refused` | Return a `Result` whose error implements `From<LockError>`, or add `on_error`. |
/// | `cannot skip as` | With `skip_if_locked`, return `()`, an `Option`, or a `Result` of these. |
/// | ``takes an `async fn` `` | Put `#[synchronized]` above `#[tokio::test]` or `#[tokio::main]`. For a synchronous function, add `blocking`. |
/// | `the body has taken it` | Pass the argument by reference, or use it only in the body or only in `on_error`. |
/// | `borrows, but with`, `borrowed data escapes` | With `detach`, take owned parameters: `String` for `&str`, and `self: Arc<Self>` for `&self`. If a trait fixes the signature, call a locked function with such parameters. |
/// | `is an option of the locker` | Set the option in the builder of the locker, and name that locker with `lock = …`. |
/// | `can't be combined` | Use only one of `wait`, `try_only`, `skip_if_locked`, and one of `shared`, `permits`, `reentrant`, `all`. `blocking` excludes `all`, `reentrant`, `detach` and `on_lost = cancel`. |
///
/// **Why is `"id"` rejected?** `rebuild_teamspace(id)` and `send_invoice(id)` would share a lock by accident. Also rejected are
/// `key`, `name`, `uuid`, `from`, `to`, `self`, `req`, `request`, single letters, and numbered fields. `"doc.id"` is accepted, because
/// `doc` says what is locked. `"team", "id"` is rejected, because each value needs a clear name. With `scope`, every name is
/// accepted.
///
/// # Supported functions
///
/// - Functions and methods, also with generics, lifetimes and `impl Trait`.
/// - Async functions in implementations of traits, also with `#[async_trait]`. If the trait declares `-> Result<(), LockError>`,
///   you can omit the return type, except with `#[async_trait]`.
/// - Functions that [return a future](#functions-that-return-a-future): `impl Future`, `Pin<Box<dyn Future>>` or `BoxFuture`.
/// - With `blocking`, synchronous functions. tasklock cannot stop their bodies. If the lock is lost, the body runs to its end.
///   Then the function returns the error, except with `on_lost = finish`.
///
/// # Functions that return a future
///
/// The future runs under the lock, on whichever path the function returns it: by `return`, `if` or `match`. The statements that
/// make the future run when the function is called, without the lock.
///
/// The returned future may come from another `#[synchronized]` function with the same key. That function then shares the lock.
///
/// If the function ends with an async block, keys and options also see the variables before that block. An early `return` locks the
/// key as it is before that statement. So compute the key before the first `return`, or the paths lock different keys.
///
/// With `early_return = unlocked`, only that last block has the lock. Use it if a `return` guards the key or the locker, as in
/// `if ids.is_empty() { return … }`, or calls the function again with another key. The function must then end with
/// `Box::pin(async …)`, and not with `.boxed()`.
///
/// In these cases, too, a future runs **without the lock**:
///
/// | case | the compiler | what to do |
/// |---|---|---|
/// | The `return` comes before the key exists, as in `let Some(team) = team else { return … }`. | warns | If that future does no work, add `early_return = unlocked`. |
/// | The `return` comes before a variable that an option uses. | warns | Declare the variable first. |
/// | Another macro contains the `return`, and `on_error` uses a variable, or an option moves a variable or needs a later one. | is silent | Write the `return` yourself. |
/// | The function has `blocking`, returns a type alias, and contains no `Box::pin(async …)`. | is silent | Write `Pin<Box<dyn Future<…>>>` in the signature. |
/// | The future is only the result: of an `async fn`, or inside a `Result`. | is silent | Await the future in the body. |
///
/// # What outlives the lock
///
/// The lock ends when the function returns. These things happen later, **without the lock**:
///
/// | what happens later | what to do |
/// |---|---|
/// | The caller commits a transaction in which the function has written. | Lock first, then begin the transaction, and commit inside. |
/// | A returned stream is read, also as a streamed response or as server-sent events (SSE). | Move a guard into the stream: see `docs/recipes.md`. |
/// | The callback of a WebSocket runs. | Put the macro on the function that the callback calls. |
///
/// # Cancel safety
///
/// If you drop the future while it waits for the lock, it leaves the queue, and its body never runs. If you drop the future
/// later, the body is cancelled halfway, and the lock is released in the background. A web server does this if the client
/// disconnects. **A statement that the body has sent, such as a `COMMIT`, then outlives the lock.**
///
/// With `detach`, the body continues with its lock, as in `Locker::synchronized_detached`. It takes each parameter that it uses as a
/// whole, and each one whose name begins with an underscore, such as `_permit`. These must be `Send`, and must not borrow.
///
/// In an `async fn`, a parameter `_` or a shadowed one goes along, too, if its type allows that: see `docs/commits.md`. All other
/// parameters end with the caller, and so does each `_` inside a pattern. So call a guard `_permit`.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tasklock::{LockError, LockKey, Locker, MemoryLock, synchronized};
///
/// #[derive(LockKey)]
/// struct Document {
///     #[lock_key]
///     tenant: String,
///     #[lock_key]
///     id: u64,
///     text: String,
/// }
///
/// struct Service {
///     locker: Locker,
/// }
///
/// impl Service {
///     #[synchronized("document", lock = self.locker, wait = Duration::from_secs(5), guard = lease)]
///     async fn save(&self, document: Document) -> Result<String, LockError> {
///         // Send the token with the write. The database rejects lower tokens.
///         let _token = lease.fencing_token();
///         drop(document.text);
///         Ok(lease.key().to_string())
///     }
///
///     #[synchronized("job:{name}", lock = self.locker, skip_if_locked)]
///     async fn every_minute(&self, name: &str) {
///         // If another instance runs this job, the call returns at once.
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// let service = Service { locker: Locker::new(MemoryLock::new())? };
/// let document = Document { tenant: "acme".into(), id: 7, text: String::new() };
/// assert_eq!(service.save(document).await?, "document=(tenant=acme;id=7)");
/// service.every_minute("cleanup").await?;
/// # Ok(())
/// # }
/// ```
#[proc_macro_attribute]
pub fn synchronized(args: TokenStream, item: TokenStream) -> TokenStream {
    expand::synchronized(args.into(), item.into()).into()
}

/// Lets [`#[synchronized]`](macro@synchronized) lock by a struct or an enum.
///
/// ```
/// use tasklock::{LockError, LockKey, synchronized};
///
/// #[derive(LockKey)]
/// struct Upload {
///     tenant: String,
///     #[lock_key(rename = "name")]
///     file_name: String,
///     #[lock_key(skip)]
///     bytes: Vec<u8>,
/// }
///
/// #[synchronized("upload")] // locks `upload=(tenant=acme;name=a.txt)`
/// async fn store(upload: Upload) -> Result<(), LockError> {
///     Ok(())
/// }
/// ```
///
/// **Field names are part of the key.** If you rename a field, old and new versions of a service no longer exclude each other.
/// Keep the old name with `rename`.
///
/// | type | text in the key |
/// |---|---|
/// | struct with named fields | `(tenant=acme;id=7)` |
/// | tuple struct with several fields | `(0=acme;1=7)` |
/// | tuple struct with one field | the value of the field |
/// | enum without data | the name of the variant |
///
/// # Options
///
/// | attribute | effect |
/// |---|---|
/// | `#[lock_key]` on fields | only these fields are in the key; without it, all fields |
/// | `#[lock_key(skip)]` on fields | all other fields are in the key |
/// | `#[lock_key(rename = "x")]` on a field or variant | the key has the name `x` |
/// | `#[lock_key(crate = path)]` on the type | path of the crate `tasklock`, by default `::tasklock` |
///
/// # Compiler errors
///
/// | the message contains | what to do |
/// |---|---|
/// | `cannot name a lock` | The type of a field must implement `Display` or `LockKey`. Skip the field, or implement one of them. |
/// | `would share one lock` | Leave at least one field in the key. |
/// | `derived for structs and for enums without data` | Implement `LockKey` or `Display` by hand. |
/// | `either chosen by` | Use either `#[lock_key]` or `#[lock_key(skip)]`, not both. |
/// | `are called`, followed by a name | Give one of the two fields or variants another name with `rename`. |
#[proc_macro_derive(LockKey, attributes(lock_key))]
pub fn derive_lock_key(input: TokenStream) -> TokenStream {
    derive::lock_key(input.into()).into()
}
