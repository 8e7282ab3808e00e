//! The alert rules of `docs/deploy/alerts.yml`. `promtool` evaluates them on series that the service has produced.

use std::{collections::BTreeMap, fmt::Write as _, fs, thread};

use tasklock_tests::servers::{Folder, RedisServer, program};

use super::{
    ENDLESS,
    metrics::{until, value},
    service::{Answer, Service},
};

const RULES: &str = include_str!("../../../../docs/deploy/alerts.yml");
/// The service has no job, no leader and no shards, so these always fire.
const ABSENT: [&str; 3] = ["JobOverdue", "NobodyLeads", "ShardsWithoutOwner"];
/// Each scrape stands for one minute. The rules need a quarter of an hour.
const MINUTES: usize = 20;

/// Sends one request for each minute. Returns a scrape from before them, and one after each answer.
fn scrapes(service: &Service, path: &str, status: u16) -> Vec<String> {
    let (scrape, (answered, answers)) = (|| service.get("/metrics").body, std::sync::mpsc::channel());
    let first = scrape();
    thread::scope(|scope| {
        for _ in 0..MINUTES {
            scope.spawn(|| answered.send((service.post(path).status, scrape())));
            // The answers then come one by one, too.
            thread::sleep(std::time::Duration::from_millis(100));
        }
    });
    let (statuses, mut later): (Vec<_>, Vec<_>) = answers.try_iter().unzip();
    assert_eq!(statuses, [status; MINUTES]);
    // Threads may overtake each other, but counters only rise.
    later.sort_by_key(|text| {
        samples(text).filter(|(name, _)| name.contains("_count")).map(|(_, n)| n as u64).sum::<u64>()
    });
    [vec![first], later].concat()
}

fn samples(scrape: &str) -> impl Iterator<Item = (&str, f64)> {
    let lines = scrape.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.rsplit_once(' ')).map(|(series, value)| (series, value.parse().expect("a number")))
}

/// Checks that these alerts fire at some time, and no others.
fn assert_fires(scrapes: &[String], alerts: &[&str]) {
    let mut series = BTreeMap::<&str, Vec<String>>::new();
    for (minute, scrape) in scrapes.iter().enumerate() {
        for (name, value) in samples(scrape) {
            series.entry(name).or_insert_with(|| vec!["_".to_owned(); scrapes.len()])[minute] = value.to_string();
        }
    }
    let mut test = "rule_files: [rules.yml]\ntests:\n- interval: 1m\n  input_series:\n".to_owned();
    for (name, values) in series {
        let (name, values) = (name.replacen('{', r#"{job="service","#, 1), values.join(" "));
        writeln!(test, "  - {{series: '{name}', values: '{values}'}}").expect("a text");
    }
    let fired = r#"group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))"#;
    writeln!(test, "  promql_expr_test:\n  - expr: '{fired}'\n    eval_time: {MINUTES}m\n    exp_samples:")
        .expect("a text");
    for alert in ABSENT.iter().chain(alerts) {
        writeln!(test, r#"    - {{labels: '{{alertname="{alert}"}}', value: 1}}"#).expect("a text");
    }
    let folder = Folder::new();
    fs::write(folder.file("rules.yml"), RULES).expect("a file");
    fs::write(folder.file("test.yml"), test).expect("a file");
    for (arguments, file) in [(["check", "rules"], "rules.yml"), (["test", "rules"], "test.yml")] {
        let output = program("promtool").args(arguments).arg(folder.file(file)).output().expect("promtool");
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
    }
}

/// Starts a service whose teamspace `acme` has a holder that hangs.
fn with_hung_holder(url: Option<&str>) -> (Service, std::net::TcpStream) {
    let service = Service::on(url);
    let holder = service.open("POST", ENDLESS);
    service.until_status("/teamspaces/acme", "held");
    (service, holder)
}

#[test]
fn the_manual_says_what_to_do_about_each_alert() {
    let page = include_str!("../../../../docs/operations.md");
    for alert in RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(page.contains(&format!("| `{alert}` |")), "docs/operations.md lacks {alert}");
    }
}

#[test]
fn refused_tries_cause_no_alert() {
    let (service, _holder) = with_hung_holder(None);
    assert_fires(&scrapes(&service, "/teamspaces/acme/publish", 409), &[]);
}

#[test]
fn clients_that_leave_early_cause_no_alert() {
    const CANCELLED: &str = r#"tasklock_acquire_duration_seconds_count{backend="memory",error_type="cancelled"}"#;
    const EARLY: &str = r#"tasklock_acquire_duration_seconds_bucket{backend="memory",error_type="cancelled",le="1"}"#;
    const WAITING: &str = r#"tasklock_acquire_active{backend="memory"}"#;
    // On a busy machine, a client may take more than a second to leave.
    let early_scrapes = || {
        let (service, _holder) = with_hung_holder(None);
        let leave = |minute| {
            let request = service.open("POST", "/teamspaces/acme/pages");
            until(&service, |text| value(text, WAITING) == Some(1.0));
            drop(request);
            let text = until(&service, |text| value(text, CANCELLED) > Some(minute as f64));
            (value(&text, EARLY) == value(&text, CANCELLED)).then_some(text)
        };
        (0..=MINUTES).map(leave).collect::<Option<Vec<_>>>()
    };
    assert_fires(&(0..10).find_map(|_| early_scrapes()).expect("a quick run"), &[]);
}

#[test]
fn waits_that_time_out_cause_an_alert() {
    let (service, _holder) = with_hung_holder(None);
    assert_fires(&scrapes(&service, "/teamspaces/acme/index/1", 503), &["AcquisitionsFail"]);
}

#[test]
fn a_hung_holder_behind_a_timeout_layer_causes_an_alert() {
    let (service, _holder) = with_hung_holder(None);
    assert_fires(&scrapes(&service, "/teamspaces/acme/pages", 504), &["CallersGiveUp"]);
}

#[test]
fn an_outage_behind_a_timeout_layer_causes_an_alert() {
    let server = RedisServer::start();
    let (service, mut holder) = with_hung_holder(Some(&format!("{}?ttl=6s", server.plain_url())));
    let before = service.get("/metrics").body;
    server.pause();
    let mut scrapes = scrapes(&service, "/teamspaces/zeta/pages", 504);
    assert_eq!(Answer::read(&mut holder).status, 500);
    scrapes[0] = before;
    scrapes[MINUTES] = until(&service, |text| value(text, r#"tasklock_lease_active{backend="redis"}"#) == Some(0.0));
    assert_fires(&scrapes, &["CallersGiveUp", "LockLost"]);
}
