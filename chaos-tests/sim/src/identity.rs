//! The identity workload: new people keep arriving, each with a few ids of their own, which are merged while events,
//! opt-outs, blocks, erasures, queries, backups and exports race with the merges.
//!
//! The ids are disjoint from those of [`crate::workload`], whose checkers know nothing of merges.

mod calls;
mod script;
mod snapshots;

use crate::audit::Slot;
use crate::chance::Chance;
use crate::http;
use crate::member::Body;
use crate::net::SimNet;
use crate::recorder::{Recorder, us};
use docent_trial::Member;
use docent_trial::history::{IdentityCall, IdentityOperation, IdentityOutcome, Observed, SnapshotSource, UserSnapshot};
use futures::StreamExt;
use futures::future::join_all;
use script::{Action, PersonScript, Step};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// The prefix of every user id of this workload.
const ID_PREFIX: &str = "person-";
/// The mean time between the arrivals of two people, in milliseconds.
const ARRIVAL_INTERVAL_MS: u64 = 1_500;
/// Longer than an election and shorter than a gateway's write deadline, so that clients abandon merges in progress.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// The percentage of merges whose client disconnects early. A merge takes only milliseconds, so faults rarely hit one.
const ABANDONED_MERGES_PERCENT: u8 = 20;
/// The range of times after which such a client disconnects, in milliseconds.
const ABANDON_AFTER_MS: std::ops::Range<u64> = 6..24;
/// Long enough to read the largest shards over the slowest link.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(8);
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of attempts for each call, backup and export during the audit.
const AUDIT_ATTEMPTS: usize = 5;

/// Returns true if `user` is an id of this workload.
pub fn owns(user: &str) -> bool {
    user.starts_with(ID_PREFIX)
}

/// The client that runs the identity workload.
pub struct IdentityClient {
    pub net: SimNet,
    /// The query address of each node.
    pub gateways: Vec<(Member, String)>,
    /// The nodes, in whose processes backups and exports run.
    pub nodes: Vec<Body>,
    pub recorder: Recorder,
    pub chance: RefCell<Chance>,
    /// Whether backups and exports also run under load, and not only at the audit.
    pub takes_snapshots_under_load: bool,
    /// Every id that was used so far.
    pub ids: RefCell<BTreeSet<String>>,
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

impl IdentityClient {
    /// Starts new people until the stop flag is set, and then waits for their remaining calls.
    pub async fn run(&self, is_over: &Cell<bool>) {
        let arrivals = futures::stream::unfold(0, |number| async move {
            let pause_ms = ARRIVAL_INTERVAL_MS / 2 + self.chance.borrow_mut().below(ARRIVAL_INTERVAL_MS);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await; // simulated: until the next person arrives
            (!is_over.get()).then_some((number, number + 1))
        });
        arrivals.for_each_concurrent(None, |number| self.run_person(number)).await;
    }

    async fn run_person(&self, number: u64) {
        let script = PersonScript::generate(&format!("{ID_PREFIX}{number}"), &mut self.chance.borrow_mut());
        self.ids.borrow_mut().extend(script.ids);
        for stage in script.stages {
            join_all(stage.into_iter().map(|step| self.run_step(step))).await;
        }
    }

    async fn run_step(&self, step: Step) {
        tokio::time::sleep(Duration::from_millis(step.delay_ms)).await; // simulated: varies the order within a race
        match step.action {
            Action::Call { user, call } => {
                let gateway = self.chance.borrow_mut().pick(&self.gateways);
                self.call(gateway, &user, call).await;
            }
            // A backup or export may fail while faults are active. Only successful ones are checked.
            Action::Snapshot(source) if self.takes_snapshots_under_load => drop(self.snapshot(source).await),
            Action::Snapshot(_) => {}
        }
    }

