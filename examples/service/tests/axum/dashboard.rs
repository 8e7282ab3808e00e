//! The Grafana dashboard in `docs/deploy/dashboard.json`, and the example `monitoring` that feeds it.

#[cfg(feature = "stress")]
mod long;

use serde_json::Value;

use super::{metrics::until, service::Service};

fn dashboard() -> Value {
    serde_json::from_str(include_str!("../../../../docs/deploy/dashboard.json")).expect("JSON")
}

/// All panels but the headings of rows.
fn panels() -> Vec<Value> {
    let dashboard = dashboard();
    let all = dashboard["panels"].as_array().expect("panels");
    all.iter().filter(|panel| panel["type"] != "row").cloned().collect()
}

fn queries() -> Vec<String> {
    let panels = panels();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets"));
    targets.map(|target| target["expr"].as_str().expect("a query").to_owned()).collect()
}

#[test]
fn the_dashboard_has_the_list_of_annotations_that_the_schema_of_grafana_demands() {
    assert!(dashboard()["annotations"]["list"].is_array());
}

#[test]
fn each_panel_has_a_unit_and_a_description_and_follows_the_variables() {
    for panel in panels() {
        assert!(panel["description"].is_string(), "{panel}");
        assert!(panel["fieldConfig"]["defaults"]["unit"].is_string(), "{panel}");
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{panel}");
    }
    for query in queries() {
        assert!(query.contains(r#"{job=~"$job""#), "{query}");
    }
}

#[test]
fn the_example_exports_each_metric_of_the_dashboard() {
    let queries = queries().join(" ");
    let metrics: Vec<_> = queries.split(['(', '{']).filter(|word| word.starts_with("tasklock_")).collect();
    assert!(metrics.len() >= panels().len(), "only {metrics:?} were found");
    let example = Service::of_example("monitoring", None);
    until(&example, |scrape| metrics.iter().all(|metric| scrape.contains(&format!("\n{metric}{{"))));
}
