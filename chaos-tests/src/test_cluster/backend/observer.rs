//! Collects observations for the history from the members' logs and from the backend's own counters.

use super::LocalBackend;
use crate::test_cluster::TestCluster;
use docent_checker::history::{LogLevel, Observation, ObservationKind};
use docent_checker::{MemberKind, MemberName};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

/// Read offsets into the logs, and the observations collected so far.
#[derive(Debug, Default)]
pub(super) struct ClusterObserver {
    /// The number of bytes already read from each member's log.
    log_offsets: BTreeMap<MemberName, u64>,
    /// Observations not yet reported, such as warnings and errors.
    pending: Vec<Observation>,
    counts: BTreeMap<ObservationKind, u64>,
    /// The last reported values of monotonic counters.
    reported_totals: BTreeMap<ObservationKind, u64>,
    /// The term and member of the latest claim to lead the coordinators.
    coordinator_leader: Option<(u64, MemberName)>,
    /// The name of the latest membership change step logged for each shard.
    last_steps: BTreeMap<String, String>,
    /// Whether a node has logged that it entered joint consensus since this was last reset.
    pub(super) has_entered_joint_consensus: bool,
    /// The source and destination of the most recently observed replica move.
    last_move: Option<(Option<MemberName>, Option<MemberName>)>,
    removed: BTreeSet<MemberName>,
}

impl ClusterObserver {
    /// Adds `count` occurrences of an observation kind.
    pub(super) fn add_count(&mut self, kind: ObservationKind, count: u64) {
        if count > 0 {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    /// Queues an observation for the next report.
    pub(super) fn record(&mut self, observation: Observation) {
        self.pending.push(observation);
    }

    /// Records the increase of a monotonic counter whose value is now `total`.
    fn update_total(&mut self, kind: ObservationKind, total: u64) {
        let reported = self.reported_totals.entry(kind).or_default();
        let increase = total.saturating_sub(*reported);
        *reported = (*reported).max(total);
        self.add_count(kind, increase);
    }

    /// Remembers the current move and returns it. If there is none, returns the previous one.
    pub(super) fn track_move(
        &mut self,
        current_move: Option<(Option<MemberName>, Option<MemberName>)>,
    ) -> Option<(Option<MemberName>, Option<MemberName>)> {
        self.last_move = current_move.or(self.last_move);
        self.last_move
    }

    pub(super) fn mark_removed(&mut self, name: MemberName) {
        self.removed.insert(name);
    }

    pub(super) fn is_removed(&self, name: MemberName) -> bool {
        self.removed.contains(&name)
    }

    /// Forgets the leader and its term, because a recovery starts the coordinators' terms again.
    pub(super) fn forget_coordinator_leader(&mut self) {
        self.coordinator_leader = None;
    }

    pub(super) fn coordinator_leader(&self) -> Option<MemberName> {
        self.coordinator_leader.map(|(_, member)| member)
    }

    pub(super) fn last_step(&self, shard: &str) -> Option<&str> {
        self.last_steps.get(shard).map(String::as_str)
    }

    /// Returns true if the latest logged membership change of any shard has replaced, or is replacing, the old replica
    /// with the new one.
    pub(super) fn has_swapped(&self) -> bool {
        self.last_steps.values().any(|step| step == "ChangeVoters" || step == "FinishJointConsensus")
    }

    /// Processes the new lines of every member's log.
    pub(super) fn read_logs(&mut self, cluster: &TestCluster) {
        let coordinators =
            cluster.coordinators.iter().zip(1..).map(|(member, number)| (MemberName::coordinator(number), member));
        let nodes = cluster.nodes.iter().zip(1..).map(|(member, number)| (MemberName::node(number), member));
        for (name, member) in coordinators.chain(nodes) {
            let offset = self.log_offsets.entry(name).or_default();
            let text = read_complete_lines(member.log_path(), offset);
            for line in text.lines() {
                self.process_line(name, line);
            }
        }
    }

    fn process_line(&mut self, name: MemberName, line: &str) {
        let level = if line.contains("panicked") {
            Some(LogLevel::Panic)
        } else if line.contains(" ERROR ") {
            Some(LogLevel::Error)
        } else if line.contains(" WARN ") {
            Some(LogLevel::Warn)
        } else {
            None
        };
        if let Some(level) = level {
            self.pending.push(Observation::Log { member: name, level, line: line.to_owned() });
        }
        if line.contains("this coordinator became the leader") {
            let term = log_field(line, "term=").and_then(|term| term.parse().ok()).unwrap_or(0);
            self.coordinator_leader = self.coordinator_leader.max(Some((term, name)));
        }
        if line.contains("folded events into blocks") {
            self.add_count(ObservationKind::Folds, 1);
        }
        if name.role == MemberKind::Node && line.contains("entered joint consensus") {
            self.has_entered_joint_consensus = true;
        }
        // A transfer of leadership, which a move away from the leader includes, does not change the move's phase.
        if line.contains("changed the Raft group")
            && !line.contains("Leadership(")
            && let (Some(shard), Some(step)) = (log_field(line, "shard="), log_field(line, "step="))
        {
            let step_name = step.chars().take_while(char::is_ascii_alphabetic).collect();
            self.last_steps.insert(shard.to_owned(), step_name);
        }
        if line.contains("starting a replica move")
            && let Some(shard) = log_field(line, "shard=")
        {
            self.last_steps.remove(shard);
        }
    }
}

/// Returns the text between `key` and the next space in a log line.
fn log_field<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split(key).nth(1)?.split(' ').next()
}

/// Reads complete lines after offset `offset` and advances it.
fn read_complete_lines(path: &Path, offset: &mut u64) -> String {
    let mut bytes = Vec::new();
    // A log that does not exist yet is treated as empty.
    let read = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(*offset))?;
        file.read_to_end(&mut bytes)
    });
    let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    bytes.truncate(if read.is_ok() { end } else { 0 });
    *offset += bytes.len() as u64;
    String::from_utf8_lossy(&bytes).into_owned()
}

