//! Watches how far the group is behind its topics: for the lag metric, the progress lines and `--until-end`.
//!
//! It goes by the committed offsets of all partitions, and not only of this member's. A partition that nobody reads,
//! because its member has died, therefore shows a growing lag, and keeps `--until-end` from reporting success.

use super::offsets::{OffsetClient, PartitionId, PartitionOffsets};
use super::report::{ConnectorReport, ProblemSource};
use docent_runtime::Supervisor;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which the lag is measured and progress is logged.
const LAG_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the request to stop and the end of `--until-end` are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A partition is stalled if it has had a lag and no commit for this long, which is far more than a rebalance takes.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The offsets that the partitions had at one time.
struct TopicBounds {
    partitions: TopicPartitionList,
    first: PartitionOffsets,
    end: PartitionOffsets,
    /// Committed offsets that were beyond the end, as after a topic was created anew.
    beyond_end: PartitionOffsets,
}

pub(super) struct LagMonitor {
    offsets: OffsetClient,
    /// The offsets at which `--until-end` stops.
    target: Option<PartitionOffsets>,
    report: Arc<ConnectorReport>,
    supervisor: Supervisor,
    /// `None` until the first measurement has succeeded.
    bounds: Option<TopicBounds>,
    /// Since when each partition that has a lag has been at its committed offset.
    waiting_since: BTreeMap<(PartitionId, Option<i64>), Instant>,
}

impl LagMonitor {
    pub(super) fn new(
        offsets: OffsetClient,
        target: Option<PartitionOffsets>,
        report: Arc<ConnectorReport>,
        supervisor: Supervisor,
    ) -> LagMonitor {
        LagMonitor { offsets, target, report, supervisor, bounds: None, waiting_since: BTreeMap::new() }
    }

    /// Returns true if the group has committed the target offsets already. Blocks.
    pub(super) fn is_finished(&mut self) -> bool {
        self.target.is_some() && self.measure_lag().is_ok() && self.has_reached_target().unwrap_or(false)
    }

    /// Blocks until the group has committed the target offsets, or the connector is to stop.
    pub(super) fn run(mut self) {
        let mut next_measurement = Instant::now();
        while !self.supervisor.is_cancelled() {
            if Instant::now() >= next_measurement {
                let total_lag = self.measure_lag().inspect_err(|error| self.report_failure(error)).ok();
                self.report.log_progress(total_lag);
                let has_stalled_partition = self.waiting_since.values().any(|since| since.elapsed() > STALL_TIMEOUT);
                self.report.set_stalled(total_lag.is_none() || has_stalled_partition);
                next_measurement = Instant::now() + LAG_INTERVAL;
            }
            match self.has_reached_target() {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => self.report_failure(&error),
            }
            self.offsets.serve_callbacks();
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// Updates the lag metric of every partition, and returns the sum.
    fn measure_lag(&mut self) -> KafkaResult<u64> {
        let partitions = self.offsets.fetch_partitions()?;
        // This comes before the ends, so that only an offset that is out of range can be beyond its partition's end.
        let committed = self.offsets.fetch_committed(&partitions)?;
        let first = self.offsets.fetch_bound(&partitions, Offset::Beginning)?;
        let end = self.offsets.fetch_bound(&partitions, Offset::End)?;
        let mut beyond_end = committed.clone();
        beyond_end.retain(|id, offset| end.get(id).is_some_and(|end| *offset > *end));
        let bounds = self.bounds.insert(TopicBounds { partitions, first, end, beyond_end });

        let waited_since = std::mem::take(&mut self.waiting_since);
        let mut total_lag = 0;
        for (id, end) in &bounds.end {
            let lag = (end - bounds.next_offset(id, committed.get(id).copied())).max(0).unsigned_abs();
            self.report.record_lag(id, lag);
            total_lag += lag;
            if lag > 0 {
                let position = (id.clone(), committed.get(id).copied());
                let since = waited_since.get(&position).copied().unwrap_or_else(Instant::now);
                self.waiting_since.insert(position, since);
            }
        }
        Ok(total_lag)
    }

    fn has_reached_target(&self) -> KafkaResult<bool> {
        let (Some(target), Some(bounds)) = (&self.target, &self.bounds) else { return Ok(false) };
        let committed = self.offsets.fetch_committed(&bounds.partitions)?;
        // Such an offset must be replaced even in an empty partition, or records would be skipped once that has grown.
        if bounds.beyond_end.iter().any(|(id, offset)| committed.get(id) == Some(offset)) {
            return Ok(false);
        }
        // Held orders keep their partition's commit back, and waiting for the answer could take days.
        let reached = |id| self.report.held_orders.passed_offset(id).or(committed.get(id).copied());
        Ok(target.iter().all(|(id, target)| bounds.next_offset(id, reached(id)) >= *target))
    }

    fn report_failure(&self, error: &KafkaError) {
        self.report.record_problem(ProblemSource::Kafka, "lag", &format!("cannot measure the lag: {error}"));
    }
}

impl TopicBounds {
    /// Returns the offset from which the group reads a partition: the committed one, or the first if there is none or
    /// it is out of range.
    fn next_offset(&self, id: &PartitionId, committed: Option<i64>) -> i64 {
        let first = self.first.get(id).copied().unwrap_or(0);
        match committed {
            Some(offset) if self.beyond_end.get(id) != Some(&offset) => offset.max(first),
            _ => first,
        }
    }
}
