//! [`Clocks`]: the wall clock of a client, and the header `Date` that it receives.
//!
//! The real wall clock does not follow paused time, and is the same for all clients. So the network translates: the
//! item has simulated times, and a client sees each of them as far from its real clock as it is from its simulated one.

use std::{sync::LazyLock, time::Duration};

use aws_sdk_dynamodb::primitives::{DateTime, DateTimeFormat};
use serde_json::Value;
use tasklock_core::backend::wall_micros;

/// The simulated time at the start of a test, in seconds since 1970. It is a year ahead, so a stamp from the real wall
/// clock is stale.
static START: LazyLock<i64> = LazyLock::new(|| real() + 365 * 86_400);

/// The errors of both clocks in seconds. A positive error means that the clock is ahead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) client: i64,
    /// `None`: replies have no header `Date`.
    pub(crate) date: Option<i64>,
}

impl Clocks {
    pub(crate) const RIGHT: Clocks = Clocks { client: 0, date: Some(0) };

    pub(crate) fn date_header(self, elapsed: Duration) -> Option<String> {
        let date = DateTime::from_secs(simulated(elapsed) + self.date?);
        Some(date.fmt(DateTimeFormat::HttpDate).unwrap())
    }

    /// Each time in a request is the present time of its client.
    pub(crate) fn translate_request(self, request: &mut Value, elapsed: Duration) {
        change_times(request, &|_| simulated(elapsed) + self.client);
        shift_marks(request, self.lead_in_micros(elapsed));
    }

    pub(crate) fn translate_reply(self, reply: &mut Value, elapsed: Duration) {
        let real = real();
        change_times(reply, &|time| time - (simulated(elapsed) + self.client) + real);
        shift_marks(reply, -self.lead_in_micros(elapsed));
    }

    /// How far the simulated clock of the client is ahead of the real one.
    fn lead_in_micros(self, elapsed: Duration) -> i64 {
        let simulated = (*START + self.client) * 1_000_000 + i64::try_from(elapsed.as_micros()).unwrap();
        simulated - i64::try_from(wall_micros()).unwrap()
    }
}

fn real() -> i64 {
    i64::try_from(wall_micros() / 1_000_000).unwrap()
}

fn simulated(elapsed: Duration) -> i64 {
    *START + i64::try_from(elapsed.as_secs()).unwrap()
}

/// Changes the times of stamps and members that come from the clock of a client.
fn change_times(value: &mut Value, change: &dyn Fn(i64) -> i64) {
    change_numbers(value, &["wt", ":written", "c"], change);
}

/// Shifts the times of a writer's mark, and of the conditions on it.
fn shift_marks(value: &mut Value, micros: i64) {
    change_numbers(value, &["ww", ":until", ":now", ":latest"], &|time| time + micros);
}

fn change_numbers(value: &mut Value, names: &[&str], change: &dyn Fn(i64) -> i64) {
    for element in value.as_array_mut().into_iter().flatten() {
        change_numbers(element, names, change);
    }
    for (name, field) in value.as_object_mut().into_iter().flatten() {
        if names.contains(&name.as_str()) {
            let time = field["N"].as_str().unwrap().parse().unwrap();
            field["N"] = change(time).to_string().into();
        } else {
            change_numbers(field, names, change);
        }
    }
}
