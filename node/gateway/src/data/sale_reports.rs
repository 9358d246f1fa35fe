//! Tells the coordinators when a collection first gets checkouts or purchases. See [`docent_types::checkout`].

use crate::gateway::Gateway;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_runtime::Deadline;
use docent_types::checkout::{EventSender, SaleReport};
use docent_types::event::Event;
use docent_types::upgrade::Feature;
use std::time::Duration;

/// A write goes on without its report after this time. The next write repeats it.
const REPORT_TIMEOUT: Duration = Duration::from_millis(750);

impl Gateway {
    /// Reports the events of one batch, unless they say nothing new.
    pub(crate) async fn report_sales(&self, events: &[(usize, Event)], sender: EventSender) {
        let schema = self.current_schema();
        let mut report = SaleReport::default();
        for run in events.chunk_by(|(_, a), (_, b)| a.event_type == b.event_type) {
            report.add_event(&run[0].1.event_type, sender, &schema);
        }
        self.send_sale_report(events.first().and_then(|(_, event)| event.import), report).await;
    }

    /// Likewise for a backend's orders.
    pub async fn report_orders(&self, import: Option<u32>) {
        self.send_sale_report(import, SaleReport { purchases: EventSender::Backend, ..SaleReport::default() }).await;
    }

    async fn send_sale_report(&self, import: Option<u32>, report: SaleReport) {
        if self.collection().sale_reports.includes(import, report)
            || !self.newest_metadata().supports(Feature::SaleReports)
        {
            return;
        }
        let change = self.change_cluster_metadata(CoordinatorRequest::ReportSales { import, report });
        if let Err(error) = Box::pin(Deadline::after(REPORT_TIMEOUT).run_with_timeout("reporting sales", change)).await
        {
            tracing::debug!(%error, "could not report the arrival of sales");
        }
    }
}
