//! Generates one person's calls: events under each id, merges with calls that race against them, and later reads.

use crate::rng::SimRng;
use crate::workload;
use docent_checker::history::{ConsentFlag, IdentityCall, UserSnapshotSource};

/// Concurrent calls start within this many milliseconds of each other, which is about as long as a merge takes.
const RACE_MS: u64 = 30;
/// The time after which a gateway has written a response to the recommendation store, in milliseconds.
const RECOMMENDATION_STORE_DELAY_MS: u64 = 250;

/// The sets of merges to choose from. Each merge is a pair of indexes into the person's ids: (visitor, account).
const MERGE_PATTERNS: &[&[(usize, usize)]] = &[
    &[(0, 1)],
    &[(0, 1)],
    // The same merge is requested twice.
    &[(0, 1), (0, 1)],
    // Two visitors are merged into one account.
    &[(0, 1), (2, 1)],
    &[(0, 1), (2, 1), (3, 1)],
    // One visitor is merged into two different accounts.
    &[(0, 1), (0, 2)],
    // These merges would form a chain of aliases.
    &[(0, 1), (1, 2)],
    &[(0, 1), (1, 2), (2, 3)],
    // These merges would form a cycle of aliases.
    &[(0, 1), (1, 0)],
    &[(0, 1), (1, 2), (2, 0)],
];

pub(super) enum ScriptAction {
    Call { user: String, call: IdentityCall },
    Snapshot(UserSnapshotSource),
}

pub(super) struct ScriptStep {
    /// The time from the start of the stage.
    pub(super) delay_ms: u64,
    pub(super) action: ScriptAction,
}

/// One person's ids and calls. The steps of a stage run concurrently, and the stages run in order.
pub(super) struct PersonScript {
    pub(super) ids: Vec<String>,
    pub(super) stages: Vec<Vec<ScriptStep>>,
}

struct ScriptBuilder<'a> {
    rng: &'a mut SimRng,
    ids: Vec<String>,
    /// The events so far, each with the index of the id that sends it.
    events: Vec<(usize, String)>,
    /// The number of the next item to block.
    next_block: u64,
}

impl PersonScript {
    /// Generates the script of a person whose ids begin with `name`.
    pub(super) fn generate(name: &str, rng: &mut SimRng) -> PersonScript {
        let merges = *rng.pick(MERGE_PATTERNS);
        let last_index = merges.iter().map(|(visitor, account)| *visitor.max(account)).max().unwrap_or_default();
        let ids = (0..=last_index).map(|index| format!("{name}-{index}")).collect();
        let mut builder = ScriptBuilder { rng, ids, events: Vec::new(), next_block: 0 };
        let stages = vec![
            builder.first_events(),
            builder.before_merges(),
            builder.race(merges),
            builder.after_merges(merges),
            builder.reads(),
        ];
        PersonScript { ids: builder.ids, stages }
    }
}

