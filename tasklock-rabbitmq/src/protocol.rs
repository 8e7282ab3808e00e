//! The steps of the protocol that the [crate] describes. Each lease ID has a channel with one consumer.

mod deliveries;
mod queue;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures_util::future::join3;
use lapin::{
    options::{BasicCancelOptions, BasicConsumeOptions, BasicNackOptions, BasicQosOptions},
    types::{FieldTable, ShortString},
};
use tasklock_core::{
    __private::lock,
    FencingToken,
    backend::{Event, LeaseId, Mono, StepResult, wall_micros},
};
use tokio::{
    sync::{Mutex as AsyncMutex, mpsc::UnboundedSender, watch},
    task::JoinHandle,
};

use crate::{
    connection::{DropAction, LockChannel, Session},
    layout,
};

use self::queue::declare;
pub(crate) use self::queue::{is_held, refuse_later_format};

/// The longest time that a release takes. The lock still looks held until the release is complete.
pub(crate) const RELEASE_TIME: Duration = Duration::from_millis(250);

/// The consumer of one lease ID in the queue of a lock. It waits for the lock, and then holds it.
pub(crate) struct Subscription {
    lease_id: LeaseId,
    queue: ShortString,
    tag: ShortString,
    channel: LockChannel,
    phase: watch::Sender<Phase>,
    /// The tag of the lock message, while this consumer has it. Only the task that takes the tag returns the message.
    delivery: Mutex<Option<u64>>,
    /// Locked while the lock message is replaced.
    replacing: AsyncMutex<()>,
    /// The time after which a waiter checks that the queue has a lock message, and a holder gets a new delivery.
    recheck: Duration,
    /// The task that handles deliveries. It uses the channel until it ends.
    reader: Mutex<Option<JoinHandle<()>>>,
    events: UnboundedSender<Event>,
}

/// The state of a subscription. It only advances in the order of the variants, and may skip some of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Waiting,
    /// The lock message has arrived, but no task has accepted the lock yet.
    Offered(ReceivedLock),
    Held(ReceivedLock),
    Ending,
    Ended,
}

/// A granted lock: the fencing token and arrival time of the first delivery that was offered to this subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReceivedLock {
    pub(crate) token: FencingToken,
    pub(crate) received_at: Mono,
}

impl Subscription {
    /// Subscribes to the queue of a lock. Also returns whether the lock looks free, and should arrive at once.
    ///
    /// If a client subscribes while another client creates the queue, the broker closes the whole connection. A queue
    /// is complete if it has a message or a consumer. Otherwise this method publishes a lock message, and subscribes
    /// after the broker has confirmed it.
    pub(crate) async fn open(
        channel: LockChannel,
        lease_id: LeaseId,
        queue: ShortString,
        recheck: Duration,
        events: UnboundedSender<Event>,
    ) -> StepResult<(Arc<Self>, bool)> {
        let session = channel.session().clone();
        let tag: ShortString = lease_id.to_string().into();
        let state = session.wait_for_reply("declaring a queue", declare(&channel, &queue, false)).await?;
        let is_new = state.ready == 0 && state.consumers == 0;
        if is_new {
            channel.publish(&queue, layout::lock_message(wall_micros())).await?;
        }
        let subscribing =
            channel.basic_consume(queue.clone(), tag.clone(), BasicConsumeOptions::default(), FieldTable::default());
        let consumer = session.wait_for_reply("subscribing to a queue", subscribing).await?;
        let (phase, _) = watch::channel(Phase::Waiting);
        let subscription = Arc::new(Subscription {
            lease_id,
            queue,
            tag,
            channel,
            phase,
            delivery: Mutex::default(),
            replacing: AsyncMutex::default(),
            recheck,
            reader: Mutex::default(),
            events,
        });
        // Signs of a second lock message: this client has published one, several are ready, or one is ready while a
        // consumer may have another.
        let may_have_second_message = is_new || state.ready > 1 || (state.ready > 0 && state.consumers > 0);
        let reader = tokio::spawn(subscription.clone().handle_deliveries(consumer, may_have_second_message));
        subscription.reader().replace(reader);
        Ok((subscription, is_new || (state.ready > 0 && state.consumers == 0)))
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        self.channel.session()
    }

    /// Returns whether the subscription waits for the lock, or holds it.
    pub(crate) fn is_open(&self) -> bool {
        !matches!(*self.phase.borrow(), Phase::Ending | Phase::Ended)
    }

