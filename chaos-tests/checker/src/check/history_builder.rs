//! A builder for the small, handwritten histories that the checkers' tests use.

use super::{CheckVerdict, Violation};
use crate::backend::{BackendKind, InjectionResult, RunPhase};
use crate::history::{
    CallError, CallOutcome, CallResponse, ClientCall, ClientOperation, FaultRecord, History, HistoryHeader,
    Observation, PhaseRecord, RecordedConsent, RecordedCoverage, RecordedDegradation, RecordedDegradationKind,
    RecordedEventOutcome, RecordedItem, RecordedItemSource, RecordedRecommendation, UserListCall, UserListKind,
};
use crate::names::{GroupName, MemberName};
use std::collections::BTreeSet;

/// Builds a history. Times are in microseconds, and calls go through node 1 until `with_client` changes that.
pub(crate) struct HistoryBuilder {
    pub(crate) history: History,
    pub(crate) client: u32,
    pub(crate) gateway: MemberName,
}

pub(crate) fn header() -> HistoryHeader {
    HistoryHeader {
        format: crate::history::HISTORY_FORMAT_VERSION,
        backend: BackendKind::Sim,
        scenario: "a-story".to_owned(),
        seed: 1,
        schedule: String::new(),
        nodes: 3,
        coordinators: 3,
        replication: 3,
        user_shards: 2,
        item_shards: 2,
        election_timeout_max_ms: 1_000,
    }
}

impl HistoryBuilder {
    pub(crate) fn new() -> HistoryBuilder {
        HistoryBuilder { history: History::new(header()), client: 1, gateway: MemberName::node(1) }
    }

    pub(crate) fn with_client(&mut self, client: u32, node: u32) -> &mut HistoryBuilder {
        self.client = client;
        self.gateway = MemberName::node(node);
        self
    }

    pub(crate) fn call(&mut self, times: (u64, u64), call: ClientCall, outcome: CallOutcome) -> &mut HistoryBuilder {
        let id = self.history.operations.len() as u64;
        let client = self.client;
        let gateway = self.gateway;
        let operation =
            ClientOperation { id, client, gateway, call, called_us: times.0, returned_us: Some(times.1), outcome };
        self.history.operations.push(operation);
        self
    }

    pub(crate) fn done(&mut self, times: (u64, u64), call: ClientCall) -> &mut HistoryBuilder {
        self.call(times, call, CallOutcome::Ok(CallResponse::Done {}))
    }

    pub(crate) fn unknown(&mut self, times: (u64, u64), call: ClientCall) -> &mut HistoryBuilder {
        self.call(times, call, CallOutcome::Unknown(CallError::new("timeout", "")))
    }

    pub(crate) fn rejected(&mut self, times: (u64, u64), call: ClientCall) -> &mut HistoryBuilder {
        self.call(times, call, CallOutcome::Rejected(CallError::new("unavailable", "")))
    }

    /// Adds a successful event call with the given outcome and log position.
    pub(crate) fn event(
        &mut self,
        times: (u64, u64),
        id: &str,
        outcome: RecordedEventOutcome,
        position: &str,
    ) -> &mut HistoryBuilder {
        let position = position.parse().ok();
        self.call(times, event(id), CallOutcome::Ok(CallResponse::Event { outcome, position }))
    }

    pub(crate) fn recommendation(
        &mut self,
        times: (u64, u64),
        user: &str,
        recommendation: RecordedRecommendation,
    ) -> &mut HistoryBuilder {
        self.call(times, recommend(user), CallOutcome::Ok(CallResponse::Recommendations(recommendation)))
    }

    /// Adds a row of the one page of user `u1`.
    pub(crate) fn row(
        &mut self,
        times: (u64, u64),
        list: UserListKind,
        recommendation: RecordedRecommendation,
    ) -> &mut HistoryBuilder {
        let call = UserListCall { user: "u1".to_owned(), list, n: 3, page: Some("p1".to_owned()) };
        self.call(times, ClientCall::UserList(call), CallOutcome::Ok(CallResponse::Recommendations(recommendation)))
    }

    pub(crate) fn observe(&mut self, at_us: u64, observation: Observation) -> &mut HistoryBuilder {
        self.history.observe(at_us, observation);
        self
    }

