//! The kinds of locks, and their guards. A [`Locker`](crate::Locker) makes them.
//!
//! | you need | call | lock | guard |
//! |---|---|---|---|
//! | one holder, with options for this call | [`Locker::key`](crate::Locker::key) | [`KeyLock`] | [`Guard`](crate::Guard) |
//! | a limited number of holders | [`Locker::semaphore`](crate::Locker::semaphore) | [`KeyLock`] | [`Guard`](crate::Guard) |
//! | many readers or one writer | [`Locker::rw`](crate::Locker::rw) | [`RwKey`] | [`Guard`](crate::Guard) |
//! | several keys, all or none | [`Locker::all`](crate::Locker::all) | [`AllKeys`] | [`Guards`] |
//! | any free key from a list | [`Locker::any`](crate::Locker::any) | [`AnyKey`] | [`Guard`](crate::Guard) |
//! | a lock that one owner can acquire several times | [`Locker::reentrant`](crate::Locker::reentrant) | [`ReentrantKey`] | [`ReentrantGuard`] |
//! | any free member of a pool, such as a licence | [`Locker::pool`](crate::Locker::pool) | [`Pool`] | [`PoolGuard`] |
//! | a specific member of a pool | [`Pool::member`](Pool::member) | [`PoolMember`] | [`PoolGuard`] |
//! | a lock that outlives its process | [`Locker::ticket`](crate::Locker::ticket) | [`ParkedLock`] | [`ResumedGuard`] |
//! | a job that runs once, whichever process starts it | [`Locker::once`](crate::Locker::once) | [`OnceKey`] | none |
//! | a job at the times of a cron expression | `Locker::schedule`, with the feature `cron` | `Schedule` | none |
//! | the last run and the last failure of a job | [`Locker::job`](crate::Locker::job) | [`Job`] | none |
//! | one process that leads, until it stops or dies | [`Locker::leader`](crate::Locker::leader) | [`Leader`] | [`Term`] |
//! | work that is spread over the living processes | [`Locker::shards`](crate::Locker::shards) | [`Shards`] | [`Shard`] |
//! | a short text stored with a key | [`Locker::value`](crate::Locker::value) | [`LockValue`] | none |

#[cfg(feature = "cron")]
pub use crate::jobs::{
    cron::Cron,
    schedule::Schedule,
    schedule_event::{LeftOutCause, ScheduleEvent},
};
pub use crate::kinds::{
    all::AllKeys,
    any::AnyKey,
    keyed::KeyLock,
    pool::{Pool, Scan},
    pool_guard::PoolGuard,
    pool_member::PoolMember,
    reentrant::{ReentrantGuard, ReentrantKey},
    rw::RwKey,
    value::LockValue,
};
pub use crate::{
    jobs::{
        job::Job,
        job_status::{FailureCause, JobFailure, JobPause, JobRun, JobSchedule, JobStart, JobStatus, PastRun},
        once::{OnceKey, RetriedOnce},
        operator::PauseOutcome,
        run::Once,
        tick::Tick,
    },
    leaders::{
        leader::{Campaign, Leader, Leadership},
        term::Term,
    },
    locker::guards::Guards,
    model::ending::ReleaseOutcome,
    shards::{Sharding, Shards, shard::Shard},
    tickets::{parked::ParkedLock, resumed::ResumedGuard},
};