    pub(crate) fn held_lock(&self) -> Option<ReceivedLock> {
        match *self.phase.borrow() {
            Phase::Held(lock) => Some(lock),
            _ => None,
        }
    }

    /// Accepts the lock if it has arrived. Returns the held lock.
    fn accept(&self) -> Option<ReceivedLock> {
        self.change_phase(|phase| match phase {
            Phase::Offered(lock) => Some(Phase::Held(lock)),
            _ => None,
        });
        self.held_lock()
    }

    /// Waits for the lock, and accepts it. Returns `None` if the subscription ends. The future can be dropped.
    pub(crate) async fn wait_for_lock(&self) -> Option<ReceivedLock> {
        let mut phases = self.phase.subscribe();
        loop {
            let phase = *phases.borrow_and_update();
            match phase {
                Phase::Waiting => {}
                Phase::Ending | Phase::Ended => return None,
                Phase::Offered(_) | Phase::Held(_) => {
                    if let Some(lock) = self.accept() {
                        return Some(lock);
                    }
                }
            }
            phases.changed().await.ok()?;
        }
    }

    /// Waits until the broker has answered another request. All messages that it had sent before have arrived then.
    pub(crate) async fn wait_for_deliveries(&self) -> StepResult<()> {
        self.session()
            .wait_for_reply("waiting for the lock", self.channel.basic_qos(1, BasicQosOptions::default()))
            .await
    }

    /// Releases the lock, or stops waiting for it. Returns the token, if the lock was held.
    pub(crate) async fn end(&self) -> StepResult<Option<FencingToken>> {
        let mut before = Phase::Ended;
        self.change_phase(|phase| {
            before = phase;
            (phase != Phase::Ended).then_some(Phase::Ending)
        });
        if before == Phase::Ended {
            return Ok(None);
        }
        let result = self.session().wait_for_reply("releasing a lock", self.unsubscribe()).await;
        let reader = self.reader().take();
        match (&result, reader) {
            (Err(_), _) => self.set_ended(),
            // The channel is closed after the reader has ended.
            (Ok(()), Some(reader)) => {
                if matches!(tokio::time::timeout(self.session().timeout(), reader).await, Ok(Ok(()))) {
                    self.channel.set_done(DropAction::Replace);
                }
            }
            (Ok(()), None) => {}
        }
        result.map(|()| if let Phase::Held(lock) = before { Some(lock.token) } else { None })
    }

    /// Cancels the consumer, and then returns the lock message. In the other order, the broker could deliver the
    /// message to the same consumer again. The broker does not confirm a returned message, but only the request after
    /// it.
    async fn unsubscribe(&self) -> lapin::Result<()> {
        // Wait until a replacement of the lock message has finished. Otherwise the next consumer could receive the new
        // message while the old one still exists.
        drop(self.replacing.lock().await);
        let confirming = self.channel.basic_qos(1, BasicQosOptions::default());
        let (cancelled, returned, confirmed) = join3(self.cancel(), self.return_message(), confirming).await;
        cancelled.and(returned).and(confirmed)
    }

    async fn cancel(&self) -> lapin::Result<()> {
        self.channel.basic_cancel(self.tag.clone(), BasicCancelOptions::default()).await
    }

    /// Puts the lock message back into the queue, if this consumer has it.
    async fn return_message(&self) -> lapin::Result<()> {
        let Some(delivery_tag) = self.delivery().take() else { return Ok(()) };
        self.channel.basic_nack(delivery_tag, BasicNackOptions { requeue: true, multiple: false }).await
    }

    fn delivery(&self) -> MutexGuard<'_, Option<u64>> {
        lock(&self.delivery)
    }

    fn reader(&self) -> MutexGuard<'_, Option<JoinHandle<()>>> {
        lock(&self.reader)
    }

    fn set_ended(&self) {
        self.change_phase(|phase| (phase != Phase::Ended).then_some(Phase::Ended));
    }

    /// Changes the phase if `next` returns another one. Returns whether it did.
    fn change_phase(&self, next: impl FnOnce(Phase) -> Option<Phase>) -> bool {
        self.phase.send_if_modified(|phase| match next(*phase) {
            Some(next) => {
                *phase = next;
                true
            }
            None => false,
        })
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("queue", &self.queue)
            .field("phase", &*self.phase.borrow())
            .finish_non_exhaustive()
    }
}
