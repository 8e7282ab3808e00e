//! Tickets: locks that outlive their processes.
//!
//! ```text
//!         park                resume
//! Guard ────────► parked ◄──────────────► ResumedGuard
//!                 │ ▲  │      park             │
//!           renew └─┘  └──► free ◄─────────────┘ release, or the lease expires
//! ```
//!
//! There is one rule: **each arrow between two holders is a [transfer](crate::backend::Transfer)**. It replaces the
//! lease ID, the owner, the ttl and the token in one step, if the old grant still holds. So no two holders share a
//! lease ID, each has a higher token, and a late request finds its grant gone.
//!
//! A *parked* lock is an ordinary exclusive lease that no process renews. The `application` of its owner contains the
//! ticket, and says whether the lock is parked or resumed. An operation inspects the key, and transfers or revokes the
//! lease in which it has found its ticket. If another operation has replaced that lease in between (a *lost race*), it
//! inspects the key again.
//!
//! | file | content |
//! |---|---|
//! | `ticket.rs` | the ticket, and its text |
//! | `calls.rs` | the calls to the store, and their retries |
//! | `parking.rs` | a guard parks its lock |
//! | `resumed.rs` | the guard of a resumed lock |
//! | `parked.rs` | the operations on a parked lock |

pub(crate) mod calls;
pub(crate) mod parked;
mod parking;
pub(crate) mod resumed;
pub(crate) mod ticket;
