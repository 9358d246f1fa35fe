//! The gauges of what the cluster's lists have shown. A task refreshes them, because a scrape calls no other member.

use docent_gateway::Gateway;
use docent_gateway::data::exposure::ExposureReport;
use docent_runtime::telemetry::GaugePage;
use docent_types::Result;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// A report passes over all items. All nodes together spend about `1 / REFRESH_TIME_DIVISOR` of the time on reports.
const REFRESH_TIME_DIVISOR: u32 = 200;

/// A shared handle to this node's latest report.
#[derive(Clone, Default)]
pub(crate) struct ExposureGauges(Arc<Mutex<Option<ExposureReport>>>);

impl ExposureGauges {
    /// Refreshes the report until the task is cancelled.
    pub(crate) async fn run(self, gateway: Gateway) -> Result<()> {
        let mut interval = MIN_REFRESH_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let started_at = Instant::now();
            let with_bursts = false;
            let report = ExposureReport::gather(&gateway, with_bursts).await;
            *self.0.lock() = report;

            let node_count = gateway.newest_metadata().nodes.len() as u32;
            let affordable_interval = started_at.elapsed() * REFRESH_TIME_DIVISOR * node_count;
            // The interval at most doubles, so that one slow report, as during an election, is soon replaced.
            interval = affordable_interval.min(interval * 2).clamp(MIN_REFRESH_INTERVAL, MAX_REFRESH_INTERVAL);
        }
    }

    /// Adds the gauges whose values are known.
    pub(crate) fn add_to(&self, page: &mut GaugePage) {
        let latest = self.0.lock();
        let Some(report) = latest.as_ref() else { return };
        page.set("docent_exposure_missing_shards", &[], report.missing_shards.len() as f64);
        let Some(day) = &report.current_day else { return };
        page.set("docent_exposure_catalog_coverage", &[], day.catalog_coverage);
        page.set("docent_exposure_click_rate", &[], day.click_rate);
        page.set("docent_exposure_concentration", &[], day.concentration);
        page.set("docent_exposure_core_items", &[], day.core_items as f64);
        page.set_flag("docent_exposure_narrow", &[], day.is_narrow);
        page.set("docent_exposure_new_item_share", &[], day.new_item_share);
    }
}
