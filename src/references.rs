//! Checks the files under `config/` against the metrics. This crate links every service, and therefore has all of them.

use dohle_assembly as _;
use dohle_base::metrics::MetricKind::{Counter, Histogram};
use dohle_base::metrics::MetricSpec;
use dohle_base::metrics::service_metrics::all;
use dohle_base::metrics::table::reference;

#[test]
fn the_reference_list_is_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/config/metrics.md");
    if std::env::var_os("DOHLE_BLESS").is_some() {
        std::fs::write(path, reference()).unwrap();
    }
    let stored = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        stored == reference(),
        "config/metrics.md is out of date: run DOHLE_BLESS=1 cargo test to regenerate it"
    );
}

/// The names of dohle's metrics that occur in `text`.
fn named(text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = text.split(|c| !is_word(c));
    let ours = words.filter(|word| word.starts_with("dohle_") || word.starts_with("process_"));
    ours.collect()
}

#[test]
fn alerts_and_dashboard_name_metrics_that_exist() {
    for (file, text) in [
        ("alerts.yml", include_str!("../config/alerts.yml")),
        (
            "grafana-dashboard.json",
            include_str!("../config/grafana-dashboard.json"),
        ),
    ] {
        let named = named(text);
        assert!(named.len() > 10, "{file}");
        for name in named {
            let histogram = |spec: &MetricSpec| {
                let part = name.strip_prefix(spec.name);
                spec.kind == Histogram && part == Some("_bucket")
            };
            let exists = all()
                .iter()
                .any(|spec| histogram(spec) || spec.kind != Histogram && spec.name == name);
            assert!(exists, "{file} names {name}");
        }
    }
}

/// Checks every `by (…)` and legend in the dashboard against the labels of its metrics.
#[test]
fn the_dashboard_goes_by_labels_that_exist() {
    let text = include_str!("../config/grafana-dashboard.json");
    let dashboard: serde_json::Value = serde_json::from_str(text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array());
    let mut seen = 0;
    for target in targets.flatten() {
        let (expr, legend) = (&target["expr"], &target["legendFormat"]);
        let (expr, legend) = (expr.as_str().unwrap(), legend.as_str().unwrap());
        assert!(expr.contains("$cluster"), "{expr} mixes clusters");
        let of_metrics = all().into_iter().filter(|spec| expr.contains(spec.name));
        let mut known: Vec<&str> = of_metrics.flat_map(|spec| spec.labels).copied().collect();
        known.extend(["instance", "le"]);
        let groups = expr.split("by (").skip(1);
        let groups = groups.flat_map(|rest| rest.split(')').next().unwrap().split(", "));
        let shown = legend.split("{{").skip(1);
        let shown = shown.map(|rest| rest.split("}}").next().unwrap());
        for label in groups.chain(shown) {
            assert!(known.contains(&label), "{label} in {expr} ({legend})");
            seen += 1;
        }
    }
    assert!(seen > 50, "{seen}");
}

#[test]
fn names_are_as_prometheus_wants_them() {
    for spec in all() {
        let counter = spec.kind == Counter;
        assert_eq!(spec.name.ends_with("_total"), counter, "{}", spec.name);
        assert!(
            !spec.help.is_empty() && !spec.help.ends_with('.'),
            "{}",
            spec.name
        );
    }
    let mut names: Vec<_> = all().iter().map(|spec| spec.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), all().len());
}
