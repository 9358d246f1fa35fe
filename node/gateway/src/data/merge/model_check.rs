//! A model check of merges, erasures and snapshots. It explores every interleaving of a few concurrent operations.
//!
//! The check runs the production code: [`super::protocol`] talks to real [`UserShard`] state machines, one for each id.
//! One transition is one call to a shard. An operation is resumed by running it again on the replies that it has
//! received so far, which makes its state a value that can be compared and hashed.
//!
//! A crash needs no step of its own. In every reachable state the check assumes that all unfinished operations crash
//! there, lets the shard leaders finish what is pending, and then checks the guarantees. A message that is delayed past
//! such a recovery is covered by the scenarios that contain [`ModelOperation::Recover`].

use super::protocol::{self, UserShards};
use crate::data::users::EventsPage;
use ModelOperation::{DeleteEvent, Erase, OptOut, Recover, Snapshot};
use docent_placement::SlotHasher;
use docent_proto::internal::shard::SnapshotStep;
use docent_shard::{InMemoryView, Transaction, UserShard};
use docent_types::append::AppendPolicy;
use docent_types::command::{EventSelector, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::merge::{MergeActivity, MergeLink, MergeState};
use docent_types::user::{User, UserChange, UserProfile};
use docent_types::{ErrorKind, EventId, ItemId, Keyspace, Result, ShardId, UserId, codec};
use futures::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use stateright::{Checker, Model, Property};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// A user id in the model check. It is also the index of the user's shard.
type ModelUserId = usize;

const A: ModelUserId = 0;
const B: ModelUserId = 1;
const C: ModelUserId = 2;
const IDS: [ModelUserId; 3] = [A, B, C];

/// The time of the initial events, of erasures, and of the event that probes an opt-out.
const EVENT_MS: i64 = 10;
const ERASURE_MS: i64 = 20;
const PROBE_MS: i64 = 99;

fn user_id(id: ModelUserId) -> UserId {
    UserId::new(id.to_string()).unwrap()
}

fn id_of(user_id: &UserId) -> ModelUserId {
    user_id.as_str().parse().unwrap()
}

/// The items of an id's initial events. A page holds one event, so merging `A` takes two pages.
fn initial_items(id: ModelUserId) -> Vec<ItemId> {
    let count = if id == A { 2 } else { 1 };
    (0..count).map(|number| ItemId::new(format!("item-{id}-{number}")).unwrap()).collect()
}

fn blocked_item() -> ItemId {
    ItemId::new("blocked").unwrap()
}

fn event(id: ModelUserId, item_id: ItemId, timestamp_ms: i64) -> Event {
    Event::new(EventId::new(item_id.as_str()).unwrap(), user_id(id), item_id, "view".into(), timestamp_ms)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ModelOperation {
    Merge {
        visitor: ModelUserId,
        account: ModelUserId,
    },
    /// Opts out of collection and blocks an item.
    OptOut(ModelUserId),
    /// Deletes the id's first initial event.
    DeleteEvent(ModelUserId),
    Erase(ModelUserId),
    Snapshot,
    /// Finishes an id's pending merge or erasure, as the leader of its shard would.
    Recover(ModelUserId),
}

fn merge(visitor: ModelUserId, account: ModelUserId) -> ModelOperation {
    ModelOperation::Merge { visitor, account }
}

impl ModelOperation {
    async fn run(self, shards: &ScriptedShards<'_>) -> Result<()> {
        match self {
            ModelOperation::Merge { visitor, account } => {
                protocol::merge(shards, &user_id(visitor), &user_id(account)).await?;
            }
            OptOut(id) => {
                let change = UserChange { collect: Some(false), block: vec![blocked_item()], ..UserChange::default() };
                let command =
                    |target: &UserId| Ok(UserCommand::Change { user_id: target.clone(), change: change.clone() });
                assert_eq!(protocol::write_to_person(shards, &user_id(id), &command).await?.outcome, UserOutcome::Done);
            }
            DeleteEvent(id) => {
                let command = |target: &UserId| {
                    let events = EventSelector::Item(initial_items(id).remove(0));
                    Ok(UserCommand::DeleteEvents { reason: None, user_id: target.clone(), events })
                };
                protocol::write_to_person(shards, &user_id(id), &command).await?;
            }
            Erase(id) => {
                protocol::erase_person(shards, &user_id(id), ERASURE_MS, None).await?;
            }
            Snapshot => {
                let pin = SnapshotStep::Pin { lifetime_ms: 0 };
                protocol::between_merges(shards, 0, || protocol::on_all_shards(shards, 0, pin)).await?;
            }
            Recover(id) => protocol::finish_pending(shards, &user_id(id)).await?,
        }
        Ok(())
    }
}

/// The stored state of all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ShardStates([InMemoryView; 3]);

thread_local! {
    static MACHINE: UserShard = UserShard::new(SlotHasher::new(&[7; 16]));
}

fn machine() -> UserShard {
    MACHINE.with(|machine| *machine)
}

impl ShardStates {
    fn apply(&mut self, id: ModelUserId, index: u64, command: UserCommand) -> UserOutcome {
        let mut tx = Transaction::new(&self.0[id]);
        let (outcome, _) = machine().apply(&mut tx, index, command).unwrap();
        let batch = tx.into_batch();
        self.0[id].commit(batch);
        outcome
    }

    fn user(&self, id: ModelUserId) -> Option<User> {
        machine().user(&self.0[id], &user_id(id)).unwrap()
    }

    /// Returns the account into which `id` was merged, or `id` itself if it was not merged.
    fn holder(&self, id: ModelUserId) -> ModelUserId {
        self.user(id).and_then(|user| user.merged_into).map_or(id, |account| id_of(&account))
    }

    /// Returns one id for each stored event with this item.
    fn holders_of(&self, item_id: &ItemId) -> Vec<ModelUserId> {
        let mut holders = Vec::new();
        for id in IDS {
            let events = machine().user_events(&self.0[id], &user_id(id)).unwrap();
            holders.extend(events.iter().filter(|stored| stored.event.item_id == *item_id).map(|_| id));
        }
        holders
    }

    /// Returns true if no merge or erasure is pending, every alias and its account refer to each other, and no alias
    /// has aliases, events or attributes of its own.
    fn is_consistent(&self) -> bool {
        let users = IDS.map(|id| self.user(id));
        IDS.into_iter().all(|id| {
            let is_idle = docent_shard::users::merge::read_merge_activity(&self.0[id]).unwrap().pending.is_empty();
            let Some(user) = &users[id] else { return is_idle };
            let aliases_point_back = user.merged.iter().all(|alias| {
                users[id_of(alias)].as_ref().is_some_and(|alias| alias.merged_into.as_ref() == Some(&user.user_id))
            });
            let is_sound_alias = user.merged_into.as_ref().is_none_or(|account| {
                let is_listed =
                    users[id_of(account)].as_ref().is_some_and(|account| account.merged.contains(&user.user_id));
                is_listed && user.merged.is_empty() && user.events == 0 && user.attributes.is_empty()
            });
            is_idle && aliases_point_back && is_sound_alias
        })
    }

    /// Runs an operation to its end without interference. `number` distinguishes its writes from those of other
    /// operations.
    fn run_alone(&mut self, operation: ModelOperation, number: usize) -> Result<()> {
        let mut progress = OperationProgress::default();
        advance(operation, number, self, &mut ShardStates::default(), &mut progress, usize::MAX).unwrap()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OperationProgress {
    /// The encoded replies to the operation's calls so far. Cleared when it ends, so that more states are equal.
    replies: Vec<Vec<u8>>,
    result: Option<OperationResult>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum OperationResult {
    Acknowledged,
    Rejected,
    Failed,
}

/// Lets an operation make up to `calls` further calls. Returns its result if it has ended.
fn advance(
    operation: ModelOperation,
    number: usize,
    shards: &mut ShardStates,
    pinned: &mut ShardStates,
    progress: &mut OperationProgress,
    calls: usize,
) -> Option<Result<()>> {
    let scripted = ScriptedShards {
        shards: RefCell::new(shards),
        pinned: RefCell::new(pinned),
        replies: RefCell::new(&mut progress.replies),
        replayed: Cell::new(0),
        calls_left: Cell::new(calls),
        last_number: Cell::new(1_000 * (number as u64 + 1)),
    };
    operation.run(&scripted).now_or_never()
}

/// Fake shards that replay an operation's recorded replies, then forward a limited number of calls to the real state
/// machines, and then stop responding.
struct ScriptedShards<'a> {
    shards: RefCell<&'a mut ShardStates>,
    pinned: RefCell<&'a mut ShardStates>,
    replies: RefCell<&'a mut Vec<Vec<u8>>>,
    replayed: Cell<usize>,
    calls_left: Cell<usize>,
    last_number: Cell<u64>,
}

impl ScriptedShards<'_> {
    async fn call<T: Serialize + DeserializeOwned>(&self, answer: impl FnOnce(&mut ShardStates) -> T) -> Result<T> {
        let position = self.replayed.get();
        let is_new = position == self.replies.borrow().len();
        if is_new {
            if self.calls_left.get() == 0 {
                return std::future::pending().await;
            }
            self.calls_left.set(self.calls_left.get() - 1);
            let reply = answer(&mut self.shards.borrow_mut());
            self.replies.borrow_mut().push(codec::encode(&reply).to_vec());
        }
        self.replayed.set(position + 1);
        codec::decode("a reply", &self.replies.borrow()[position])
    }
}

impl UserShards for ScriptedShards<'_> {
    fn all_shards(&self) -> Result<Vec<ShardId>> {
        Ok(IDS.map(|id| ShardId::in_default_collection(Keyspace::Users, id as _)).to_vec())
    }

    fn moved_event_id(&self, visitor: &UserId, event_id: &EventId) -> Result<EventId> {
        protocol::moved_event_id(visitor, event_id)
    }

    fn unique_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    async fn write(&self, user_id: &UserId, number: u64, command: UserCommand) -> Result<UserOutcome> {
        // The write's number serves as its log index, so that the order of independent writes leaves no trace.
        let command = UserCommand::Idempotent { idempotency_key: number, command: Box::new(command), timing: None };
        self.call(|shards| shards.apply(id_of(user_id), number, command)).await
    }

    async fn merge_state(&self, user_id: &UserId) -> Result<MergeState> {
        self.call(|shards| machine().merge_state(&shards.0[id_of(user_id)], user_id).unwrap()).await
    }

    async fn events_page(&self, user_id: &UserId, after: Option<EventId>) -> Result<EventsPage> {
        self.call(|shards| {
            let view = &shards.0[id_of(user_id)];
            machine().events_after(view, user_id, after.as_ref(), (1, usize::MAX)).unwrap()
        })
        .await
    }

    async fn copy_stored_recommendations(&self, _link: &MergeLink) -> Result<()> {
        Ok(())
    }

    /// Ignores requests to pause merges, because the snapshot must be consistent even if every such request is lost.
    async fn snapshot_step(&self, shard: ShardId, _snapshot_id: u64, step: SnapshotStep) -> Result<MergeActivity> {
        let id = shard.index as ModelUserId;
        self.call(|shards| {
            if matches!(step, SnapshotStep::Pin { .. }) {
                self.pinned.borrow_mut().0[id] = shards.0[id].clone();
            }
            docent_shard::users::merge::read_merge_activity(&shards.0[id]).unwrap()
        })
        .await
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ModelState {
    shards: ShardStates,
    /// The state of each shard at the time that the scenario's snapshot pinned it.
    pinned: ShardStates,
    operations: Vec<OperationProgress>,
}

struct MergeScenario {
    initial: ShardStates,
    operations: Vec<ModelOperation>,
}

impl MergeScenario {
    fn new(setup: &[ModelOperation], operations: &[ModelOperation]) -> MergeScenario {
        let mut initial = ShardStates::default();
        for id in IDS {
            let events: Vec<Event> =
                initial_items(id).into_iter().map(|item_id| event(id, item_id, EVENT_MS)).collect();
            initial.apply(id, 1, UserCommand::append(&events, AppendPolicy::Keep));
            let attributes = BTreeMap::from([(id.to_string(), "personal".to_owned())]);
            let profiles = vec![UserProfile { user_id: user_id(id), attributes }];
            initial.apply(id, 2, UserCommand::PutProfiles { profiles });
        }
        for (number, operation) in setup.iter().enumerate() {
            initial.run_alone(*operation, 10 + number).unwrap();
        }
        MergeScenario { initial, operations: operations.to_vec() }
    }

    fn has_erasure(&self) -> bool {
        self.operations.iter().any(|operation| matches!(operation, Erase(_)))
    }

    /// Returns the ids that were the same person as `id` before the scenario began.
    fn initial_person(&self, id: ModelUserId) -> Vec<ModelUserId> {
        IDS.into_iter().filter(|other| self.initial.holder(*other) == self.initial.holder(id)).collect()
    }

    /// Returns true if each initial event is stored once, with its person, unless an operation may have removed it.
    fn keeps_events(&self, shards: &ShardStates) -> bool {
        // An account that has opted out of collection drops the events of a visitor who joins it.
        let may_be_dropped = |id: ModelUserId| {
            self.operations.iter().any(|operation| match *operation {
                Erase(_) => true,
                OptOut(other) => other != id && shards.holder(other) == shards.holder(id),
                DeleteEvent(other) => other == id,
                _ => false,
            })
        };
        IDS.into_iter().all(|id| {
            initial_items(id).iter().all(|item_id| {
                let holders = shards.holders_of(item_id);
                holders == [shards.holder(id)] || (holders.is_empty() && may_be_dropped(id))
            })
        })
    }

    fn keeps_result(
        &self,
        operation: ModelOperation,
        result: OperationResult,
        shards: &ShardStates,
        state: &ModelState,
    ) -> bool {
        match (operation, result) {
            // Shards never fail in the model, so only a merge may be rejected, and no operation may fail.
            (_, OperationResult::Failed) => false,
            (ModelOperation::Merge { visitor, account }, OperationResult::Rejected) => {
                let has_attribute = |user: User| user.attributes.contains_key(&visitor.to_string());
                let is_same_person = shards.holder(visitor) == shards.holder(account);
                is_same_person || !shards.user(account).is_some_and(has_attribute)
            }
            (_, OperationResult::Rejected) => false,
            (ModelOperation::Merge { visitor, account }, _) => shards.holder(visitor) == account || self.has_erasure(),
            (OptOut(id), _) => {
                let holder = shards.holder(id);
                let events = [event(holder, blocked_item(), PROBE_MS)];
                let probe = UserCommand::append(&events, AppendPolicy::Keep);
                let outcome = shards.clone().apply(holder, 3, probe);
                let is_blocked = shards.user(holder).is_some_and(|user| user.blocks.contains(&blocked_item()));
                outcome == UserOutcome::Events(vec![EventOutcome::NotCollected]) && (is_blocked || self.has_erasure())
            }
            (DeleteEvent(id), _) => shards.holders_of(&initial_items(id)[0]).is_empty(),
            (Erase(id), _) => self.initial_person(id).into_iter().all(|erased| {
                let has_attribute = |user: User| user.attributes.contains_key(&erased.to_string());
                let attribute_is_gone = !IDS.into_iter().filter_map(|id| shards.user(id)).any(has_attribute);
                attribute_is_gone && initial_items(erased).iter().all(|item_id| shards.holders_of(item_id).is_empty())
            }),
            (Snapshot, _) => state.pinned.is_consistent() && self.keeps_events(&state.pinned),
            (Recover(_), _) => true,
        }
    }

    /// Returns the first promise that is broken if all unfinished operations crash in this state.
    fn violated_invariant(&self, state: &ModelState) -> Option<String> {
        let mut shards = state.shards.clone();
        for id in IDS {
            if !docent_shard::users::merge::read_merge_activity(&shards.0[id]).unwrap().pending.is_empty() {
                shards.run_alone(Recover(id), 20 + id).unwrap();
            }
        }
        if !shards.is_consistent() {
            return Some("the links are inconsistent after recovery".to_owned());
        }
        if !self.keeps_events(&shards) {
            return Some("an event is lost, duplicated or with the wrong person".to_owned());
        }
        for (operation, progress) in self.operations.iter().zip(&state.operations) {
            if progress.result.is_some_and(|result| !self.keeps_result(*operation, result, &shards, state)) {
                return Some(format!("{operation:?} ended as {:?}, which does not hold", progress.result));
            }
        }
        if state.operations.iter().all(|progress| progress.result.is_some()) {
            for id in IDS {
                shards.run_alone(Erase(id), 30 + id).unwrap();
            }
            if IDS.into_iter().any(|id| shards.user(id).is_some()) {
                return Some("a user cannot be erased".to_owned());
            }
        }
        None
    }
}

impl Model for MergeScenario {
    type State = ModelState;
    /// The index of the operation that makes its next call.
    type Action = usize;

    fn init_states(&self) -> Vec<ModelState> {
        let operations = vec![OperationProgress::default(); self.operations.len()];
        vec![ModelState { shards: self.initial.clone(), pinned: ShardStates::default(), operations }]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<usize>) {
        actions.extend((0..self.operations.len()).filter(|number| state.operations[*number].result.is_none()));
    }

    fn next_state(&self, state: &ModelState, number: usize) -> Option<ModelState> {
        let mut next = state.clone();
        let progress = &mut next.operations[number];
        let result = advance(self.operations[number], number, &mut next.shards, &mut next.pinned, progress, 1);
        if let Some(result) = result {
            progress.replies.clear();
            progress.result = Some(match result {
                Ok(()) => OperationResult::Acknowledged,
                Err(error) if error.kind == ErrorKind::Conflict => OperationResult::Rejected,
                Err(_) => OperationResult::Failed,
            });
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("promises", |scenario: &MergeScenario, state| {
            scenario.violated_invariant(state).is_none()
        })]
    }
}

/// Explores all interleavings of `operations`, which begin after `setup` has run to its end.
fn check(setup: &[ModelOperation], operations: &[ModelOperation]) {
    let checker = MergeScenario::new(setup, operations).checker().spawn_dfs().join();
    if let Some(path) = checker.discovery("promises") {
        let broken = checker.model().violated_invariant(path.last_state()).unwrap();
        panic!("{operations:?}: {broken}; the operations made their calls in the order {:?}", path.into_actions());
    }
    println!("{operations:?}: {} states", checker.unique_state_count());
}

#[test]
fn an_opt_out_during_a_merge_is_acknowledged_and_holds_for_the_person() {
    check(&[], &[merge(A, B), OptOut(A)]);
    check(&[], &[merge(A, B), OptOut(B)]);
}

#[test]
fn concurrent_merges_form_no_chain_and_no_cycle() {
    check(&[], &[merge(A, B), merge(B, C)]);
    check(&[], &[merge(A, B), merge(B, A)]);
    check(&[], &[merge(A, B), merge(B, C), merge(C, A)]);
}

#[test]
fn a_visitor_joins_one_account_and_an_account_takes_several_visitors() {
    check(&[], &[merge(A, B), merge(A, C)]);
    check(&[], &[merge(A, B), merge(A, B)]);
    check(&[], &[merge(A, C), merge(B, C)]);
}

#[test]
fn an_erasure_during_a_merge_leaves_nothing_of_the_person() {
    check(&[], &[merge(A, B), Erase(A)]);
    check(&[], &[merge(A, B), Erase(B)]);
    check(&[merge(C, B)], &[merge(A, B), Erase(C)]);
    check(&[merge(A, B)], &[Erase(B), merge(A, B)]);
}

#[test]
fn an_opt_out_under_an_alias_survives_a_concurrent_erasure() {
    check(&[merge(A, B), merge(C, B)], &[Erase(C), OptOut(A)]);
    check(&[merge(A, B)], &[Erase(A), Erase(B), OptOut(A)]);
}

#[test]
fn a_late_step_of_a_recovered_merge_brings_nothing_back() {
    check(&[], &[merge(A, B), DeleteEvent(A)]);
    check(&[], &[merge(C, B), Recover(C), Erase(B)]);
    check(&[], &[merge(C, B), Recover(C), merge(B, C)]);
}

#[test]
fn a_snapshot_has_no_half_merge_and_no_half_erasure() {
    check(&[], &[merge(C, A), Snapshot]);
    check(&[merge(A, C)], &[Erase(C), Snapshot]);
}
