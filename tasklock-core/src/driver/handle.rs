//! [`DriverHandle`]: starts a driver, and keeps it running.

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::{runtime::Handle, sync::oneshot};

use super::{
    admission::Admission, alarm::Alarm, closing::Closing, driver::Driver, renewer::Renewer, services::Services,
    slots::SlotTable, store::StoreAdapter,
};
use crate::{
    backend::{Expiry, capabilities::Reach, erased::DynLock},
    clock::Clock,
    ending::LossReason,
    engine::Policy,
    lease_id::LeaseId,
    options::Fairness,
    report::{audience::Reporting, reporter::Reporter},
    stripes::Stripes,
};

/// Lockers and guards hold this. The background task ends after the last one.
pub(crate) struct DriverHandle {
    driver: Arc<Driver>,
    _alive: oneshot::Sender<Infallible>,
}

/// The settings of a new locker.
pub(crate) struct Setup {
    pub(crate) backend: Arc<dyn DynLock>,
    pub(crate) fairness: Fairness,
    pub(crate) max_in_flight: usize,
    pub(crate) shutdown_timeout: Duration,
    pub(crate) reporting: Reporting,
    pub(crate) runtime: Handle,
}

impl DriverHandle {
    /// Starts the background task of a locker. It ends after the handle is dropped.
    pub(crate) fn start(setup: Setup) -> Self {
        let Setup { backend, fairness, max_in_flight, shutdown_timeout, reporting, runtime } = setup;
        let has = backend.capabilities();
        // Reserved tokens alone are not enough: a store without order would not know which requests wait.
        let can_hand_off = has.reserves_tokens && has.fair;
        let policy = Policy {
            notifies: has.notifies,
            queues: !has.keeps_no_queue(),
            hand_off: can_hand_off && fairness == Fairness::Bounded,
            not_held: if has.by_session { LossReason::SessionClosed } else { LossReason::Revoked },
            longest_ttl: has.max_ttl.unwrap_or(Duration::MAX),
            expires_alone: has.expiry == Expiry::Server,
        };
        let strict = can_hand_off && fairness == Fairness::Strict;
        // The reach alone says too little, because it is the default of a backend that declares none.
        let is_in_memory = has.backend == "memory" && has.reach == Reach::Process;
        let new_id = if is_in_memory { LeaseId::counted } else { LeaseId::fresh };
        let (alive, last_dropped) = oneshot::channel();
        let clock = Clock::current();
        let services = Services {
            reporter: Reporter::new(reporting, has.backend, policy.not_held),
            store: StoreAdapter { backend, policy, new_id },
            admission: Admission::new(max_in_flight, clock),
            clock,
            runtime: runtime.clone(),
            alarm: Alarm::new(clock, runtime.clone()),
            closing: Closing::within(shutdown_timeout),
        };
        let driver = Arc::new(Driver { services, strict, stripes: Stripes::new(SlotTable::new) });
        runtime.spawn(Renewer::new(driver.clone()).run(last_dropped));
        DriverHandle { driver, _alive: alive }
    }

    pub(crate) fn driver(&self) -> &Arc<Driver> {
        &self.driver
    }
}
