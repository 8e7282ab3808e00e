//! [`Workload`]: the calls on one key, drawn from a seed. It has a busy half and a calm half.
//!
//! Times are in milliseconds, and a load of 1 is the key's capacity.

use std::iter::{repeat_n, successors};

use fastrand::Rng;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Exclusive,
    /// An exclusive lock whose bodies finish even if their callers leave.
    Detached,
    /// A semaphore with several permits.
    Semaphore,
}

#[derive(Clone, Copy, Debug)]
enum Traffic {
    /// Independent arrivals.
    Open {
        load: f64,
    },
    /// Each worker calls again after a pause of up to `think`.
    Loops {
        workers: usize,
        think: f64,
    },
    Bursts {
        size: usize,
        load: f64,
    },
}

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    None,
    /// It goes on during the calm.
    PeriodicHolder {
        hold: f64,
        period: f64,
    },
    SlowHolder {
        hold: f64,
    },
    /// More arrivals, for a third of the busy half.
    Surge {
        load: f64,
    },
}

#[derive(Clone, Copy, Debug)]
enum Holds {
    Constant,
    /// From half to one and a half times the mean.
    Even,
    Exponential,
    /// One hold in 33 is 34 times as long as the others.
    HeavyTail,
    /// Three functions use the key, with a tenth, one and six times the mean.
    Functions,
}

#[derive(Clone, Copy, Debug)]
enum Timeouts {
    None,
    Fixed,
    /// This share of the calls has a timeout that is `factor` times as long.
    Mixed {
        share: f64,
        factor: f64,
    },
    /// This share of the calls has no timeout.
    Patient {
        share: f64,
    },
    Jittered {
        by: f64,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) seed: u64,
    /// Another number gives other calls of the same workload, which tells a real difference from chance.
    pub(crate) repeat: u64,
    pub(crate) lockers: usize,
    pub(crate) hand_off: bool,
    pub(crate) kind: Kind,
    /// 1 for an exclusive lock.
    pub(crate) permits: u32,
    /// The mean length of a body.
    hold: f64,
    holds: Holds,
    timeout: f64,
    timeouts: Timeouts,
    /// Up to this share of the timeout has passed before the lock call.
    head_start: f64,
    /// The option `wait`, as a multiple of the timeout.
    wait: Option<f64>,
    /// The share of callers that leave at a random time within the timeout.
    disconnects: f64,
    retries: u32,
    traffic: Traffic,
    disturbance: Disturbance,
    /// The length of each half.
    half: f64,
    /// For about this share of the timeout, a request works on after the release, still under its timeout.
    afterwards: f64,
}

/// A source of calls through one locker.
#[derive(Clone, Copy)]
pub(crate) struct Client {
    pub(crate) start: u64,
    pub(crate) locker: usize,
    pub(crate) role: Role,
    pub(crate) seed: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Role {
    /// One call, and its retries.
    Once,
    Worker {
        until: u64,
        think: f64,
    },
    /// One call without any limit.
    Holder {
        hold: u64,
    },
}

#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) hold: u64,
    /// The time of work after the release.
    pub(crate) afterwards: u64,
    pub(crate) wait: Option<u64>,
    /// When the caller drops the call.
    pub(crate) limit: Option<u64>,
    /// That drop is no failure.
    pub(crate) disconnects: bool,
}

fn between(rng: &mut Rng, low: f64, high: f64) -> f64 {
    low + (high - low) * rng.f64()
}

/// Each order of magnitude is as likely as the others.
fn scale_between(rng: &mut Rng, low: f64, high: f64) -> f64 {
    between(rng, low.ln(), high.ln()).exp()
}

