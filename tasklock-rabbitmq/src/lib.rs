//! Locks in the queues of a RabbitMQ broker: the feature `rabbitmq` of the crate `tasklock`.
//!
//! # Layout
//!
//! Each lock is one quorum queue with a single active consumer, `tasklock.1:prefix:key`. It contains one message, the
//! *lock message*. Its header `tasklock-base` begins at the clock of the client that created it, in µs. Names that are
//! too long for a queue are cut and get a hash. The broker removes queues that have had no consumer for ten minutes.
//!
//! The holder has received the lock message and does not acknowledge it. Each waiter is a consumer, and the broker
//! serves consumers in order. Every holder and every waiter has its own channel, so that a refusal by the broker ends
//! no other lock.
//!
//! Only a later format creates the queue `tasklock.1.later-format`. A client that finds this queue refuses to connect.
//!
//! # Protocol
//!
//! 1. *Acquire.* The client declares the queue and subscribes to it. The delivery of the lock message is the grant. The
//!    fencing token is `tasklock-base` plus the broker's count of deliveries.
//! 2. *First use.* If the queue has neither message nor consumer, the client publishes a lock message, and subscribes
//!    after the broker's confirmation. Subscribing earlier could make the broker close the connection.
//! 3. *Two lock messages.* Two clients may publish at the first use. There is still one holder, because one consumer is
//!    active. But the messages have different headers, so fencing tokens could fall. A client therefore checks the
//!    queue if the message that it receives is less than a minute old. It also checks if it saw signs of a second one
//!    when it subscribed. If there is another message, the client clears the queue, publishes a lock message with a
//!    higher header, and removes the message that it received.
//! 4. *Release.* The client cancels its consumer, then returns the lock message with `nack`. In the other order, the
//!    client could receive the message again. It then closes the channel, and opens another one for the next lock. If
//!    the leader of a queue fails during a subscription, RabbitMQ 3 may register that consumer twice. Only the end of
//!    its channel removes the second one, which would keep the lock. No reply shows whether that has happened, and a
//!    former leader may answer a count of the consumers. So only a channel that has never subscribed is used again.
//! 5. *Try.* The broker does not report whether a lock is held. So the client subscribes to the queue. If the lock
//!    message does not arrive within `grace` after the broker's reply, the lock counts as held, and the client cancels
//!    its subscription.
//! 6. *Missing lock message.* If somebody purges the queue, no waiter would ever get the lock. So after the time
//!    `recheck`, a waiter publishes a *question* if no message is ready for delivery. A holder never receives the
//!    question, because a consumer gets one message at a time. A waiter that receives the question removes it. During a
//!    release, the lock message may still be on its way back into the queue. So the waiter searches for it for up to
//!    250 ms. If there is none, the waiter publishes a new one.
//! 7. *Late grants.* A client returns a lock message that no task has accepted within 3 s. If an acquisition is dropped
//!    or times out, its channel is closed, and the broker puts the message back into the queue.
//! 8. *Long leases.* The broker takes a message from a consumer that keeps it for `consumer_timeout`. So every 30 s,
//!    or after a shorter `recheck`, a holder returns the lock message, but does not cancel its consumer. That consumer
//!    is the only active one, and receives the message again. The holder keeps its fencing token.
//! 9. *Old lock messages.* The broker keeps the log of a queue from its oldest message on. So a client that receives
//!    the lock message after 128 deliveries replaces it, as in step 3. The new header is the next fencing token.
//! 10. *Session.* The client sends a request every half heartbeat. If no request is answered for two heartbeats, all
//!     locks of the connection are lost. The broker waits at least as long before it grants them again.
//!
//! # Cost
//!
//! | operation | round trips | writes to the broker's log |
//! |---|---|---|
//! | acquire a free lock | 2 | 1 |
//! | acquire a key unused for ten minutes | 3 | 3, and a new queue |
//! | release | 1, and 1 for the next waiter to confirm | 3 |
//! | try a lock that another process holds | 4, and `grace` | 3 |
//! | renew all locks of a process | 1 | 0 |
//! | hold a lock for 30 s | 1 | 1 |
//! | replace a lock's message, after 128 grants or an hour of holding | 3 | 3 |
//!
//! After a release or a try, the client replaces the channel in the background. An acquisition that follows at once may
//! wait for these three round trips. `lock.all` acquires its locks one by one.
//!
//! Each grant grows the queue's log, which RabbitMQ 3.10 to 3.13 truncate only after 2,048 replacements of the message.
//!
//! # Failure modes
//!
//! The manual's page "RabbitMQ" has the main ones.
//!
//! - *The connection ends*: its locks are lost, and its waiters start at the end of the queue.
//! - *A grant takes longer than `timeout`*: the acquisition fails, and the next waiter gets the lock.
//! - *The broker's consumer timeout* is shorter than the time in step 8: the broker takes the lock message from a live
//!   holder. The lease ends at once.
//! - *A node is cut off*: the other nodes may grant the lock again before the holder's node notices. The new holder has
//!   the higher fencing token.
//! - *The queue is removed*: the holder loses the lock. If a client creates the queue again within milliseconds,
//!   RabbitMQ 3 does not notify the holder, so two clients may hold the lock, and waiters may hang.
//! - *A machine whose clock is behind creates the queue again*: tokens can fall.
//! - *Memory or disk alarm*: the broker stops reading from connections that publish. Steps 2, 6 and 9 publish. Each may
//!   then cost the connection's locks.
//! - *The user has too few channels*: the broker still counts a closed channel for a moment, while the client opens the
//!   next. Calls that may wait are retried.
//! - *RabbitMQ 3.10.8 crashes within a second of creating a queue*: every use of that key may fail with "no answer"
//!   until you delete the queue.

mod backend;
mod config;
mod connection;
mod error;
mod layout;
mod protocol;

pub use crate::{backend::RabbitLock, config::RabbitConfig, error::ChannelsInUse};

/// The checks that the targets in `fuzz/` call.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::layout::fuzz as message;
}