    /// Takes a backup and an export of the quiescent cluster, and then writes and reads every id.
    ///
    /// # Errors
    /// Returns the reason if no backup or no export could be taken.
    pub async fn audit(&self) -> Result<(), String> {
        for source in SnapshotSource::ALL.iter().copied() {
            let mut result = self.snapshot(source).await;
            for _ in 1..AUDIT_ATTEMPTS {
                if result.is_err() {
                    result = self.snapshot(source).await;
                }
            }
            result.map_err(|why| format!("no {source} can be taken: {why}"))?;
        }
        let ids = self.ids.borrow().clone();
        for call in [IdentityCall::SetAttribute {}, IdentityCall::ReadUser {}, IdentityCall::ReadAnswers {}] {
            futures::stream::iter(&ids).for_each_concurrent(16, |user| self.call_with_retries(user, &call)).await;
        }
        Ok(())
    }

    async fn call_with_retries(&self, user: &str, call: &IdentityCall) {
        // Try the nodes in turn, because one of them may be permanently down.
        let first = self.chance.borrow_mut().below(self.gateways.len() as u64) as usize;
        for gateway in self.gateways.iter().cycle().skip(first).take(AUDIT_ATTEMPTS) {
            let outcome = self.call(gateway, user, call.clone()).await;
            if !matches!(outcome, IdentityOutcome::Rejected { .. } | IdentityOutcome::Unknown { .. }) {
                return;
            }
        }
    }

    /// Makes one call through a node, and records it.
    async fn call(&self, gateway: &(Member, String), user: &str, call: IdentityCall) -> IdentityOutcome {
        let (gateway, addr) = gateway.clone();
        let request = calls::encode(user, &call);
        let timeout = self.timeout_of(&call);
        let called_us = us(now());
        let response = http::ask(&self.net, &addr, request.method, &request.path, request.body.as_ref(), timeout).await;
        let outcome = calls::decode(&call, &response);
        let returned_us = us(now());
        let operation = IdentityOperation {
            user: user.to_owned(),
            call,
            gateway,
            called_us,
            returned_us,
            outcome: outcome.clone(),
        };
        self.recorder.see(now(), Observed::IdentityOperation { operation });
        outcome
    }

    fn timeout_of(&self, call: &IdentityCall) -> Duration {
        let mut chance = self.chance.borrow_mut();
        if matches!(call, IdentityCall::Merge { .. }) && chance.percent(ABANDONED_MERGES_PERCENT) {
            let spread_ms = ABANDON_AFTER_MS.end - ABANDON_AFTER_MS.start;
            return Duration::from_millis(ABANDON_AFTER_MS.start + chance.below(spread_ms));
        }
        CALL_TIMEOUT
    }

    /// Takes a backup or an export through a random node, and records it if it succeeds.
    async fn snapshot(&self, source: SnapshotSource) -> Result<(), String> {
        let running: Vec<&Body> = self.nodes.iter().filter(|node| !node.groups().is_empty()).collect();
        if running.is_empty() {
            return Err("no node with a replica is running".to_owned());
        }
        let node = *self.chance.borrow_mut().pick(&running);
        let started = now();
        let slot = Slot::default();
        node.send(snapshots::errand(source, SNAPSHOT_TIMEOUT, slot.clone()));
        while now() < started + SNAPSHOT_TIMEOUT {
            tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await; // simulated: another host fills the slot
            let Some(result) = slot.take() else { continue };
            let snapshots::Contents { users, events } = match result {
                Ok(contents) => contents,
                Err(snapshots::SnapshotError::Failed(why)) => return Err(why),
                Err(snapshots::SnapshotError::Unreadable(why)) => {
                    self.recorder.see(now(), Observed::UnreadableBackup { why: why.clone() });
                    return Err(why);
                }
            };
            let snapshot = UserSnapshot { source, started_us: us(started), finished_us: us(now()), users, events };
            self.recorder.see(now(), Observed::UserSnapshot { snapshot });
            return Ok(());
        }
        Err(format!("{} did not answer", node.member))
    }
}