impl ScriptBuilder<'_> {
    /// Sends a first event for most ids. One id in five gets none, and stays unknown to the cluster.
    fn first_events(&mut self) -> Vec<ScriptStep> {
        let mut steps = Vec::new();
        for index in 0..self.ids.len() {
            if self.rng.with_probability_percent(80) {
                steps.push(self.new_event(index));
            }
        }
        steps
    }

    /// Stores a recommendation for the first visitor, and sometimes adds a block, an opt-out or an erasure.
    fn before_merges(&mut self) -> Vec<ScriptStep> {
        let mut steps = vec![
            self.step(0, IdentityCall::Recommend {}),
            ScriptStep {
                delay_ms: RECOMMENDATION_STORE_DELAY_MS,
                ..self.step(0, IdentityCall::ReadStoredRecommendations {})
            },
        ];
        let index = self.any_index();
        if self.rng.with_probability_percent(40) {
            steps.push(self.new_block(index));
        }
        if self.rng.with_probability_percent(25) {
            steps.push(self.opt_out(index));
        }
        if self.rng.with_probability_percent(15) {
            steps.push(ScriptStep { delay_ms: 2 * RACE_MS, ..self.step(index, IdentityCall::Erase {}) });
        }
        steps
    }

    fn race(&mut self, merges: &[(usize, usize)]) -> Vec<ScriptStep> {
        let mut steps: Vec<ScriptStep> = merges.iter().map(|merge| self.merge(*merge)).collect();
        // Merges start early and close together, so that they overlap and the other calls can hit any of their steps.
        for step in &mut steps {
            step.delay_ms /= 3;
        }
        steps.push(self.new_block(0));
        steps.push(self.new_event(0));
        for _ in 0..2 {
            steps.push(self.any_call());
        }
        if self.rng.with_probability_percent(20) {
            let index = self.any_index();
            steps.push(self.step(index, IdentityCall::Erase {}));
        }
        if self.rng.with_probability_percent(40) {
            steps.push(self.snapshot());
        }
        steps
    }

    fn after_merges(&mut self, merges: &[(usize, usize)]) -> Vec<ScriptStep> {
        let mut steps = vec![self.any_call(), self.any_call()];
        if self.rng.with_probability_percent(20) {
            let merge = *self.rng.pick(merges);
            steps.push(self.merge(merge));
        }
        if self.rng.with_probability_percent(25) {
            let index = self.any_index();
            steps.push(self.step(index, IdentityCall::Erase {}));
            if self.rng.with_probability_percent(40) {
                steps.push(self.snapshot());
            }
        }
        steps
    }

    fn reads(&mut self) -> Vec<ScriptStep> {
        let index = self.any_index();
        vec![self.step(0, IdentityCall::Recommend {}), self.step(index, IdentityCall::ReadUser {})]
    }

    fn any_call(&mut self) -> ScriptStep {
        let index = self.any_index();
        match self.rng.below(100) {
            0..25 => self.opt_out(index),
            25..40 => self.new_block(index),
            40..50 => self.step(index, IdentityCall::Recommend {}),
            50..55 => self.step(0, IdentityCall::ReadStoredRecommendations {}),
            55..65 => self.step(index, IdentityCall::ReadUser {}),
            65..85 if !self.events.is_empty() => {
                let (sender, event_id) = self.rng.pick(&self.events).clone();
                if self.rng.with_probability_percent(50) {
                    self.step(sender, IdentityCall::Event { event_id })
                } else {
                    self.step(sender, IdentityCall::DeleteEvent { event_id })
                }
            }
            _ => self.new_event(index),
        }
    }

    fn any_index(&mut self) -> usize {
        self.rng.below(self.ids.len() as u64) as usize
    }

    fn merge(&mut self, (visitor, account): (usize, usize)) -> ScriptStep {
        self.step(visitor, IdentityCall::Merge { account: self.ids[account].clone() })
    }

    fn new_event(&mut self, index: usize) -> ScriptStep {
        let event_id = format!("{}-event-{}", self.ids[index], self.events.len());
        self.events.push((index, event_id.clone()));
        self.step(index, IdentityCall::Event { event_id })
    }

    fn new_block(&mut self, index: usize) -> ScriptStep {
        let item = workload::item(self.next_block);
        self.next_block += 1;
        self.step(index, IdentityCall::Block { item })
    }

    /// Opts out of one flag, most often `train`, because the other two make the checkers accept missing events and
    /// stored recommendations.
    fn opt_out(&mut self, index: usize) -> ScriptStep {
        let flags = [ConsentFlag::Train, ConsentFlag::Train, ConsentFlag::Recommend, ConsentFlag::Collect];
        let flag = *self.rng.pick(&flags);
        self.step(index, IdentityCall::OptOut { flag })
    }

    fn snapshot(&mut self) -> ScriptStep {
        let source = *self.rng.pick(UserSnapshotSource::ALL);
        // The backup or export starts early, because a node takes up to 20 ms to begin the task.
        ScriptStep { delay_ms: self.rng.below(RACE_MS / 3), action: ScriptAction::Snapshot(source) }
    }

    fn step(&mut self, index: usize, call: IdentityCall) -> ScriptStep {
        let user = self.ids[index].clone();
        ScriptStep { delay_ms: self.rng.below(RACE_MS), action: ScriptAction::Call { user, call } }
    }
}
