//! Gauges that are computed anew for each scrape.
//!
//! The global recorder keeps a gauge's last value for ever. That is wrong for what only a leader knows, and for series
//! about things that can be removed, such as members and schedules. A series that is not set here disappears.

use super::descriptions::METRICS;
use docent_types::ClusterId;
use std::collections::BTreeMap;

/// The gauges of one scrape. Each gets the label `cluster_id`, by which alert rules tell clusters apart.
///
/// A name that is used here must not also be used with the global recorder in the same process.
#[derive(Debug)]
pub struct GaugePage {
    cluster: ClusterId,
    /// The lines of each metric's samples, by name.
    samples: BTreeMap<&'static str, String>,
}

impl GaugePage {
    /// Creates an empty page for a member of `cluster`.
    pub fn new(cluster: ClusterId) -> GaugePage {
        GaugePage { cluster, samples: BTreeMap::new() }
    }

    /// Adds a sample. `name` must be listed in [`METRICS`], and each combination of labels may be set only once.
    pub fn set(&mut self, name: &'static str, labels: &[(&str, &str)], value: f64) {
        let mut pairs = vec![format!("cluster_id=\"{}\"", self.cluster)];
        for (label, label_value) in labels {
            let escaped = label_value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            pairs.push(format!("{label}=\"{escaped}\""));
        }
        let line = format!("{name}{{{}}} {value}\n", pairs.join(","));
        self.samples.entry(name).or_default().push_str(&line);
    }

    /// Adds a sample that is 1 if `is_set`, and otherwise 0.
    pub fn set_flag(&mut self, name: &'static str, labels: &[(&str, &str)], is_set: bool) {
        self.set(name, labels, f64::from(u8::from(is_set)));
    }

    /// Adds a sample with a time in seconds since the Unix epoch. `time_ms` is in milliseconds.
    pub fn set_timestamp(&mut self, name: &'static str, labels: &[(&str, &str)], time_ms: i64) {
        self.set(name, labels, time_ms as f64 / 1e3);
    }

    /// Returns the samples in the Prometheus text format.
    pub fn render(&self) -> String {
        let mut text = String::new();
        for (name, samples) in &self.samples {
            if let Some((_, _, help)) = METRICS.iter().find(|(described, ..)| described == name) {
                text += &format!("# HELP {name} {help}\n");
            }
            text += &format!("# TYPE {name} gauge\n{samples}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_under_one_header_and_their_labels_are_escaped() {
        let cluster = ClusterId(7);
        let mut page = GaugePage::new(cluster);
        page.set("docent_health_problems", &[("kind", "a")], 2.0);
        page.set_flag("docent_coordinator_is_leader", &[], true);
        page.set("docent_health_problems", &[("kind", "\"\\\n")], 0.0);

        let text = page.render();
        let expected = format!(
            "# TYPE docent_health_problems gauge\n\
             docent_health_problems{{cluster_id=\"{cluster}\",kind=\"a\"}} 2\n\
             docent_health_problems{{cluster_id=\"{cluster}\",kind=\"\\\"\\\\\\n\"}} 0\n"
        );
        assert!(text.contains(&expected), "{text}");
        assert_eq!(text.matches("# HELP ").count(), 2);
    }
}
