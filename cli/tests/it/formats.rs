//! Checks that the released layouts of stored records and internal messages only grow.
//! See `docs/design/formats-and-upgrades.md#what-the-tests-can-see`.
//!
//! `released_layouts.txt` describes the last release, with one line for each struct, each variant of an enum and each
//! added field. All of its lines must still hold, which also fixes every field's number. Names are not encoded, so
//! after a rename, change the name in that file too.

use docent_algorithms::channels::graph::GraphQuery;
use docent_coordinator::metadata::{CommandOutput, CoordinatorCommand, CoordinatorOutcome, CoordinatorState};
use docent_proto::internal::{coordinator, shard};
use docent_rules::cursor::PageCursor;
use docent_rules::field::ItemField;
use docent_rules::filter::{ComparisonOperator, PostfixStep, Predicate, ScanFilter};
use docent_rules::formula::{BinaryOperator, BoostFormula, FormulaStep, UnaryOperator};
use docent_serving::algorithm::ItemPayloadKind;
use docent_shard::items::import::{FieldName, FieldValue, PriorState, UndoRecord};
use docent_shard::layout::record::{DeletedRecord, ErasedRecord, ItemRecord, UserRecord};
use docent_shard::lifecycle::split::{SplitPhase, SplitRecord};
use docent_types::codec::{FORMAT_VERSION, FieldSince34};
use docent_types::command::{EventSelector, ItemCommand, ItemOutcome, RestoreOutcome, UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::health::HealthProblemKind;
use docent_types::item::ItemState;
use docent_types::merge::{MergeActivity, MergeState, MergeStep, VisitorState};
use docent_types::metadata::{JobState, ModelState};
use docent_types::model_import::{ModelImportKind, ModelUploadChange};
use docent_types::placement::{MoveCause, NodeState, PlacementChange};
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::feature::{FeatureMeasure, FeatureScope};
use docent_types::schema::measure::ValueMeasure;
use docent_types::schema::{FeedbackKind, HidePolicy, orders};
use docent_types::split::{
    SplitCommand, SplitCommandOutcome, SplitCopyMilestone, SplitProgressStep, SplitReport, SplitState, SplitTarget,
};
use docent_types::study::SearchRange;
use docent_types::training::{HoldoutSplit, SettingValue};
use docent_types::user::User;
use docent_types::{ErrorKind, Keyspace, ShardId, UserId, comparison, experiment, order};
use serde::Deserialize;
use serde_reflection::{ContainerFormat, Format, Named, Registry, Tracer, TracerConfig, VariantFormat};
use std::collections::BTreeSet;

const RELEASED_LAYOUTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/released_layouts.txt");
/// The variable that makes the test record the current layouts as the released ones.
const RECORD_VARIABLE: &str = "DOCENT_RECORD_RELEASE";
/// The types that are read in place, or written without `codec::encode`, as model files are.
const PACKED_TYPES: [&str; 4] = ["Event", "EventRecord", "EventSequence", "WindowFeature"];

/// Describes the layout of a type and of all the types that it contains.
fn layout<T: Deserialize<'static>>() -> BTreeSet<String> {
    // Added fields show their numbers and types only to a human-readable format. Every id accepts the text "a".
    let config = TracerConfig::default()
        .is_human_readable(true)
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
        docent_types::query::HidingEnd,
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
        FeedbackKind,
        ValueMeasure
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
    inner!(docent_types::command::DeletionReason);
    inner!(order::OrderTime, order::OrderStatus, order::Extent, order::LineKey, order::OrderChange);
    inner!(orders::StatusMeaning, orders::AmountMeaning, docent_types::checkout::EventSender);
    inner!(docent_types::append::AppendPolicy, docent_types::append::FoldStep);
    inner!(MergeStep, VisitorState, shard::SnapshotStep);
    inner!(docent_types::purge::PurgeReport);
    inner!(docent_types::order_owner::HeldOrder);
    inner!(docent_types::query::WindowScore, docent_types::history_list::HistoryList);
    inner!(docent_types::list_kind::ListKind, docent_types::list_kind::FallbackReason);
    inner!(docent_types::anonymity::SimilarityEvidence);
    inner!(docent_types::backup::BackupReport, docent_types::backup::ErasureListEntry);
    inner!(docent_types::backup::schedule::BackupActivityChange, docent_types::backup::serving::ServingRecord);
    inner!(SettingValue, comparison::ComparedList, comparison::LikeKind, comparison::CandidateVerdict);
    inner!(comparison::CandidateModel, comparison::ComparisonProgress);
    inner!(docent_proto::internal::comparison::ComparisonAction);
    inner!(UserCommand, UserOutcome, ItemCommand, ItemOutcome, CommandOutput);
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
    inner!(ModelImportKind, ModelUploadChange);
    inner!(docent_types::collection::FinalErasureList, docent_types::collection::DeletionStep);
    inner!(docent_types::api_key::ApiKeyKind, docent_types::collection::CollectionChange);
    inner!(ItemPayloadKind, ItemField, ComparisonOperator, Predicate, PostfixStep);
    inner!(docent_rules::filter::ReferenceComparison, docent_proto::internal::reasons::ExplainedHistory);
    inner!(UnaryOperator, BinaryOperator, FormulaStep);
    let name = std::any::type_name::<T>();
    let (root, _) = tracer.trace_simple_type::<T>().unwrap_or_else(|error| panic!("{name}: {error}"));
    let registry = tracer.registry().unwrap_or_else(|error| panic!("{name}: {error:?}"));

    let mut lines = BTreeSet::from([format!("value {}", describe_type(&root))]);
    for (name, container) in &registry {
        if parse_added_field(name).is_none() {
            lines.extend(describe_container(name, container));
            lines.extend(describe_added_fields(name, container, &registry));
        }
    }
    lines
}

