//! Polls every node throughout a run to record leaders and their terms, replica moves, and the recovery of gateways.

use crate::client::Client;
use crate::leaders;
use crate::run::gates::Gates;
use crate::run::tape::Tape;
use crate::run::topology::{self, Move};
use docent_trial::history::Observed;
use docent_trial::{Group, Member};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::Duration;

/// The interval at which a node's gauges are polled. A new leader is recorded at most two intervals plus one response
/// time late.
const LOOK: Duration = Duration::from_millis(50);
/// The interval at which the cluster metadata is polled.
const CATALOG: Duration = Duration::from_millis(250);
/// Time-out for one poll.
const PATIENCE: Duration = Duration::from_secs(1);

/// The state shared by the polling threads.
#[derive(Debug)]
pub struct Watch<'a> {
    /// Records the observations.
    pub tape: &'a Tape,
    /// The nodes to poll.
    pub gates: &'a Gates,
    pub is_over: &'a AtomicBool,
}

impl<'a> Watch<'a> {
    fn goes_on(&self) -> bool {
        !self.is_over.load(Ordering::SeqCst)
    }

    /// Spawns one thread that polls the cluster metadata and one per node, including nodes that join later. They run
    /// until `is_stopped` is set.
    pub fn spawn<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        scope.spawn(move || {
            let mut watched = BTreeSet::new();
            let mut seen = Seen::default();
            while self.goes_on() {
                for (member, addr) in self.gates.all() {
                    if watched.insert((member, addr.clone())) {
                        scope.spawn(move || self.node(member, &addr));
                    }
                }
                self.catalog(&mut seen);
                std::thread::sleep(CATALOG); // between looks at another process
            }
        });
    }

    /// Records the groups that one node leads according to its gauges.
    ///
    /// A leader is recorded only when two consecutive polls agree. A metrics page is not an atomic snapshot, so a
    /// leader that is stepping down may show its old role together with the new term.
    fn node(&self, member: Member, addr: &str) {
        let client = Client::with_timeout(addr, PATIENCE);
        let (mut before, mut told) = (BTreeMap::new(), BTreeMap::new());
        while self.goes_on() {
            self.gates.ask(member, addr, || self.tape.now_us());
            let replicas = leaders::replicas(&client).unwrap_or_default();
            let leads = |(number, replica): (u64, leaders::Replica)| {
                topology::group(number).filter(|_| replica.is_leader).map(|group| (group, replica.term))
            };
            let leading: BTreeMap<Group, u64> = replicas.into_iter().filter_map(leads).collect();
            for (&group, &term) in leading.iter().filter(|(group, term)| before.get(*group) == Some(*term)) {
                if told.insert(group, term) != Some(term) {
                    self.tape.see(Observed::Leader { group, term, member });
                }
            }
            before = leading;
            std::thread::sleep(LOOK); // between looks at another process
        }
    }

    /// Records started and finished replica moves and membership changes, and reports departed nodes to the gateway
    /// tracker.
    fn catalog(&self, seen: &mut Seen) {
        let gateways = self.gates.all();
        let usable = self.gates.usable();
        let Ok(view) = topology::look_through(usable.iter().map(|(_, gateway)| gateway.addr.as_str())) else { return };
        let known = &mut seen.moves;
        let now = view.moves();
        let ended =
            known.iter().filter(|(shard, one)| now.get(shard) != Some(one)).map(|(shard, one)| (*shard, one, true));
        let begun =
            now.iter().filter(|(shard, one)| known.get(shard) != Some(one)).map(|(shard, one)| (*shard, one, false));
        for (shard, one, is_over) in ended.chain(begun) {
            let Some(to) = view.member(one.to, &gateways) else { continue };
            let from = one.from.and_then(|from| view.member(from, &gateways));
            self.tape.see(Observed::Move { shard, from, to, is_over });
        }
        *known = now;
        for shard in &view.shards {
            let voters: BTreeSet<Member> =
                shard.replicas.iter().filter_map(|one| view.member(one.node, &gateways)).collect();
            // The API does not expose the log index of a membership change. The newest replica's id stands in for it,
            // because that id is the index of the command that created the replica.
            let index = shard.replicas.iter().map(|replica| replica.id).max().unwrap_or(0);
            if seen.voters.insert(shard.id, voters.clone()).as_ref() != Some(&voters) {
                let (group, learners) = (shard.id, BTreeSet::new());
                self.tape.see(Observed::Membership { group, index, voters, learners, is_joint: false });
            }
        }
        let listed = view.nodes.iter().filter(|node| node.state != "removed").map(|node| node.query_addr.clone());
        self.gates.keep_only(&listed.collect(), self.tape.now_us());
    }
}

/// The moves and memberships already recorded, so that only changes are added to the history.
#[derive(Debug, Default)]
struct Seen {
    moves: BTreeMap<Group, Move>,
    voters: BTreeMap<Group, BTreeSet<Member>>,
}
