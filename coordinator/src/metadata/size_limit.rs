//! Bounds what one collection's clients can put into the cluster metadata.
//!
//! A collection travels to the nodes in one message. If it outgrew that, no later change would reach them, not even the
//! revocation of another collection's key. The limit applies to the encoded result of a command, so it covers every
//! field. The proposer puts it into the command, so a new limit does not change the effect of old log entries.

use super::schema::remove_unused_schemas;
use super::{ApplyResult, CollectionEditor, CoordinatorCommand, conflict};
use docent_types::backup::serving::ServingRecord;
use docent_types::codec;
use docent_types::collection::CollectionState;
use docent_types::experiment::ExperimentChange;
use docent_types::metadata::{ClusterMetadata, JobState};
use docent_types::model_import::ModelUploadChange;
use docent_types::schema::Schema;
use std::collections::BTreeMap;

/// The limit of each collection in a cluster that has few. It is an eighth of a message.
const MAX_COLLECTION_BYTES: u64 = 4 << 20;
/// Many collections get equal shares of this, so that none depends on what the others store. They keep what they have
/// when the shares shrink. That adds up to 570 MiB at worst, and the coordinators' snapshot may have 1 GiB.
const SHARED_BYTES: u64 = 128 << 20;

impl CoordinatorCommand {
    /// Adds the present size limit to a command that stores what a client has written.
    pub(crate) fn with_size_limit(self, metadata: &ClusterMetadata) -> CoordinatorCommand {
        if !self.needs_size_limit() {
            return self;
        }
        let share = SHARED_BYTES / metadata.collections.iter().len() as u64;
        CoordinatorCommand::WithSizeLimit { max_bytes: share.min(MAX_COLLECTION_BYTES), command: Box::new(self) }
    }

    /// This names every command, so that a new one does not compile until someone has classified it.
    fn needs_size_limit(&self) -> bool {
        match self {
            Self::QueueJob { .. }
            | Self::QueueComparison { .. }
            | Self::SetSchedule { .. }
            | Self::SetStudy { .. }
            | Self::SetSchema(_)
            | Self::EditScenarios { .. }
            | Self::ChangeScenarios(_) => true,
            Self::ChangeExperiment(change) => {
                matches!(change, ExperimentChange::Start { .. } | ExperimentChange::RollOut { .. })
            }
            Self::ChangeModelUploads { change, .. } => *change != ModelUploadChange::RemoveExpired,
            Self::SetTextEncoder(encoder) => encoder.is_some(),
            Self::RestoreServingRecord(record) => matches!(record, ServingRecord::Experiment(_)),
            // A full collection must be able to replace a leaked key, and to import take-downs or undo an import. These
            // registries have a fixed capacity in bytes.
            Self::CreateApiKey(_) | Self::RecordImport(_) | Self::ReportSales { .. } | Self::UpdateConnector { .. } => {
                false
            }
            // The others remove or restrict something, or record the cluster's own work.
            Self::Bootstrap(_)
            | Self::RegisterCoordinators(_)
            | Self::Join(_)
            | Self::RecordBuild { .. }
            | Self::RecordMachine { .. }
            | Self::InitializeFormat(_)
            | Self::FinalizeUpgrade
            | Self::RaiseFormat(_)
            | Self::RevokeJoinToken(_)
            | Self::IntroduceAuthority(_)
            | Self::RetireAuthority(_)
            | Self::SetAlive(_)
            | Self::PlaceShards
            | Self::QueueFullRun { .. }
            | Self::QueueDailyJob { .. }
            | Self::RecordFirstEvents { .. }
            | Self::QueueModelUpdate { .. }
            | Self::AssignJob { .. }
            | Self::RecordJobStep { .. }
            | Self::SetLowCpuShare { .. }
            | Self::ResolveJobSettings { .. }
            | Self::FailJobAttempt { .. }
            | Self::AdvanceComparison { .. }
            | Self::CancelJob(_)
            | Self::RegisterModel { .. }
            | Self::MarkStaged { .. }
            | Self::RejectVersion { .. }
            | Self::Stage(_)
            | Self::FailModel { .. }
            | Self::AutoActivate(_)
            | Self::ActivateManually(_)
            | Self::ActivateIfLive { .. }
            | Self::Rollback
            | Self::RetireOldVersions { .. }
            | Self::RetireSupersededVersions
            | Self::Unstage { .. }
            | Self::SetNodeState { .. }
            | Self::BeginMove { .. }
            | Self::CancelMove(_)
            | Self::SetServingPlan { .. }
            | Self::ObserveMembership { .. }
            | Self::ReplicasDeleted { .. }
            | Self::RemoveNode(_)
            | Self::RemoveSchedule(_)
            | Self::QueueScheduledJob { .. }
            | Self::RemoveStudy(_)
            | Self::StartTrial { .. }
            | Self::FinishTrial { .. }
            | Self::RevokeApiKey { .. }
            | Self::RecordApiKeyUses(_)
            | Self::RecordEventArrival { .. }
            | Self::SetBootstrapKey { .. }
            | Self::StartPurgeSchedule { .. }
            | Self::StartPurge { .. }
            | Self::RecordPurgeReport { .. }
            | Self::RecordBackupReport(_)
            | Self::QueueSplits(_)
            | Self::StartSplit(_)
            | Self::CancelSplit(_)
            | Self::FinishSplit { .. }
            | Self::AbandonSplit { .. }
            | Self::BeginTimeline { .. }
            | Self::InCollection { .. }
            | Self::ChangeCollections { .. }
            | Self::DeleteCollection { .. }
            | Self::SetReachedStoredBytes { .. }
            | Self::WithSizeLimit { .. } => false,
        }
    }
}