/// The parameters of a `codec::AddedField`.
struct FieldNumber {
    format: u8,
    number: usize,
}

/// Parses the name of the newtype as which an added field is traced. Returns `None` for any other type.
fn parse_added_field(type_name: &str) -> Option<FieldNumber> {
    let (_, rest) = type_name.split_once("AddedField<")?;
    let (parameters, _) = rest.split_once('>')?;
    let (format, number) = parameters.split_once(", ")?;
    Some(FieldNumber { format: format.parse().ok()?, number: number.parse().ok()? })
}

fn is_original_field(field: &&Named<Format>) -> bool {
    parse_added_field(&describe_type(&field.value)).is_none()
}

/// Returns one line for each added field of a struct or of an enum's variants. Panics if a number is used twice.
fn describe_added_fields(name: &str, container: &ContainerFormat, registry: &Registry) -> Vec<String> {
    let mut messages = Vec::new();
    match container {
        ContainerFormat::Struct(fields) => messages.push((name.to_owned(), fields)),
        ContainerFormat::Enum(variants) => {
            for variant in variants.values() {
                if let VariantFormat::Struct(fields) = &variant.value {
                    messages.push((format!("{name}::{}", variant.name), fields));
                }
            }
        }
        _ => {}
    }

    let mut lines = Vec::new();
    for (message, fields) in messages {
        let mut used_numbers: BTreeSet<usize> = (0..=fields.iter().filter(is_original_field).count()).collect();
        for field in fields {
            let type_name = describe_type(&field.value);
            let Some(FieldNumber { format, number }) = parse_added_field(&type_name) else { continue };
            assert!(used_numbers.insert(number), "{message}.{} has the number {number}, which is taken", field.name);
            assert!(!PACKED_TYPES.contains(&name), "{name} is always packed, and cannot have added fields");
            let ContainerFormat::NewTypeStruct(value) = &registry[&type_name] else { unreachable!("{type_name}") };
            lines.push(format!("field {message} {number:02} {}: {} since {format}", field.name, describe_type(value)));
        }
    }
    lines
}

/// Returns one line for a struct, or one for each variant of an enum.
fn describe_container(name: &str, container: &ContainerFormat) -> Vec<String> {
    let contents = match container {
        ContainerFormat::UnitStruct => String::new(),
        ContainerFormat::NewTypeStruct(inner) => format!("({})", describe_type(inner)),
        ContainerFormat::TupleStruct(elements) => describe_tuple(elements),
        ContainerFormat::Struct(fields) => describe_fields(fields),
        ContainerFormat::Enum(variants) => {
            return variants.iter().map(|(index, variant)| describe_variant(name, *index, variant)).collect();
        }
    };
    vec![format!("struct {name}{contents}")]
}

