//! A year of ticks for random expressions, in zones with odd rules. The expected ticks come from a calendar in this file, which
//! uses neither the cron parser nor the time zones of the library.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::{MemoryLock, locks::Cron, testing::seeds};
use tasklock_tests::{Random, other};
use tokio::time::{Instant, sleep, sleep_until};

const MINUTE: i64 = 60;
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// 2025-01-01 00:00 UTC, a Wednesday.
const NEW_YEAR: i64 = 1_735_689_600;
const MONTHS: [i64; 12] = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
/// The calendar advances by this time. All minutes in the expressions are multiples of it.
const STEP: i64 = 5 * MINUTE;

struct Zone {
    name: &'static str,
    /// The offset in January and December, and that in July, in minutes.
    offsets: (i64, i64),
    /// When the clocks change: month, day, and the minute of the day in UTC.
    changes: [(usize, i64, i64); 2],
}

const ZONES: [Zone; 6] = [
    Zone { name: "Europe/London", offsets: (0, 60), changes: [(3, 30, 60), (10, 26, 60)] },
    Zone { name: "America/New_York", offsets: (-300, -240), changes: [(3, 9, 420), (11, 2, 360)] },
    // Midnight does not exist, and the hour before midnight comes twice.
    Zone { name: "America/Santiago", offsets: (-180, -240), changes: [(4, 6, 180), (9, 7, 240)] },
    Zone { name: "Asia/Kolkata", offsets: (330, 330), changes: [(3, 30, 60), (10, 26, 60)] },
    // The clocks change by half an hour.
    Zone { name: "Australia/Lord_Howe", offsets: (660, 630), changes: [(4, 5, 900), (10, 4, 930)] },
    // The gap ends on the next day.
    Zone { name: "America/Nuuk", offsets: (-120, -60), changes: [(3, 30, 60), (10, 26, 60)] },
];

impl Zone {
    fn changes(&self) -> [i64; 2] {
        let day = |month: usize, day| MONTHS[..month - 1].iter().sum::<i64>() + day - 1;
        self.changes.map(|(month, of_month, minute)| NEW_YEAR + day(month, of_month) * DAY + minute * MINUTE)
    }
}

/// One field of an expression, and a bit for each of its values.
#[derive(Clone)]
struct Field(String, u64);

impl Field {
    fn of(text: String, values: impl IntoIterator<Item = i64>) -> Self {
        Field(text, values.into_iter().fold(0, |bits, value| bits | 1 << value))
    }

    fn any() -> Self {
        Field("*".to_owned(), u64::MAX)
    }

    fn every(step: i64) -> Self {
        Field::of(format!("*/{step}"), (0..60).filter(|value| value % step == 0))
    }

    fn list(values: &[i64]) -> Self {
        Field::of(values.iter().map(i64::to_string).collect::<Vec<_>>().join(","), values.iter().copied())
    }

    fn range(first: i64, last: i64) -> Self {
        Field::of(format!("{first}-{last}"), first..=last)
    }

    fn has(&self, value: i64) -> bool {
        self.1 >> value & 1 == 1
    }
}

/// Minute, hour, day of the month, month, and day of the week.
struct Expression([Field; 5]);

fn pick<T: Clone>(random: &mut Random, from: &[T]) -> T {
    from[random.next(from.len() as u64) as usize].clone()
}

impl Expression {
    fn daily(minute: Field, hour: Field) -> Self {
        Expression([minute, hour, Field::any(), Field::any(), Field::any()])
    }

    /// Most values are near the changes of the clocks.
    fn random(random: &mut Random) -> Self {
        let (minute, hour) = (5 * random.next(12) as i64, pick(random, &[23, 0, 1, 2, 3]));
        let minutes = [Field::list(&[minute]), Field::list(&[0]), Field::list(&[15, 45]), Field::every(20)];
        let hours = [
            Field::list(&[hour]),
            Field::list(&[hour]),
            Field::list(&[hour, 14]),
            Field::range(0, 3),
            Field::every(pick(random, &[2, 5, 6])),
        ];
        let any = Field::any;
        let days = [any(), any(), any(), Field::list(&[5, 6, 7, 9, 26, 29, 30]), Field::range(25, 31)];
        let months = [any(), any(), any(), Field::list(&[3, 4, 10]), Field::range(9, 11)];
        let weekdays = [any(), any(), any(), Field::list(&[0]), Field::list(&[6]), Field::range(1, 5)];
        Expression([&minutes[..], &hours, &days, &months, &weekdays].map(|choices| pick(random, choices)))
    }