impl CollectionEditor<'_> {
    /// Applies a command, and fails if the collection has grown by it and is above `max_bytes`.
    pub(super) fn apply_with_size_limit(&mut self, command: CoordinatorCommand, max_bytes: u64) -> ApplyResult {
        let before = self.collection.clone();
        let effect = self.dispatch(command)?;
        let bytes = counted_bytes(&self.collection);
        if bytes <= max_bytes || bytes <= counted_bytes(&before) {
            return Ok(effect);
        }
        let schema = &self.collection.schema;
        if *schema != before.schema && declaration_bytes(schema) <= declaration_bytes(&before.schema) {
            self.limit_earlier_schemas();
            return Ok(effect);
        }
        Err(conflict(format!(
            "collection {} would have {bytes} bytes of metadata, but may have {max_bytes}; remove scenarios, \
             experiments, schedules, studies or parts of the schema, or cancel queued jobs",
            before.name
        )))
    }

    /// Each queued job can hold a copy of an earlier schema, so repeated changes would grow a full collection.
    fn limit_earlier_schemas(&mut self) {
        if self.collection.earlier_schemas.len() <= 1 {
            return;
        }
        let collection = self.collection_mut();
        for job in collection.jobs.values_mut().filter(|job| job.state == JobState::Queued) {
            job.state = JobState::Cancelled;
            job.error =
                Some("the schema changed, and the collection's metadata is too full to keep the old one".into());
        }
        remove_unused_schemas(collection);
    }
}

/// Returns a collection's size in a message, without the records that clients can neither write nor remove. Those are
/// limited by their number in the whole cluster.
fn counted_bytes(collection: &CollectionState) -> u64 {
    let counted = CollectionState {
        shards: BTreeMap::new(),
        models: BTreeMap::new(),
        progress_history: BTreeMap::new(),
        // It has a limit of its own. If it counted, removing a scenario would make no room.
        scenario_history: Vec::new(),
        ..collection.clone()
    };
    codec::encode_numbered(&counted).len() as u64
}