fn describe_variant(enum_name: &str, index: u32, variant: &Named<VariantFormat>) -> String {
    let contents = match &variant.value {
        VariantFormat::Unit => String::new(),
        VariantFormat::NewType(inner) => format!("({})", describe_type(inner)),
        VariantFormat::Tuple(elements) => describe_tuple(elements),
        VariantFormat::Struct(fields) => describe_fields(fields),
        VariantFormat::Variable(_) => panic!("{enum_name}::{} was not traced", variant.name),
    };
    format!("enum {enum_name} {index:02} {}{contents}", variant.name)
}

fn describe_fields(fields: &[Named<Format>]) -> String {
    let fields = fields.iter().filter(is_original_field);
    let fields = fields.map(|field| format!("{}: {}", field.name, describe_type(&field.value)));
    format!(" {{ {} }}", fields.collect::<Vec<_>>().join(", "))
}

fn describe_tuple(elements: &[Format]) -> String {
    format!("({})", elements.iter().map(describe_type).collect::<Vec<_>>().join(", "))
}

fn describe_type(format: &Format) -> String {
    match format {
        // `codec::byte_string` keeps the encoding of a list.
        Format::TypeName(name) if name == "docent::byte_string" => "[u8]".to_owned(),
        Format::TypeName(name) => name.clone(),
        Format::Option(inner) => format!("Option<{}>", describe_type(inner)),
        Format::Seq(element) => format!("[{}]", describe_type(element)),
        Format::Map { key, value } => format!("Map<{}, {}>", describe_type(key), describe_type(value)),
        Format::Tuple(elements) => describe_tuple(elements),
        Format::TupleArray { content, size } => format!("[{}; {size}]", describe_type(content)),
        primitive => format!("{primitive:?}").to_lowercase(),
    }
}

/// Describes every layout that is stored or sent between members.
fn current_layouts() -> BTreeSet<String> {
    let layouts = [
        // The coordinators' commands, outcomes and snapshots. The snapshots include the cluster metadata.
        layout::<CoordinatorCommand>(),
        layout::<CoordinatorOutcome>(),
        layout::<CoordinatorState>(),
        layout::<docent_types::metadata::PackedMetadata>(),
        // The shards' logs and records.
        layout::<UserCommand>(),
        layout::<UserOutcome>(),
        layout::<ItemCommand>(),
        layout::<ItemOutcome>(),
        layout::<UserRecord>(),
        layout::<docent_types::legacy::FlatRecord<'static>>(),
        layout::<docent_types::append::FoldState>(),
        layout::<ItemRecord>(),
        layout::<ErasedRecord>(),
        layout::<DeletedRecord>(),
        layout::<UndoRecord>(),
        layout::<docent_shard::items::import::store_rows::StoreRecord>(),
        layout::<docent_shard::writes::late_writes::SlotWriteTimes>(),
        layout::<SplitRecord>(),
        layout::<(docent_shard::users::purge::PurgeRecord, docent_types::purge::ReceiptRecord)>(),
        layout::<(MergeActivity, MergeState)>(),
        layout::<(
            docent_shard::users::recommendation_store::RecommendationWindow,
            docent_types::recommendation_store::RecommendationWithEvents,
            docent_types::experiment::results::ExperimentCounts,
        )>(),
        // Messages. A shard's responses are traced in parts, because the tracer confuses their different `Result`
        // types.
        layout::<coordinator::CoordinatorRequest>(),
        layout::<coordinator::CoordinatorResponse>(),
        layout::<docent_proto::internal::metadata_stream::MetadataChunk>(),
        layout::<shard::ShardRequest>(),
        layout::<(User, shard::UserState, shard::ShardHits, ItemState, shard::ReplicaLog, shard::RestoreStatus)>(),
        layout::<docent_proto::internal::audience::AudienceScanPage>(),
        layout::<experiment::traffic::TrafficSample>(),
        layout::<docent_types::history_items::HistoryItems>(),
        layout::<docent_types::results::ShardResults>(),
        layout::<docent_types::query::HidingEvent>(),
        layout::<docent_proto::internal::statistics::NodeStatistics>(),
        layout::<docent_proto::internal::collector::UnusedTotal>(),
        layout::<docent_proto::internal::held_lists::StoreHeldListsRequest>(),
        layout::<docent_proto::internal::list_changes::ListChanges>(),
        layout::<docent_proto::internal::text_encoders::EncoderRequest>(),
        layout::<docent_proto::internal::text_encoders::EncodingProgress>(),
        layout::<docent_proto::internal::comparison::ComparisonRequest>(),
        layout::<docent_proto::internal::comparison::ComparedUserPage>(),
        // Types that messages carry as opaque bytes.
        layout::<(Vec<f32>, GraphQuery)>(),
        layout::<ItemPayloadKind>(),
        layout::<BoostFormula>(),
        layout::<(ScanFilter, PageCursor, shard::FoldInResponse, shard::RerankFeatures)>(),
        layout::<shard::ExportShardRequest>(),
        layout::<shard::ExportPage>(),
        layout::<docent_proto::internal::parts::StorePartRequest>(),
        // The encrypted pages of backups and erasure lists.
        layout::<docent_types::backup::BackupRecords>(),
        layout::<docent_types::backup::ErasureListEntry>(),
        layout::<docent_types::backup::serving::ServingRecord>(),
    ];
    layouts.into_iter().flatten().collect()
}