fn exponential(rng: &mut Rng) -> f64 {
    -(1.0 - rng.f64()).ln()
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

impl Workload {
    pub(crate) fn draw(seed: u64, kind: Kind) -> Self {
        let rng = &mut Rng::with_seed(seed).fork();
        let permits = match kind {
            Kind::Exclusive | Kind::Detached => 1,
            Kind::Semaphore => pick(rng, &[2, 2, 3, 4, 8]),
        };
        let hold = scale_between(rng, 2.0, 2000.0);
        let timeout = scale_between(rng, (3.0 * hold).max(100.0), (300.0 * hold).clamp(3000.0, 60_000.0));
        let gap = hold / f64::from(permits);
        // So many calls fill a queue that takes from a fifth to one and a half times the timeout.
        let crowd = ((timeout / gap * between(rng, 0.2, 1.5)) as usize).max(2);
        let traffic = match rng.u8(..10) {
            0..5 => Traffic::Open { load: between(rng, 0.2, 2.0) },
            5..8 => Traffic::Loops { workers: crowd, think: hold * pick(rng, &[0.0, 1.0, 10.0]) },
            _ => Traffic::Bursts { size: crowd, load: between(rng, 0.2, 1.2) },
        };
        let long_hold = timeout * between(rng, 0.3, 1.2);
        let disturbance = match rng.u8(..10) {
            0..3 => Disturbance::None,
            3..5 => Disturbance::PeriodicHolder { hold: long_hold, period: long_hold * between(rng, 2.0, 8.0) },
            5..8 => Disturbance::SlowHolder { hold: timeout * between(rng, 0.5, 3.0) },
            _ => Disturbance::Surge { load: between(rng, 0.5, 1.5) },
        };
        let timeouts = match rng.u8(..10) {
            0 => Timeouts::None,
            1..6 => Timeouts::Fixed,
            6 => Timeouts::Mixed { share: between(rng, 0.1, 0.9), factor: between(rng, 1.2, 5.0) },
            7 => Timeouts::Patient { share: between(rng, 0.05, 0.9) },
            _ => Timeouts::Jittered { by: between(rng, 0.05, 0.5) },
        };
        Workload {
            seed,
            repeat: 0,
            lockers: pick(rng, &[1, 1, 1, 1, 2, 3, 3, 5, 10, 10, 30, 60]),
            hand_off: rng.bool(),
            kind,
            permits,
            hold,
            holds: pick(
                rng,
                &[Holds::Constant, Holds::Even, Holds::Even, Holds::Exponential, Holds::HeavyTail, Holds::Functions],
            ),
            timeout,
            timeouts,
            head_start: pick(rng, &[0.0, 0.0, 0.0, 0.02, 0.1, 0.3]),
            wait: (rng.u8(..10) < 3).then(|| pick(rng, &[0.3, 0.5, 0.8, 1.0, 2.0, 5.0])),
            disconnects: pick(rng, &[0.0, 0.0, 0.0, 0.01, 0.05, 0.2]),
            retries: pick(rng, &[0, 0, 1, 2]),
            traffic,
            disturbance,
            half: (1500.0 * gap).max(12.0 * timeout).max(20_000.0),
            afterwards: pick(rng, &[0.0, 0.0, 0.0, 0.05, 0.15, 0.3, 0.5]),
        }
    }

    /// The mean time from one grant to the next at full capacity.
    fn gap(&self) -> f64 {
        self.hold / f64::from(self.permits)
    }

    /// How many calls the key could serve in the whole workload.
    pub(crate) fn capacity(&self) -> f64 {
        self.end() as f64 / self.gap()
    }

    pub(crate) fn end(&self) -> u64 {
        (2.0 * self.half) as u64
    }

    /// The figures of the calm count the calls that begin after this time.
    pub(crate) fn calm_from(&self) -> u64 {
        (1.5 * self.half) as u64
    }

    /// All clients, by their start.
    pub(crate) fn clients(&self) -> Vec<Client> {
        let rng = &mut Rng::with_seed(!self.seed ^ (self.repeat << 48)).fork();
        let half = self.half;
        let mut starts = Vec::new();
        let mut arrivals = |rng: &mut Rng, from: f64, to: f64, load: f64| {
            let gap = |rng: &mut Rng| exponential(rng) * self.gap() / load;
            let times = successors(Some(from), |time| Some(time + gap(rng)));
            starts.extend(times.take_while(|time| *time < to).map(|time| (time, Role::Once)));
        };
        if let Disturbance::Surge { load } = self.disturbance {
            arrivals(rng, half / 3.0, half * 2.0 / 3.0, load);
        }
        // In the calm, a full queue takes at most this many calls.
        let calm_crowd = ((0.9 * self.timeout / self.gap()) as usize).max(2);
        match self.traffic {
            Traffic::Open { load } => {
                arrivals(rng, 0.0, half, load);
                arrivals(rng, half, 2.0 * half, load.min(0.6));
            }
            Traffic::Loops { workers, think } => starts.extend((0..workers).map(|number| {
                let until = if number < calm_crowd { self.end() } else { half as u64 };
                (number as f64 * self.gap(), Role::Worker { until, think })
            })),
            Traffic::Bursts { size, load } => {
                let mut time = 0.0;
                while time < 2.0 * half {
                    let (size, load) = if time < half { (size, load) } else { (size.min(calm_crowd), load.min(0.6)) };
                    starts.extend((0..size).map(|_| (time, Role::Once)));
                    time += size as f64 * self.gap() / load * between(rng, 0.7, 1.3);
                }
            }
        }
        let all_permits = |time, hold: f64| repeat_n((time, Role::Holder { hold: hold as u64 }), self.permits as usize);
        match self.disturbance {
            Disturbance::PeriodicHolder { hold, period } => {
                let times = (1..).map(|number| f64::from(number) * period).take_while(|time| *time < 2.0 * half);
                starts.extend(times.flat_map(|time| all_permits(time, hold)));
            }
            Disturbance::SlowHolder { hold } => starts.extend(all_permits(half / 3.0, hold)),
            Disturbance::None | Disturbance::Surge { .. } => {}
        }
        starts.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        let client =
            |(start, role)| Client { start: start as u64, locker: rng.usize(..self.lockers), role, seed: rng.u64(..) };
        starts.into_iter().map(client).collect()
    }

    pub(crate) fn call(&self, role: Role, rng: &mut Rng) -> Call {
        if let Role::Holder { hold } = role {
            return Call { hold, afterwards: 0, wait: None, limit: None, disconnects: false };
        }
        let hold = match self.holds {
            Holds::Constant => 1.0,
            Holds::Even => between(rng, 0.5, 1.5),
            Holds::Exponential => exponential(rng),
            Holds::HeavyTail if rng.f64() < 0.03 => 17.0,
            Holds::HeavyTail => 0.5,
            Holds::Functions => pick(rng, &[0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 1.0, 1.0, 1.0, 6.0]) * between(rng, 0.8, 1.2),
        };
        let factor = match self.timeouts {
            Timeouts::None => None,
            Timeouts::Fixed => Some(1.0),
            Timeouts::Mixed { share, factor } => Some(if rng.f64() < share { factor } else { 1.0 }),
            Timeouts::Patient { share } => (rng.f64() >= share).then_some(1.0),
            Timeouts::Jittered { by } => Some(between(rng, 1.0 - by, 1.0 + by)),
        };
        let limit = factor.map(|factor| (self.timeout * factor * (1.0 - self.head_start * rng.f64())) as u64);
        let leaves = (rng.f64() < self.disconnects).then(|| (self.timeout * rng.f64()) as u64);
        let leaves = leaves.filter(|leaves| limit.is_none_or(|limit| *leaves < limit));
        Call {
            hold: ((self.hold * hold).round() as u64).max(1),
            afterwards: (self.timeout * self.afterwards * between(rng, 0.7, 1.3)) as u64,
            wait: self.wait.map(|factor| (self.timeout * factor) as u64),
            limit: leaves.or(limit),
            disconnects: leaves.is_some(),
        }
    }

    /// The pause before a client's next call, if it makes one.
    pub(crate) fn pause(&self, role: Role, rng: &mut Rng, now: u64, calls: u32, has_failed: bool) -> Option<u64> {
        match role {
            Role::Once if has_failed && calls <= self.retries => Some(rng.u64(1..200)),
            Role::Worker { until, think } if now < until => Some((think * rng.f64()) as u64),
            _ => None,
        }
    }
}
