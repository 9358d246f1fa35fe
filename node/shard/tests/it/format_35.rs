//! Until an upgrade is finalized, replicas of two releases apply the same log, and must store the same bytes.

use docent_placement::SlotHasher;
use docent_shard::lifecycle::digest::compute_digest;
use docent_shard::{InMemoryView, Transaction, UserShard};
use docent_types::command::{DeletionReason, EventSelector, UserCommand};
use docent_types::event::Event;
use docent_types::merge::{MergeLink, MergeStep};
use docent_types::user::UserChange;
use docent_types::{ItemId, UserId, codec};
use std::collections::BTreeMap;

/// The hash of the outcomes and digests that the state machine of commit 16a58fee gives for these commands.
const RELEASED_HASH: &str = "04a11956a41cf7c9bbe3723d7e649737bb7e056cfe87ecb019fe5753c334fd14";

/// The entries that clients and gateways put into a context, in Docent's spelling and in others.
const ENTRIES: [(&str, &[&str]); 13] = [
    ("", &["", "+", "-", "-+90000"]),
    ("device", &["phone", "desk"]),
    ("docent.later_imports", &["1", "2", "3"]),
    ("docent.no_product_id", &["1", "yes"]),
    ("docent.order_session", &["~AQID"]),
    ("docent.order_source", &["line_id", "collector", "till"]),
    ("docent.ordered_ms", &["0", "3000", "0500", "soon"]),
    ("docent.product", &["i0", "i1"]),
    ("docent.removed", &["", "moved", "true"]),
    ("docent.replace_an_event_that_differs_in_its_item_or_type_or_value", &["", "time"]),
    ("docent.revision", &["", "", "5", "7", "007", "a@b", "2024-05-01", "2024-05-02"]),
    ("docent.store", &["York"]),
    ("undated", &["1", "true"]),
];

/// Draws numbers from BLAKE3's output, which no library update can change.
struct Draws(blake3::OutputReader);

impl Draws {
    fn below(&mut self, end: usize) -> usize {
        let mut byte = [0];
        self.0.fill(&mut byte);
        usize::from(byte[0]) % end
    }

    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    fn user(&mut self) -> UserId {
        UserId::new(self.pick(&["ann", "ben", "eve"])).unwrap()
    }

    fn event(&mut self, user_id: &UserId) -> Event {
        let mut context = BTreeMap::new();
        let item = self.pick(&["i0", "i1", "i2", "docent.unknown_product"]);
        let (mut id, mut position, mut list) = (format!("e{}", self.below(6)), None, self.pick(&[None, Some("list")]));
        if self.below(5) == 0 {
            (id, position, list) = (format!("!{:016x}", self.below(2)), Some(0u32), Some("list"));
            context
                .insert("docent.seen", format!("{}:{item}{}", item.len(), self.pick(&["", "2:i3", "7p1m+2:i42:i5"])));
            if self.below(2) == 0 {
                context.insert("", "+".to_owned());
            }
        } else {
            for (key, values) in ENTRIES {
                if self.below(if key == "docent.revision" { 2 } else { 5 }) == 0 {
                    context.insert(key, self.pick(values).to_owned());
                }
            }
        }
        let (kind, value) = (self.pick(&["view", "purchase"]), self.pick(&[None, Some(1f32), Some(2.0)]));
        let (time_ms, import) = (self.pick(&[1_000i64, 1_500, 4_000, 9_000]), self.pick(&[None, Some(1u32), Some(2)]));
        let fields = (id, user_id, item, kind, value, time_ms, Some("order"), list, position, context, import);
        codec::decode("an event", &codec::encode(&fields)).unwrap()
    }

    fn commands(&mut self, shard: &UserShard, state: &InMemoryView) -> Vec<UserCommand> {
        let user_id = self.user();
        let events = (0..=self.below(4)).map(|_| self.event(&user_id)).collect();
        vec![match self.below(24) {
            0..6 => UserCommand::Append { events, received_ms: self.pick(&[4_000, i64::MIN, i64::MIN + 1]) },
            6..18 => UserCommand::ReplaceEvents { events },
            18 => UserCommand::ImportEvents { events },
            19 | 20 => {
                let unwanted = DeletionReason::Unwanted { deleted_ms: 2_000, should_mark_rows: true };
                let reason = self.pick(&[None, Some(DeletionReason::UndoneImport), Some(unwanted)]);
                let events = EventSelector::Item(ItemId::new(self.pick(&["i0", "i3"])).unwrap());
                UserCommand::DeleteEvents { user_id, events, reason }
            }
            21 => UserCommand::DeleteUser { user_id, erased_ms: 1_200, max_valid_time_ms: None },
            22 => {
                let change = UserChange { collect: Some(self.below(2) == 0), ..UserChange::default() };
                UserCommand::Change { user_id, change }
            }
            _ => {
                let (events, _) = shard.events_after(state, &user_id, None, (100, 1 << 20)).unwrap();
                let profile = shard.user(state, &user_id).unwrap().map(Box::new);
                let link = MergeLink { visitor: user_id, account: self.user(), merge_id: self.below(200) as u64 };
                let accept = MergeStep::AcceptVisitor { profile, enrollments: Vec::new(), backdates_enrollments: true };
                let copy = MergeStep::CopyEvents { after: None, events, next: None };
                let steps = [MergeStep::Freeze, accept, copy, MergeStep::Commit];
                return steps.map(|step| UserCommand::Merge { link: link.clone(), step }).into();
            }
        }]
    }
}

#[test]
fn commands_of_format_35_store_the_bytes_that_its_release_stores() {
    let shard = UserShard::new(SlotHasher::new(&[7; 16]));
    let mut draws = Draws(blake3::Hasher::new().finalize_xof());
    let mut hash = blake3::Hasher::new();
    for _ in 0..300 {
        let mut state = InMemoryView::default();
        for step in 0..30 {
            for (offset, command) in (1..).zip(draws.commands(&shard, &state)) {
                let mut tx = Transaction::new(&state);
                let (outcome, _) = shard.apply(&mut tx, 10 * step + offset, command).unwrap();
                // The node makes this record after a command that may replace events.
                docent_shard::users::purge::record_removal(&mut tx, true, &outcome).unwrap();
                let batch = tx.into_batch();
                state.commit(batch);
                let digest = compute_digest(&state, &|| false).unwrap().unwrap();
                hash.update(&codec::encode(&outcome)).update(&digest.state).update(&digest.content);
            }
        }
    }
    assert_eq!(hash.finalize().to_hex().as_str(), RELEASED_HASH);
}