#[test]
fn released_layouts_are_unchanged_and_additions_have_a_new_format() {
    let current = current_layouts();
    if std::env::var_os(RECORD_VARIABLE).is_some() {
        let lines: String = current.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(RELEASED_LAYOUTS, format!("format {FORMAT_VERSION}\n{lines}")).unwrap();
    }
    let text = std::fs::read_to_string(RELEASED_LAYOUTS).unwrap();
    let mut lines = text.lines();
    let released_format: u8 = lines.next().unwrap().strip_prefix("format ").unwrap().parse().unwrap();
    let released: BTreeSet<String> = lines.map(str::to_owned).collect();

    let changed: Vec<&String> = released.difference(&current).collect();
    let added: Vec<&String> = current.difference(&released).collect();
    assert!(
        changed.is_empty(),
        "the last release could not read these layouts any more: {changed:#?}\nThe new ones are {added:#?}\n\
         See docs/design/formats-and-upgrades.md#layouts-only-grow for the ways to add to a layout."
    );
    assert!(
        added.is_empty() || FORMAT_VERSION > released_format,
        "these layouts are new since the last release: {added:#?}\nRaise FORMAT_VERSION in cluster/types/src/codec.rs, \
         and write them only if `ClusterMetadata::format` allows it."
    );
    for line in added.iter().filter(|line| line.starts_with("field ")) {
        assert!(line.ends_with(&format!(" since {FORMAT_VERSION}")), "a new field needs the newest format: {line}");
    }
}

#[test]
fn a_write_has_the_bytes_of_the_first_release() {
    let shard = ShardId::in_default_collection(Keyspace::Users, 300);
    let command = UserCommand::DeleteUser { user_id: UserId::new("u").unwrap(), erased_ms: 1, max_valid_time_ms: None };
    let request = shard::ShardRequest::WriteUsers { shard, command };
    assert_eq!(*request.encode(), *b"\x21\x00\x00\xac\x02\x06\x07default\x01u\x02");
}

#[test]
fn an_added_field_is_recorded_with_its_number_type_and_format() {
    assert!(layout::<ItemRecord>().contains("field ItemRecord 03 taken_down_ms: Option<i64> since 34"));
}

#[test]
#[should_panic(expected = "has the number 1, which is taken")]
fn a_reused_field_number_is_noticed() {
    #[derive(Deserialize)]
    struct ReusedNumber {
        _original: u32,
        #[serde(with = "FieldSince34::<1>")]
        _added: Option<u32>,
    }
    layout::<ReusedNumber>();
}