/// Returns a schema's size without the retention periods and the anonymity threshold, which can always be changed.
fn declaration_bytes(schema: &Schema) -> usize {
    let mut schema = Schema {
        revision: 0,
        anonymity_threshold: 0,
        default_keep_days: None,
        has_automatic_expiry: false,
        ..schema.clone()
    };
    for event_type in schema.types.values_mut() {
        event_type.keep_days = None;
    }
    if let Some(recommendations) = &mut schema.recommendations {
        recommendations.keep_days = 0;
    }
    codec::encoded_len(&schema)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorOutcome;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::CollectionId;
    use docent_types::api_key::{ApiKeyId, ApiKeyKind, ApiKeySpec, MAX_COLLECTION_API_KEYS};
    use docent_types::collection::MAX_COLLECTIONS;
    use docent_types::limits::MAX_MESSAGE_BYTES;
    use docent_types::rules::BusinessRules;
    use docent_types::schema::{EventType, FeedbackKind, HidePolicy};

    fn propose(log: &mut MetadataFixture, command: CoordinatorCommand) -> CoordinatorOutcome {
        log.apply(command.with_size_limit(log.state.metadata()))
    }

    fn put_scenario(name: &str, bytes: usize) -> CoordinatorCommand {
        let rules = BusinessRules { window: Some("0".repeat(bytes) + "1d"), ..BusinessRules::default() };
        CoordinatorCommand::ChangeScenarios([(name.to_owned(), Some(rules))].into())
    }

    fn queue_job() -> CoordinatorCommand {
        CoordinatorCommand::QueueJob { settings: Default::default(), now_ms: 0 }
    }

    /// Log entries without a limit have filled its default collection.
    fn overfull_cluster() -> MetadataFixture {
        let mut log = MetadataFixture::with_nodes(1);
        log.expect_ok(put_scenario("large", 5 << 20));
        log.expect_ok(put_scenario("small", 10));
        log.expect_ok(queue_job());
        log
    }

    #[test]
    fn many_collections_have_smaller_limits() {
        propose(&mut MetadataFixture::with_collections(1, 1), put_scenario("large", 3 << 20)).unwrap();
        propose(&mut MetadataFixture::with_collections(1, 63), put_scenario("large", 3 << 20)).unwrap_err();
    }

    #[test]
    fn a_full_collection_refuses_growth_and_accepts_removals() {
        let mut log = overfull_cluster();
        let before = log.state.clone();
        let mut schema = Schema::clone(&log.collection().schema);
        schema.types.insert("sniff".to_owned(), EventType::new(FeedbackKind::Positive, HidePolicy::Always));
        for command in [put_scenario("small", 11), queue_job(), CoordinatorCommand::SetSchema(schema)] {
            assert!(propose(&mut log, command).unwrap_err().message.contains("bytes of metadata"));
            assert!(log.state == before);
        }

        propose(&mut log, put_scenario("small", 9)).unwrap();
        propose(&mut log, CoordinatorCommand::ChangeScenarios([("small".to_owned(), None)].into())).unwrap();
        propose(&mut log, CoordinatorCommand::CancelJob(1)).unwrap();
    }

    #[test]
    fn a_full_collection_can_shorten_its_retention_without_piling_up_schemas() {
        let mut log = overfull_cluster();
        for days in [300, 200, 100] {
            let schema = Schema { default_keep_days: Some(days), ..Schema::clone(&log.collection().schema) };
            propose(&mut log, CoordinatorCommand::SetSchema(schema)).unwrap();
            assert!(log.collection().earlier_schemas.len() <= 1);
            // A schedule queues its jobs in a full collection too.
            log.expect_ok(queue_job());
        }
    }

    #[test]
    fn the_largest_keys_of_all_collections_fit_in_one_message() {
        let mut log = MetadataFixture::with_collections(1, 1);
        for number in 0..MAX_COLLECTION_API_KEYS as u64 {
            let mut spec = ApiKeySpec {
                name: Some("n".repeat(64)),
                kind: ApiKeyKind::Publishable,
                collection: Some(CollectionId(1)),
                ..ApiKeySpec::default()
            };
            // The shortest names have the most overhead in a message.
            spec.scope.event_types = vec!["a".to_owned(); 160];
            let key = spec.into_key(ApiKeyId(u64::MAX - number), [255; 32], i64::MAX).unwrap();
            let _may_be_full = propose(&mut log, CoordinatorCommand::CreateApiKey(key));
        }
        let bytes = codec::encode_numbered(&log.state.metadata().api_keys).len();
        assert!((16 << 10..MAX_MESSAGE_BYTES / MAX_COLLECTIONS * 7 / 8).contains(&bytes), "{bytes}");
    }
}
