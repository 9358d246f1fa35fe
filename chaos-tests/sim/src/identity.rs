//! The identity workload, which tests merges of user ids. It keeps simulating new people with a few ids each, and
//! merges their ids concurrently with events, opt-outs, blocks, erasures, queries, backups and exports.
//!
//! The ids are disjoint from those of [`crate::workload`], whose checkers do not handle merges.

mod calls;
mod script;
mod snapshots;

use crate::http;
use crate::member::{MemberHandle, in_collection};
use crate::recorder::{HistoryRecorder, to_micros};
use crate::result_slot::ResultSlot;
use crate::rng::SimRng;
use docent_checker::MemberName;
use docent_checker::history::{
    IdentityCall, IdentityOperation, IdentityOutcome, Observation, RecordedUserSnapshot, UserSnapshotSource,
};
use futures::StreamExt;
use futures::future::join_all;
use script::{PersonScript, ScriptAction, ScriptStep};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// The prefix of every user id of this workload.
const ID_PREFIX: &str = "person-";
/// The mean time between the arrivals of two people, in milliseconds.
const ARRIVAL_INTERVAL_MS: u64 = 1_500;
/// The timeout of a call. It is longer than an election and shorter than a gateway's write deadline, so that clients
/// abandon some merges while they are in progress.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// The percentage of merges whose client disconnects early. A merge takes only milliseconds, so faults rarely hit one.
const ABANDONED_MERGES_PERCENT: u8 = 20;
/// The range of times after which such a client disconnects, in milliseconds.
const ABANDON_AFTER_MS: std::ops::Range<u64> = 6..24;
/// The timeout of a backup or an export, which is long enough to read the largest shards over the slowest link.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(8);
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of attempts for each call, backup and export during the audit.
const AUDIT_ATTEMPTS: usize = 5;

/// Returns true if `user` is an id of this workload.
pub fn is_identity_user(user: &str) -> bool {
    user.starts_with(ID_PREFIX)
}

/// The client that runs the identity workload.
pub struct IdentityClient {
    pub http_client: http::HttpClient,
    /// The query address of each node.
    pub gateways: Vec<(MemberName, String)>,
    /// The nodes, in whose processes backups and exports run.
    pub nodes: Vec<MemberHandle>,
    pub recorder: HistoryRecorder,
    pub rng: RefCell<SimRng>,
    /// Whether backups and exports also run under load, and not only at the audit.
    pub takes_snapshots_under_load: bool,
    /// Every id that was used so far.
    pub ids: RefCell<BTreeSet<String>>,
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

impl IdentityClient {
    /// Starts the calls of one simulated person after another until the stop flag is set, and then waits for their
    /// remaining calls.
    pub async fn run(&self, should_stop: &Cell<bool>) {
        let arrivals = futures::stream::unfold(0, |number| async move {
            let pause_ms = ARRIVAL_INTERVAL_MS / 2 + self.rng.borrow_mut().below(ARRIVAL_INTERVAL_MS);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await; // simulated: until the next person arrives
            (!should_stop.get()).then_some((number, number + 1))
        });
        arrivals.for_each_concurrent(None, |number| self.run_person(number)).await;
    }

    async fn run_person(&self, number: u64) {
        let script = PersonScript::generate(&format!("{ID_PREFIX}{number}"), &mut self.rng.borrow_mut());
        self.ids.borrow_mut().extend(script.ids);
        for stage in script.stages {
            join_all(stage.into_iter().map(|step| self.run_step(step))).await;
        }
    }

    async fn run_step(&self, step: ScriptStep) {
        tokio::time::sleep(Duration::from_millis(step.delay_ms)).await; // simulated: varies the order within a race
        match step.action {
            ScriptAction::Call { user, call } => {
                let gateway = self.rng.borrow_mut().pick(&self.gateways);
                self.call(gateway, &user, call).await;
            }
            // A backup or export may fail while faults are active. Only successful ones are checked.
            ScriptAction::Snapshot(source) if self.takes_snapshots_under_load => drop(self.snapshot(source).await),
            ScriptAction::Snapshot(_) => {}
        }
    }