    fn text(&self) -> String {
        self.0.each_ref().map(|field| field.0.as_str()).join(" ")
    }

    /// Whether a wall clock that shows this time matches. The time is in the year, or at most a day outside.
    fn matches(&self, shown: i64) -> bool {
        let [minutes, hours, days, months, weekdays] = &self.0;
        if !minutes.has(shown % HOUR / MINUTE) || !hours.has(shown % DAY / HOUR) {
            return false;
        }
        let since = (shown - NEW_YEAR).div_euclid(DAY);
        let (mut day, mut month) = (since.rem_euclid(365), 0);
        while day >= MONTHS[month] {
            (day, month) = (day - MONTHS[month], month + 1);
        }
        let (by_day, by_weekday) = (days.has(day + 1), weekdays.has((since + 3) % 7));
        let both_are_set = days.0 != "*" && weekdays.0 != "*";
        months.has(month as i64 + 1) && if both_are_set { by_day || by_weekday } else { by_day && by_weekday }
    }

    /// Watches the wall clock for a year.
    fn ticks(&self, zone: &Zone) -> Vec<i64> {
        let (is_hourly, is_fixed) = (self.0[1].0 == "*", !self.0[0].0.contains('*') && !self.0[1].0.contains('*'));
        let ([first, second], mut ticks) = (zone.changes(), Vec::new());
        let (mut now, mut highest) = (NEW_YEAR, NEW_YEAR + zone.offsets.0 * MINUTE);
        while now < NEW_YEAR + 365 * DAY {
            now += STEP;
            let shown = now + MINUTE * if now >= first && now < second { zone.offsets.1 } else { zone.offsets.0 };
            let mut is_tick = self.matches(shown) && (shown > highest || !is_fixed);
            while highest < shown {
                highest += STEP;
                is_tick |= highest < shown && !is_hourly && self.matches(highest);
            }
            if is_tick {
                ticks.push(now);
            }
        }
        ticks
    }
}

/// The expressions of a zone: some that are known to be hard, and random ones.
fn expressions(random: &mut Random, count: usize) -> Vec<Expression> {
    let known = [
        Expression::daily(Field::list(&[30]), Field::list(&[2, 14])),
        Expression::daily(Field::list(&[0]), Field::every(6)),
        Expression::daily(Field::list(&[pick(random, &[0, 15, 30])]), Field::any()),
        Expression([Field::list(&[30]), Field::list(&[23]), Field::any(), Field::any(), Field::list(&[6])]),
    ];
    known.into_iter().chain((0..count).map(|_| Expression::random(random))).collect()
}

fn time(second: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(second as u64)
}

