//! The dashboard's queries on a real Prometheus, which needs 5 s before its first scrape.

use std::{fs, net::SocketAddr};

use serde_json::Value;
use tasklock_tests::servers::{Folder, Process, free_port, http_status, program, run, until};

use super::{dashboard, queries};
use crate::service::Service;

struct Prometheus {
    _process: Process,
    port: u16,
}

impl Prometheus {
    fn scraping(target: SocketAddr) -> Self {
        let folder = Folder::new();
        let scrape = format!("{{job_name: example, scrape_interval: 1s, static_configs: [{{targets: ['{target}']}}]}}");
        fs::write(folder.file("prometheus.yml"), format!("scrape_configs: [{scrape}]")).expect("a file");
        let port = free_port();
        let mut command = program("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        let process = Process::start(folder, command, move || http_status(port, "/-/ready") == Some(200));
        Prometheus { _process: process, port }
    }

    /// Calls the HTTP API with one parameter, and returns the data of the reply.
    fn get(&self, path: &str, parameter: &str) -> Value {
        let mut curl = program("curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--get", "--data-urlencode", parameter]);
        let reply = run(curl.arg(format!("http://127.0.0.1:{}/api/v1/{path}", self.port)));
        let mut reply: Value = serde_json::from_str(&reply).expect("JSON");
        assert_eq!(reply["status"], "success", "{parameter}: {reply}");
        reply["data"].take()
    }

    /// The quantile of an idle histogram is `NaN`, which Grafana does not draw.
    fn has_data(&self, query: &str) -> bool {
        let data = self.get("query", &format!("query={query}"));
        let series = data["result"].as_array().expect("a vector");
        series.iter().filter_map(|series| series["value"][1].as_str()?.parse().ok()).any(f64::is_finite)
    }
}

#[test]
fn each_query_returns_data_from_prometheus() {
    let example = Service::of_example("monitoring", None);
    let prometheus = Prometheus::scraping(example.address);
    for query in queries() {
        let query = query.replace("$job", "example").replace("$__rate_interval", "1m");
        until(&format!("there is data for {query}"), || prometheus.has_data(&query));
    }

    // Grafana translates `label_values` into this request.
    let dashboard = dashboard();
    let variable = dashboard["templating"]["list"][1]["query"].as_str().expect("the query of the variable `job`");
    let metric = variable.strip_prefix("label_values(").and_then(|rest| rest.strip_suffix(", job)")).expect("a metric");
    assert_eq!(prometheus.get("label/job/values", &format!("match[]={metric}"))[0], "example");
}