    /// Adds the audit's complete export, which contains exactly these events.
    pub(crate) fn export(&mut self, ids: &[&str]) -> &mut HistoryBuilder {
        for id in ids {
            let user = "u1".to_owned();
            let item = item_for_event(id);
            self.observe(900, Observation::Exported { event_id: (*id).to_owned(), user, item });
        }
        self.observe(901, Observation::ExportEnd { events: ids.len() as u64 })
    }

    pub(crate) fn phase(&mut self, at_us: u64, phase: RunPhase) -> &mut HistoryBuilder {
        self.history.phases.push(PhaseRecord { at_us, phase });
        self
    }

    pub(crate) fn fault(&mut self, at_us: u64, fault: &str, members: &[MemberName]) -> &mut HistoryBuilder {
        let result = InjectionResult::injected(fault, members.iter().copied());
        let fault = fault.parse().unwrap();
        self.history.faults.push(FaultRecord { from_us: at_us, at_us, step: None, fault, is_end: false, result });
        self
    }
}

/// Returns a call that sends an event for user `u1` and an item that no other event uses.
pub(crate) fn event(id: &str) -> ClientCall {
    ClientCall::Event {
        event_id: id.to_owned(),
        user: "u1".to_owned(),
        item: item_for_event(id),
        event_type: "click".to_owned(),
    }
}

pub(crate) fn item_for_event(event: &str) -> String {
    format!("item-of-{event}")
}

pub(crate) fn recommend(user: &str) -> ClientCall {
    ClientCall::Recommend { user: user.to_owned(), n: 3, exclude: BTreeSet::new(), session: None }
}

pub(crate) fn consent(recommend: bool) -> ClientCall {
    ClientCall::SetConsent {
        user: "u1".to_owned(),
        consent: RecordedConsent { recommend, ..RecordedConsent::default() },
    }
}

pub(crate) fn blocks(items: &[&str]) -> ClientCall {
    ClientCall::SetBlocks { user: "u1".to_owned(), items: items.iter().map(|item| (*item).to_owned()).collect() }
}

/// Returns a recommendation of version 1 with full coverage, whose items have descending scores.
pub(crate) fn recorded_recommendation(source: RecordedItemSource, ids: &[&str]) -> RecordedRecommendation {
    let items = ids
        .iter()
        .enumerate()
        .map(|(rank, id)| RecordedItem { id: (*id).to_owned(), score: 10.0 - rank as f32, source })
        .collect();
    RecordedRecommendation {
        items,
        version: Some(1),
        coverage: Some(RecordedCoverage { asked: 2, answered: 2, items: 0, degraded: Vec::new() }),
        session: None,
        oracle: None,
    }
}

/// Marks a recommendation as degraded by the given shard.
pub(crate) fn degraded(
    recommendation: RecordedRecommendation,
    kind: RecordedDegradationKind,
    shard: &str,
) -> RecordedRecommendation {
    let shard: GroupName = shard.parse().unwrap();
    let answered = if kind == RecordedDegradationKind::MissingShard { 1 } else { 2 };
    let coverage =
        RecordedCoverage { asked: 2, answered, items: 0, degraded: vec![RecordedDegradation { kind, shard }] };
    RecordedRecommendation { coverage: Some(coverage), ..recommendation }
}

/// Returns the kinds of a verdict's violations without adjacent repeats, or the verdict's text if it is not a failure.
pub(crate) fn violation_kinds(verdict: &CheckVerdict) -> Vec<String> {
    let mut kinds: Vec<String> = match verdict {
        CheckVerdict::Fail { evidence, .. } => evidence.iter().map(|violation| violation.kind.clone()).collect(),
        other => return vec![format!("{other}")],
    };
    kinds.dedup();
    kinds
}

/// Returns the first violation. Panics if the verdict is not a failure.
pub(crate) fn first_violation(verdict: &CheckVerdict) -> Violation {
    match verdict {
        CheckVerdict::Fail { evidence, .. } => evidence[0].clone(),
        other => panic!("nothing is wrong: {other}"),
    }
}

/// Discards the result of a chain of builder calls, for closures that must return `()`.
pub(crate) fn discard(_: &mut HistoryBuilder) {}
