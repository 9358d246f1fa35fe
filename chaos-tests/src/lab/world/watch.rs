//! Collects observations for the history from the members' logs and from the backend's own counters.

use super::LabWorld;
use crate::lab::Lab;
use docent_trial::Member;
use docent_trial::history::{Level, Observed, Sight};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

/// Read offsets into the logs, and the observations collected so far.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The number of bytes already read from each member's log.
    read: BTreeMap<Member, u64>,
    /// Observations not yet reported, such as warnings and errors.
    untold: Vec<Observed>,
    counts: BTreeMap<Sight, u64>,
    /// The last reported values of monotonic counters.
    told: BTreeMap<Sight, u64>,
    /// The term and member of the latest claim to lead the coordinators.
    leading: Option<(u64, Member)>,
    /// The name of the latest membership change step logged for each shard.
    steps: BTreeMap<String, String>,
    /// The source and destination of the most recently observed replica move.
    moving: Option<(Option<Member>, Option<Member>)>,
    removed: BTreeSet<Member>,
}

impl Watch {
    /// Adds `count` occurrences of an observation kind.
    pub(super) fn saw(&mut self, what: Sight, count: u64) {
        if count > 0 {
            *self.counts.entry(what).or_default() += count;
        }
    }

    /// Queues an observation for the next report.
    pub(super) fn tell(&mut self, what: Observed) {
        self.untold.push(what);
    }

    /// Records the increase of a monotonic counter whose value is now `total`.
    fn stands_at(&mut self, what: Sight, total: u64) {
        let told = self.told.entry(what).or_default();
        let more = total.saturating_sub(*told);
        *told = (*told).max(total);
        self.saw(what, more);
    }

    /// Remembers the current move and returns it. If there is none, returns the previous one.
    pub(super) fn moving(
        &mut self,
        now: Option<(Option<Member>, Option<Member>)>,
    ) -> Option<(Option<Member>, Option<Member>)> {
        self.moving = now.or(self.moving);
        self.moving
    }

    pub(super) fn removed(&mut self, name: Member) {
        self.removed.insert(name);
    }

    pub(super) fn is_removed(&self, name: Member) -> bool {
        self.removed.contains(&name)
    }

    pub(super) fn leading_coordinator(&self) -> Option<Member> {
        self.leading.map(|(_, member)| member)
    }

    pub(super) fn last_step(&self, shard: &str) -> Option<&str> {
        self.steps.get(shard).map(String::as_str)
    }

    /// Returns true if the latest logged step of any shard switched it to its new replicas or finished the switch.
    pub(super) fn has_swapped(&self) -> bool {
        self.steps.values().any(|step| step == "Swap" || step == "Finish")
    }

    /// Processes the new lines of every member's log.
    pub(super) fn read(&mut self, lab: &Lab) {
        let coordinators =
            lab.coordinators.iter().zip(1..).map(|(member, number)| (Member::coordinator(number), member));
        let nodes = lab.nodes.iter().zip(1..).map(|(member, number)| (Member::node(number), member));
        for (name, member) in coordinators.chain(nodes) {
            let from = self.read.entry(name).or_default();
            let text = whole_lines(member.log(), from);
            text.lines().for_each(|line| self.take(name, line));
        }
    }

    fn take(&mut self, name: Member, line: &str) {
        let level = match line {
            panic if panic.contains("panicked") => Some(Level::Panic),
            error if error.contains(" ERROR ") => Some(Level::Error),
            warn if warn.contains(" WARN ") => Some(Level::Warn),
            _ => None,
        };
        if let Some(level) = level {
            self.untold.push(Observed::Log { member: name, level, line: line.to_owned() });
        }
        if line.contains("this coordinator leads") {
            let term = field(line, "term=").and_then(|term| term.parse().ok()).unwrap_or(0);
            self.leading = self.leading.max(Some((term, name)));
        }
        if line.contains("the group was changed")
            && let (Some(shard), Some(step)) = (field(line, "shard="), field(line, "step="))
        {
            let word = step.chars().take_while(char::is_ascii_alphabetic).collect();
            self.steps.insert(shard.to_owned(), word);
        }
        if line.contains("a replica moves")
            && let Some(shard) = field(line, "shard=")
        {
            self.steps.remove(shard);
        }
    }
}

/// Returns the text between `key` and the next space in a log line.
fn field<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split(key).nth(1)?.split(' ').next()
}

/// Reads complete lines after offset `from` and advances it.
fn whole_lines(path: &Path, from: &mut u64) -> String {
    let mut bytes = Vec::new();
    // A log that does not exist yet is treated as empty.
    let read = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(*from))?;
        file.read_to_end(&mut bytes)
    });
    let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    bytes.truncate(if read.is_ok() { end } else { 0 });
    *from += bytes.len() as u64;
    String::from_utf8_lossy(&bytes).into_owned()
}

impl LabWorld {
    /// Takes the observations since the last call.
    pub fn observe(&mut self) -> Vec<Observed> {
        self.watch.read(&self.lab);
        let mut seen = std::mem::take(&mut self.watch.untold);
        for name in self.members() {
            let ended = self.member_mut(name).and_then(|member| member.ended());
            if let Ok(Some(status)) = ended {
                seen.push(Observed::Note { text: format!("{name} ended by itself: {status}") });
            }
        }
        if let Some(network) = self.lab.network() {
            let (repeated, reordered) = network.repeated_and_reordered();
            let lost = network.lost().unwrap_or(0);
            self.watch.stands_at(Sight::MessagesLost, lost);
            self.watch.stands_at(Sight::MessagesDuplicated, repeated);
            self.watch.stands_at(Sight::MessagesReordered, reordered);
        }
        let shims = self.lab.members().filter_map(|member| member.site.shim.as_ref()?.syncs_failed().ok());
        let failed = shims.sum();
        self.watch.stands_at(Sight::SyncErrors, failed);
        let counts = std::mem::take(&mut self.watch.counts);
        seen.extend(counts.into_iter().map(|(what, count)| Observed::Seen { what, count }));
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_logs_are_read_once_and_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut from) = (dir.path().join("a.log"), 0);
        std::fs::write(&path, "one\ntw").unwrap();
        assert_eq!(whole_lines(&path, &mut from), "one\n");
        std::fs::write(&path, "one\ntwo\n").unwrap();
        assert_eq!((whole_lines(&path, &mut from), whole_lines(&path, &mut from)), ("two\n".into(), String::new()));
    }

    #[test]
    fn logs_tell_who_leads_and_how_far_a_move_is() {
        let mut watch = Watch::default();
        watch.take(
            Member::coordinator(1),
            "x  INFO docent_coordinator::reconcile: this coordinator leads coordinator=1 term=4",
        );
        watch.take(
            Member::coordinator(2),
            "x  INFO docent_coordinator::reconcile: this coordinator leads coordinator=2 term=3",
        );
        watch.take(
            Member::node(1),
            "x  INFO docent_node::steward: the group was changed shard=users/3 step=Add(Replica { id: 7 }) took=1ms",
        );
        assert_eq!(
            (watch.leading_coordinator(), watch.last_step("users/3")),
            (Some(Member::coordinator(1)), Some("Add"))
        );
        watch.take(Member::node(1), "x  WARN docent_node::x: something");
        assert!(matches!(&watch.untold[..], [Observed::Log { level: Level::Warn, .. }]));
    }
}