impl LocalBackend {
    /// Takes the observations since the last call.
    pub fn observe(&mut self) -> Vec<Observation> {
        self.observer.read_logs(&self.cluster);
        let mut observations = std::mem::take(&mut self.observer.pending);
        for name in self.members() {
            let exit_status = self.member_mut(name).and_then(|member| member.take_exit_status());
            if let Ok(Some(status)) = exit_status {
                observations.push(Observation::Note { text: format!("{name} ended by itself: {status}") });
            }
        }
        if let Some(network) = self.cluster.network() {
            let (duplicated, reordered) = network.duplicated_and_reordered();
            let lost = network.dropped_packets().unwrap_or(0);
            self.observer.update_total(ObservationKind::MessagesLost, lost);
            self.observer.update_total(ObservationKind::MessagesDuplicated, duplicated);
            self.observer.update_total(ObservationKind::MessagesReordered, reordered);
        }
        let shims = self.cluster.members().filter_map(|member| member.sandbox.shim.as_ref()?.failed_sync_count().ok());
        let failed_sync_count = shims.sum();
        self.observer.update_total(ObservationKind::SyncErrors, failed_sync_count);
        let counts = std::mem::take(&mut self.observer.counts);
        observations.extend(counts.into_iter().map(|(counter, count)| Observation::Counter { counter, count }));
        observations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_log_line_is_read_once_and_only_when_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let mut offset = 0;
        std::fs::write(&path, "one\ntw").unwrap();
        assert_eq!(read_complete_lines(&path, &mut offset), "one\n");
        std::fs::write(&path, "one\ntwo\n").unwrap();
        assert_eq!(
            (read_complete_lines(&path, &mut offset), read_complete_lines(&path, &mut offset)),
            ("two\n".into(), String::new())
        );
    }

    #[test]
    fn the_coordinator_leader_and_move_steps_are_parsed_from_logs() {
        let mut observer = ClusterObserver::default();
        observer.process_line(
            MemberName::coordinator(1),
            "x  INFO docent_coordinator::reconcile: this coordinator became the leader coordinator=1 term=4",
        );
        observer.process_line(
            MemberName::coordinator(2),
            "x  INFO docent_coordinator::reconcile: this coordinator became the leader coordinator=2 term=3",
        );
        observer.process_line(
            MemberName::node(1),
            "x  INFO docent_node: changed the Raft group shard=users/3 step=AddLearner(ReplicaPlacement { id: 7 })",
        );
        let transfer = "x  INFO docent_node: changed the Raft group shard=users/3 step=TransferLeadership(5)";
        observer.process_line(MemberName::node(1), transfer);
        assert_eq!(
            (observer.coordinator_leader(), observer.last_step("users/3")),
            (Some(MemberName::coordinator(1)), Some("AddLearner"))
        );
        observer.process_line(MemberName::node(1), "x  WARN docent_node::x: something");
        assert!(matches!(&observer.pending[..], [Observation::Log { level: LogLevel::Warn, .. }]));
    }
}
