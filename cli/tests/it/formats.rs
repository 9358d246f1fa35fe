//! Guards the format version (decision 0012) with a digest of every layout that is stored or sent between members.

use docent_coordinator::metadata::{CommandOutput, CoordinatorCommand, CoordinatorOutcome, CoordinatorState};
use docent_families::channels::graph::GraphQuery;
use docent_proto::internal::{coordinator, shard};
use docent_serving::algorithm::ItemPayloadKind;
use docent_shard::item_import::{FieldName, FieldValue, PriorState, UndoRecord};
use docent_shard::record::{DeletedRecord, ErasedRecord, EventRecord, ItemRecord, UserRecord};
use docent_shard::split::{SplitPhase, SplitRecord};
use docent_steering::cursor::PageCursor;
use docent_steering::field::ItemField;
use docent_steering::filter::{ComparisonOperator, PostfixStep, Predicate, ScanFilter};
use docent_types::codec::FORMAT_VERSION;
use docent_types::command::{EventSelector, ItemCommand, ItemOutcome, RestoreOutcome, UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::experiment;
use docent_types::health::HealthProblemKind;
use docent_types::item::ItemState;
use docent_types::merge::{MergeActivity, MergeState, MergeStep, VisitorState};
use docent_types::metadata::{JobState, ModelState};
use docent_types::placement::{MoveCause, NodeState, PlacementChange};
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::feature::{FeatureMeasure, FeatureScope};
use docent_types::schema::{FeedbackKind, HidePolicy};
use docent_types::split::{
    SplitCommand, SplitCommandOutcome, SplitCopyMilestone, SplitProgressStep, SplitReport, SplitState, SplitTarget,
};
use docent_types::study::SearchRange;
use docent_types::training::{HoldoutSplit, SettingValue};
use docent_types::user::User;
use docent_types::{ErrorKind, Keyspace};
use serde::Deserialize;
use serde_reflection::{Tracer, TracerConfig};

/// The number, and the digest of its layouts.
const KNOWN: (u8, &str) = (32, "f21fe02b051219d0");

/// Describes the layout of a type and of all the types that it contains.
fn layout<T: Deserialize<'static>>() -> String {
    // The shortest text that every id accepts.
    let config = TracerConfig::default()
        .is_human_readable(false)
        .default_string_value("a".to_owned())
        .default_borrowed_str_value("a");
    let mut tracer = Tracer::new(config);
    // Nested enums must be traced before the types that contain them. If a new one is missing here, the panic below
    // names it.
    macro_rules! inner {
        ($($inner:ty),+) => { $(tracer.trace_simple_type::<$inner>().expect(stringify!($inner));)+ };
    }
    inner!(
        Keyspace,
        ErrorKind,
        NodeState,
        MoveCause,
        PlacementChange,
        JobState,
        ModelState,
        HoldoutSplit,
        SearchRange,
        EventOutcome,
        RestoreOutcome,
        HealthProblemKind,
        EventSelector,
        AttributeType,
        HidePolicy,
        FeatureScope,
        FeatureMeasure,
        FeedbackKind
    );
    inner!(
        SplitTarget,
        SplitState,
        SplitProgressStep,
        SplitReport,
        SplitCopyMilestone,
        SplitCommand,
        SplitCommandOutcome,
        SplitPhase
    );
    inner!(MergeStep, VisitorState, shard::SnapshotStep);
    inner!(docent_types::purge::PurgeReport);
    inner!(docent_types::query::WindowScore);
    inner!(docent_types::anonymity::SimilarityEvidence);
    inner!(docent_types::backup::BackupReport, docent_types::backup::ErasureListEntry);
    inner!(SettingValue, UserCommand, UserOutcome, ItemCommand, ItemOutcome, CommandOutput);
    inner!(
        coordinator::ReplicaCondition,
        coordinator::JobUpdate,
        shard::RestoreStatus,
        shard::ExportKind,
        shard::RetrievalSource,
        shard::ReadKind
    );
    inner!(
        experiment::ExperimentMetric,
        experiment::ArmModel,
        experiment::EnrollmentStatus,
        experiment::ExperimentChange
    );
    inner!(FieldName, FieldValue, PriorState);
    inner!(docent_types::api_key::ApiKeyKind);
    inner!(ItemPayloadKind, ItemField, ComparisonOperator, Predicate, PostfixStep);
    inner!(docent_steering::filter::UserComparison);
    let name = std::any::type_name::<T>();
    let (root, _) = tracer.trace_simple_type::<T>().unwrap_or_else(|error| panic!("{name}: {error}"));
    format!("{root:?} {:?}\n", tracer.registry().unwrap_or_else(|error| panic!("{name}: {error:?}")))
}

#[test]
fn layouts_change_with_the_number() {
    let layouts = [
        // The coordinators' commands, outcomes and snapshots. The snapshots include the cluster metadata.
        layout::<CoordinatorCommand>(),
        layout::<CoordinatorOutcome>(),
        layout::<CoordinatorState>(),
        // The shards' logs and records.
        layout::<UserCommand>(),
        layout::<UserOutcome>(),
        layout::<ItemCommand>(),
        layout::<ItemOutcome>(),
        layout::<UserRecord>(),
        layout::<EventRecord<'static>>(),
        layout::<ItemRecord>(),
        layout::<ErasedRecord>(),
        layout::<DeletedRecord>(),
        layout::<UndoRecord>(),
        layout::<SplitRecord>(),
        layout::<(docent_shard::purge::PurgeRecord, docent_types::purge::ReceiptRecord)>(),
        layout::<(MergeActivity, MergeState)>(),
        layout::<(
            docent_shard::recommendation_store::RecommendationWindow,
            docent_types::recommendation_store::RecommendationWithEvents,
            docent_types::experiment::results::ExperimentCounts,
        )>(),
        // Messages. A shard's responses are traced in parts, because the tracer confuses their different `Result`
        // types.
        layout::<coordinator::CoordinatorRequest>(),
        layout::<coordinator::CoordinatorResponse>(),
        layout::<shard::ShardRequest>(),
        layout::<(User, shard::UserState, shard::ShardHits, ItemState, shard::ReplicaLog, shard::RestoreStatus)>(),
        layout::<docent_proto::internal::audience::AudienceScanPage>(),
        layout::<docent_proto::internal::statistics::NodeStatistics>(),
        layout::<docent_proto::internal::collector::UnusedTotal>(),
        // Types that messages carry as opaque bytes.
        layout::<(Vec<f32>, GraphQuery)>(),
        layout::<ItemPayloadKind>(),
        layout::<(ScanFilter, PageCursor, shard::FoldInResponse, shard::RerankFeatures)>(),
        layout::<shard::ExportShardRequest>(),
        layout::<shard::ExportPage>(),
    ];
    let digest = blake3::hash(layouts.concat().as_bytes()).to_hex();
    assert_eq!(
        (FORMAT_VERSION, &digest[..16]),
        KNOWN,
        "a stored or sent layout changed: increase FORMAT_VERSION in cluster/types/src/codec.rs, and put the version \
         and the new digest here"
    );
}