    /// Takes a backup and an export of the quiescent cluster, and then writes and reads every id.
    ///
    /// # Errors
    /// Returns the reason if no backup or no export could be taken.
    pub async fn audit(&self) -> Result<(), String> {
        for source in UserSnapshotSource::ALL.iter().copied() {
            let mut result = self.snapshot(source).await;
            for _ in 1..AUDIT_ATTEMPTS {
                if result.is_ok() {
                    break;
                }
                result = self.snapshot(source).await;
            }
            result.map_err(|reason| format!("no {source} can be taken: {reason}"))?;
        }
        let ids = self.ids.borrow().clone();
        for call in
            [IdentityCall::SetAttribute {}, IdentityCall::ReadUser {}, IdentityCall::ReadStoredRecommendations {}]
        {
            futures::stream::iter(&ids).for_each_concurrent(16, |user| self.call_with_retries(user, &call)).await;
        }
        Ok(())
    }

    async fn call_with_retries(&self, user: &str, call: &IdentityCall) {
        // Try the nodes in turn, because one of them may be permanently down.
        let first = self.rng.borrow_mut().below(self.gateways.len() as u64) as usize;
        for gateway in self.gateways.iter().cycle().skip(first).take(AUDIT_ATTEMPTS) {
            let outcome = self.call(gateway, user, call.clone()).await;
            if !matches!(outcome, IdentityOutcome::Rejected { .. } | IdentityOutcome::Unknown { .. }) {
                return;
            }
        }
    }

    /// Makes one call through a node, and records it.
    async fn call(&self, gateway: &(MemberName, String), user: &str, call: IdentityCall) -> IdentityOutcome {
        let (gateway, addr) = gateway.clone();
        let request = calls::encode(user, &call);
        let timeout = self.timeout_for(&call);
        let called_us = to_micros(now());
        let response =
            http::send_request(&self.http_client, &addr, request.method, &request.path, request.body.as_ref(), timeout)
                .await;
        let outcome = calls::decode(&call, &response);
        let returned_us = to_micros(now());
        let operation = IdentityOperation {
            user: user.to_owned(),
            call,
            gateway,
            called_us,
            returned_us,
            outcome: outcome.clone(),
        };
        self.recorder.observe(now(), Observation::IdentityOperation { operation });
        outcome
    }

    fn timeout_for(&self, call: &IdentityCall) -> Duration {
        let mut rng = self.rng.borrow_mut();
        if matches!(call, IdentityCall::Merge { .. }) && rng.with_probability_percent(ABANDONED_MERGES_PERCENT) {
            let spread_ms = ABANDON_AFTER_MS.end - ABANDON_AFTER_MS.start;
            return Duration::from_millis(ABANDON_AFTER_MS.start + rng.below(spread_ms));
        }
        CALL_TIMEOUT
    }

    /// Takes a backup or an export through a random node, and records it if it succeeds.
    async fn snapshot(&self, source: UserSnapshotSource) -> Result<(), String> {
        let running: Vec<&MemberHandle> = self.nodes.iter().filter(|node| !node.groups().is_empty()).collect();
        if running.is_empty() {
            return Err("no node with a replica is running".to_owned());
        }
        let node = *self.rng.borrow_mut().pick(&running);
        let started = now();
        let slot = ResultSlot::default();
        let task = snapshots::snapshot_task(source, SNAPSHOT_TIMEOUT, slot.clone());
        node.send_task(in_collection(self.http_client.collection, task));
        while now() < started + SNAPSHOT_TIMEOUT {
            tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await; // simulated: another host fills the slot
            let Some(result) = slot.take() else { continue };
            let snapshots::SnapshotContents { users, events } = match result {
                Ok(contents) => contents,
                Err(snapshots::SnapshotError::Failed(reason)) => return Err(reason),
                Err(snapshots::SnapshotError::Unreadable(reason)) => {
                    self.recorder.observe(now(), Observation::UnreadableBackup { reason: reason.clone() });
                    return Err(reason);
                }
            };
            let snapshot = RecordedUserSnapshot {
                source,
                started_us: to_micros(started),
                finished_us: to_micros(now()),
                users,
                events,
            };
            self.recorder.observe(now(), Observation::UserSnapshot { snapshot });
            return Ok(());
        }
        Err(format!("{} did not respond", node.member))
    }
}
