//! The driver: runs the [engine](crate::engine) on tokio. It makes the engine's calls to the store, and wakes the tasks
//! that wait for locks.
//!
//! ```text
//! Locker, Guard ── input ──► Driver ──► SlotTable: a KeyState and its Tasks for each key ── calls ──► StoreAdapter
//!       ▲                                   ▲      │
//!       │                             Wake, │      │ effects
//!       │                           answers │      ▼
//!       └──────────── Hold, Mailbox ◄──────────┴── Performer
//! ```
//!
//! 1. A task locks the stripe of its key, and makes one step of the engine: [`waiting`], [`extending`], [`releasing`].
//! 2. The [`Performer`](perform) writes what the engine decides to the [`Hold`](hold::Hold) of each task, or to the
//!    [`Mailbox`](mailbox::Mailbox) of a task that waits.
//! 3. Calls, wakers, the log and the observer run [after](followup::Followup) the stripe is unlocked, because they are
//!    foreign code. Only stores that answer without waiting, such as memory and files, are called within the step.
//! 4. The [`Renewer`](renewer) keeps the timers of all locks. A call to the store is a task, too, so that it continues
//!    if its caller is dropped. A task makes an [`OwnCall`](own_call::OwnCall) only if no other task needs its lock.
//! 5. The [`Alarm`](alarm::Alarm) wakes the renewer. If a blocked worker stops the timers, the [`watchdog`] wakes
//!    another worker.
//! 6. The [`Admission`](admission::Admission) limits the calls in flight, and further ones wait.
//! 7. [`timed_call`] ends a call without a reply, when [`time_limits`](crate::policy::time_limits) says so.

pub(crate) mod admission;
mod alarm;
pub(crate) mod background;
mod closing;
pub(crate) mod diagnosis;
#[allow(clippy::module_inception)]
pub(crate) mod driver;
mod extending;
mod extension_queue;
mod followup;
pub(crate) mod handle;
pub(crate) mod hold;
pub(crate) mod in_transit;
pub(crate) mod inspect;
pub(crate) mod mailbox;
mod notes;
mod own_call;
mod perform;
pub(crate) mod questions;
pub(crate) mod releasing;
mod renewer;
mod services;
pub(crate) mod shutdown;
mod slots;
mod stalls;
pub(crate) mod store;
mod task_timers;
mod tasks;
mod timed_call;
mod transfers;
pub(crate) mod waiting;
mod watchdog;