fn second(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

/// Says where two lists of ticks begin to differ.
#[track_caller]
fn assert_ticks(found: &[i64], expected: &[i64], case: &str) {
    let at = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
    assert_eq!(found.get(at), expected.get(at), "{case}: tick number {at}");
}

#[test]
fn the_ticks_are_those_of_the_calendar() {
    for (zone, seed) in ZONES.iter().zip(1..) {
        for expression in expressions(&mut Random::new(seed), 30) {
            let cron = Cron::new(&expression.text(), zone.name).unwrap();
            let ticks = std::iter::successors(Some(time(NEW_YEAR)), |tick| cron.next_after(*tick)).skip(1).map(second);
            let ticks: Vec<_> = ticks.take_while(|tick| *tick <= NEW_YEAR + 365 * DAY).collect();
            assert_ticks(&ticks, &expression.ticks(zone), &format!("{cron:?}"));
        }
    }
}

/// Another scheduler starts three instances for each tick, as for `tasklock once --cron`: early, on time, or very late.
#[test]
fn each_start_finds_its_tick() {
    for (zone, seed) in ZONES.iter().zip(101..) {
        let mut random = Random::new(seed);
        for expression in expressions(&mut random, 12) {
            let (cron, ticks) = (Cron::new(&expression.text(), zone.name).unwrap(), expression.ticks(zone));
            for (&tick, &next) in ticks.iter().zip(&ticks[1..]) {
                let is_near_a_change = zone.changes().iter().any(|change| (tick - change).abs() < 2 * DAY);
                if !is_near_a_change && random.next(ticks.len() as u64) >= 50 {
                    continue;
                }
                let late = random.next((next - tick - MINUTE) as u64) as i64;
                for start in [tick - random.next(61) as i64, tick, tick + late] {
                    assert_eq!(cron.tick_at(time(start)), Some(time(tick)), "{cron:?}, start at {start}");
                }
            }
        }
    }
}

/// Runs the schedule in three instances from `begin` to `end`, and returns the tick of each run. Each clock is wrong
/// by up to two minutes. Instances stop, and start again later. Runs take up to a minute.
async fn run(expression: &str, zone: &str, (begin, end): (i64, i64), random: &mut Random) -> Vec<i64> {
    let (store, runs, start) = (MemoryLock::new(), Arc::new(Mutex::new(Vec::new())), Instant::now());
    let at = move |second: i64| start + Duration::from_secs((second - begin) as u64);
    let instance = |now: i64, random: &mut Random| {
        let (lock, runs, mut random) = (other(&store), runs.clone(), Random::new(random.next(1 << 30)));
        let schedule = lock.schedule("job", expression, zone).unwrap().ttl(Duration::from_secs(6));
        let schedule = schedule.starting_at(time(now - 120 + random.next(241) as i64));
        let schedule = if now == begin { schedule.since(time(begin)) } else { schedule.catch_up() };
        tokio::spawn(schedule.run(move |tick| {
            let (runs, takes) = (runs.clone(), if random.next(20) == 0 { random.next(60) } else { 0 });
            async move {
                if takes > 0 {
                    sleep(Duration::from_secs(takes)).await;
                }
                runs.lock().unwrap().push(second(tick));
            }
        }))
    };
    let mut instances = [(); 3].map(|()| instance(begin, random));
    let mut now = begin;
    for _ in 0..20 {
        // One instance at a time is down, so no tick lacks an instance.
        let (which, part) = (random.next(3) as usize, (end - begin) as u64 / 40);
        now += 600 + random.next(part - 600) as i64;
        sleep_until(at(now)).await;
        instances[which].abort();
        now += random.next(part) as i64;
        sleep_until(at(now)).await;
        instances[which] = instance(now, random);
    }
    sleep_until(at(end + HOUR)).await;
    for instance in instances {
        instance.abort();
        assert!(instance.await.unwrap_err().is_cancelled());
    }
    // An instance that catches up may run the tick before `begin`.
    runs.lock().unwrap().iter().copied().filter(|tick| (begin + 1..=end).contains(tick)).collect()
}

/// Each seed takes one zone: its whole year for one expression, and the days around its changes for more expressions.
#[tokio::test(start_paused = true)]
async fn no_tick_is_skipped_or_done_twice() {
    for seed in seeds(1) {
        let (zone, hour) = ZONES.iter().zip([1, 2, 0, 3, 1, 23]).nth(seed as usize % ZONES.len()).unwrap();
        let mut random = Random::new(seed);
        let nightly = Expression::daily(Field::list(&[30]), Field::list(&[hour]));
        let year = [(nightly, vec![(NEW_YEAR, NEW_YEAR + 365 * DAY)])];
        let days = zone.changes().map(|change| (change - DAY, change + DAY));
        let around_changes = expressions(&mut random, 8).into_iter().map(|expression| (expression, days.to_vec()));
        for (expression, spans) in year.into_iter().chain(around_changes) {
            let (text, ticks) = (expression.text(), BTreeSet::from_iter(expression.ticks(zone)));
            for (begin, end) in spans {
                let mut runs = run(&text, zone.name, (begin, end), &mut random).await;
                runs.sort_unstable();
                let expected: Vec<_> = ticks.range(begin + 1..=end).copied().collect();
                assert_ticks(&runs, &expected, &format!("`{text}` in {}, seed {seed}", zone.name));
            }
        }
    }
}
