//! Reads everything that a user shard stores under one id. A test below goes through all kinds of records.

use crate::layout::record::encode;
use crate::state::view::StateView;
use crate::users::state_machine::UserShard;
use docent_types::user_export::{StoredUserPage, UserRecords};
use docent_types::{EventId, Result, UserId};

/// The most events on one page.
const MAX_PAGE_EVENTS: usize = 10_000;
/// The approximate stored size of the events on one page.
const MAX_PAGE_BYTES: usize = 1 << 20;

impl UserShard {
    /// Reads the page of an id's export that starts after the event `after`, or the first page. The first page scans
    /// all of the user's events, to count them.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn export_user(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        after: Option<&EventId>,
    ) -> Result<StoredUserPage> {
        let record = self.user_record(view, user_id)?.unwrap_or_default();
        let erasures = self.erasures(view, user_id)?;
        let merge_ids: Vec<u64> = record.visitors.values().map(|visitor| visitor.merge_id).collect();
        let identity = blake3::hash(&encode(&(user_id, &record.merge_target, merge_ids, erasures.latest_ms())));
        let mut identity_hash = [0; 8];
        identity_hash.copy_from_slice(&identity.as_bytes()[..8]);

        let mut records = UserRecords::default();
        if after.is_none() {
            let store = self.stored_recommendations(user_id);
            records = UserRecords {
                user: self.user(view, user_id)?,
                merges: record.visitors.into_iter().map(|(alias, visitor)| (alias, visitor.progress.counts)).collect(),
                erasures: erasures.for_export(user_id),
                recommendations: store.read_with_events(view, i64::MIN, usize::MAX)?,
                enrollments: self.enrollments(view, user_id)?,
                vectors: self.vectors(view, user_id)?,
            };
        }
        let (events, next) = self.events_after(view, user_id, after, (MAX_PAGE_EVENTS, MAX_PAGE_BYTES))?;
        Ok(StoredUserPage {
            identity_hash: u64::from_be_bytes(identity_hash),
            is_being_merged: record.merge_target.is_some_and(|target| !target.is_committed),
            records,
            events,
            next,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::key::{self, RecordKind};
    use crate::{InMemoryView, Transaction};
    use docent_placement::SlotHasher;
    use docent_types::ItemId;
    use docent_types::command::UserCommand;
    use docent_types::event::Event;
    use docent_types::experiment::{Enrollment, ExperimentId};
    use docent_types::merge::{MergeLink, MergeStep};
    use docent_types::recommendation_store::StoredRecommendation;
    use docent_types::user::User;
    use docent_types::user_vector::UserVectorRow;
    use std::ops::ControlFlow;

    /// Returns true if the export shows the records of a kind. There is no wildcard, so this stops compiling when a
    /// kind is added: decide then whether it holds anything about a person.
    fn is_exported(kind: RecordKind) -> bool {
        use RecordKind::*;
        match kind {
            User | Blocks | Event | Erased | StoredRecommendation | RecommendationWindow | Enrollments => true,
            ImportedErasure | ImportedErasureKeys | UserVector => true,
            // These name a person only during a merge or an erasure, which the gateway finishes before an export.
            PendingErasures | MergeActivity => false,
            // These name no person.
            Results | ImportedPlacementKeys | Fold | UserImportSlots | ItemImportSlots => false,
            UserLineage | WriteOutcome | WriteExpiry | IngestCount | UserSplit | Purge | Receipt | EventExpiry => false,
            // These hold only short hashes and times, until the next writes displace them.
            UserWriteTimes | ItemWriteTimes => false,
            // These hold only hashes of an order and its user.
            OrderHint | ErasedOrder => false,
            // These are earlier states of the exported events, which only an undo reads.
            ReplacedEvent => false,
            // These belong to item shards.
            Item | ItemLineage | Deleted | ItemWriteOutcome | ItemWriteExpiry | ImportUndo | StoreRow | ItemSplit => {
                false
            }
        }
    }

    fn shard() -> UserShard {
        UserShard::new(SlotHasher::new(&[1; 16]))
    }

    fn person() -> UserId {
        UserId::new("the-person").unwrap()
    }

    fn apply(view: &mut InMemoryView, command: UserCommand) {
        let mut tx = Transaction::new(&*view);
        shard().apply(&mut tx, 1, command).unwrap();
        let batch = tx.into_batch();
        view.commit(batch);
    }

    fn export(view: &dyn StateView) -> StoredUserPage {
        shard().export_user(view, &person(), None).unwrap()
    }

    fn erase() -> UserCommand {
        UserCommand::DeleteUser { user_id: person(), erased_ms: 10, max_valid_time_ms: None }
    }

    /// Returns a shard with a person who was erased here and elsewhere, came back, and has data of every kind.
    fn populated_shard() -> InMemoryView {
        let lamp = ItemId::new("lamp").unwrap();
        let mut view = InMemoryView::default();
        apply(&mut view, UserCommand::Idempotent { idempotency_key: 7, command: Box::new(erase()), timing: None });
        let marks = shard().own_erasure_marks(&view, shard().slot(&person())).unwrap();
        apply(&mut view, UserCommand::ImportErasures { marks, placement_keys: Vec::new() });
        apply(&mut view, UserCommand::SetBlocks { user_id: person(), blocks: vec![lamp.clone()] });
        let event = Event {
            event_id: EventId::new("1").unwrap(),
            user_id: person(),
            item_id: lamp,
            event_type: "view".into(),
            value: None,
            timestamp_ms: 20,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: Default::default(),
            import: None,
            origin: Default::default(),
            kind: Default::default(),
        };
        apply(&mut view, UserCommand::Append { events: vec![event], received_ms: 20 });
        let recommendation = StoredRecommendation {
            recommendation_id: "r".into(),
            timestamp_ms: 20,
            version: 1,
            scenario: None,
            items: Vec::new(),
            is_shown: true,
            prediction: None,
            context: Default::default(),
        };
        let enrollment = Enrollment { experiment: ExperimentId(1), arm: 1, enrolled_ms: 20, ..Default::default() };
        apply(&mut view, UserCommand::Enroll { user_id: person(), enrollment });
        let users = shard().user(&view, &person()).unwrap().map(|user| User { last_erased_ms: None, ..user });
        apply(&mut view, UserCommand::ImportUsers { users: users.into_iter().collect(), restore_deleted: true });
        let rows = vec![UserVectorRow { user_id: person(), vector: [0.5].into() }];
        apply(&mut view, UserCommand::PutVectors { vector_set: 1, rows });
        let recommendations = vec![(person(), recommendation)];
        apply(
            &mut view,
            UserCommand::StoreRecommendations { recommendations, schema_revision: 1, needs_train_consent: false },
        );
        view
    }

    #[test]
    fn every_kind_of_record_is_exported_or_names_no_person() {
        let view = populated_shard();
        let complete = export(&view);
        let mut seen_kinds = Vec::new();
        view.scan(b"", None, &mut |record_key, value| {
            let kind = key::parse(record_key).unwrap().kind;
            let mut without_record = Transaction::new(&view);
            without_record.delete(record_key.to_vec());
            assert_eq!(export(&without_record) != complete, is_exported(kind), "{kind:?}");
            let names_person = String::from_utf8_lossy(&[record_key, value].concat()).contains(person().as_str());
            assert!(is_exported(kind) || !names_person, "{kind:?} names the person");
            seen_kinds.push(kind);
            Ok(ControlFlow::Continue(()))
        })
        .unwrap();
        for kind in (0..=u8::MAX).filter_map(RecordKind::from_byte).filter(|kind| is_exported(*kind)) {
            assert!(seen_kinds.contains(&kind), "the shard of this test needs a record of the kind {kind:?}");
        }
    }

    #[test]
    fn a_merge_or_an_erasure_changes_the_identity_but_another_write_does_not() {
        let before = export(&populated_shard());
        let other = UserId::new("other").unwrap();
        let as_visitor = MergeLink { visitor: person(), account: other.clone(), merge_id: 1 };
        let as_account = MergeLink { visitor: other, account: person(), merge_id: 1 };
        let accept = MergeStep::AcceptVisitor {
            profile: before.records.user.clone().map(Box::new),
            enrollments: Vec::new(),
            backdates_enrollments: true,
        };
        for (command, is_same) in [
            (UserCommand::Merge { link: as_visitor, step: MergeStep::Freeze }, false),
            (UserCommand::Merge { link: as_account, step: accept }, false),
            (erase(), false),
            (UserCommand::SetBlocks { user_id: person(), blocks: Vec::new() }, true),
        ] {
            let mut view = populated_shard();
            apply(&mut view, command.clone());
            assert_eq!(export(&view).identity_hash == before.identity_hash, is_same, "{command:?}");
        }
    }
}
