//! The gauges of what each collection's lists have shown. A task refreshes them, because a scrape calls no other member.

use crate::replicas::local_collection::LocalCollection;
use docent_gateway::Gateway;
use docent_gateway::data::exposure::ExposureReport;
use docent_runtime::telemetry::GaugePage;
use docent_types::health::HealthProblemKind;
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// A report passes over all items. All nodes together spend about `1 / REFRESH_TIME_DIVISOR` of the time on reports.
const REFRESH_TIME_DIVISOR: u32 = 200;

/// A shared handle to this node's latest report on each collection.
#[derive(Clone, Default)]
pub(crate) struct ExposureGauges(Arc<Mutex<BTreeMap<CollectionId, ExposureReport>>>);

impl ExposureGauges {
    /// Refreshes the report until the task is cancelled.
    pub(crate) async fn run(self, collection: Arc<LocalCollection>, gateway: Gateway) -> Result<()> {
        let mut timer = collection.round_timer();
        let mut is_complete = false;
        let mut interval = MIN_REFRESH_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            timer.wait(Duration::ZERO, is_complete).await;
            let started_at = Instant::now();
            let with_bursts = false;
            let report = ExposureReport::gather(&gateway, with_bursts).await;
            is_complete = report.missing_shards.is_empty();
            self.0.lock().insert(collection.id, report);

            let node_count = gateway.newest_metadata().nodes.len() as u32;
            let affordable_interval = started_at.elapsed() * REFRESH_TIME_DIVISOR * node_count;
            // The interval at most doubles, so that one slow report, as during an election, is soon replaced.
            interval = affordable_interval.min(interval * 2).clamp(MIN_REFRESH_INTERVAL, MAX_REFRESH_INTERVAL);
        }
    }

    /// Adds the gauges whose values are known.
    pub(crate) fn add_to(&self, page: &mut GaugePage, metadata: &ClusterMetadata) {
        let mut reports = self.0.lock();
        reports.retain(|id, _| metadata.collections.get(*id).is_some());
        for collection in metadata.collections.active() {
            let Some(report) = reports.get(&collection.id) else { continue };
            let label = (!metadata.collections.has_only_default()).then_some(("collection", collection.name.as_str()));
            Self::add_report(page, label.as_slice(), report);
        }
    }

    fn add_report(page: &mut GaugePage, labels: &[(&'static str, &str)], report: &ExposureReport) {
        page.set("docent_exposure_missing_shards", labels, report.missing_shards.len() as f64);
        let kinds = Vec::from_iter(report.problems.iter().map(|problem| problem.kind));
        page.set_flag("docent_exposure_first_place_taken", labels, kinds.contains(&HealthProblemKind::FirstPlaceTaken));
        page.set_flag("docent_exposure_goal_declined", labels, kinds.contains(&HealthProblemKind::GoalDeclined));
        let Some(day) = &report.current_day else { return };
        page.set("docent_exposure_catalog_coverage", labels, day.catalog_coverage);
        page.set("docent_exposure_click_rate", labels, day.click_rate);
        page.set("docent_exposure_concentration", labels, day.concentration);
        page.set("docent_exposure_core_items", labels, day.core_items as f64);
        page.set_flag("docent_exposure_narrow", labels, day.is_narrow);
        page.set("docent_exposure_new_item_share", labels, day.new_item_share);
    }
}
