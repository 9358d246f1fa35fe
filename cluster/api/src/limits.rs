//! Adds the limits of single fields and parameters to the OpenAPI document, from the constants that the server
//! enforces.
//!
//! The attributes of utoipa take only literals, which could drift from those constants, and its types lack keywords
//! such as `not`. The limits are therefore added to the document's JSON.

use crate::conditions::{has, if_present, validation_only};
use crate::document::JSON;
use crate::patterns;
use crate::serde_names;
use crate::uploads::{MAX_CHUNK_BYTES, MAX_DELIMITER_BYTES, MAX_FILE_NAME_BYTES};
use docent_types::anonymity::MAX_ANONYMITY_THRESHOLD;
use docent_types::api_key::{ApiKeyKind, BOOTSTRAP_KEY_NAME, MAX_RATE_LIMIT, Role};
use docent_types::audience::{MAX_AUDIENCE_PAGE_USERS, MAX_AUDIENCE_SCAN_MS, MAX_AUDIENCE_SIZE};
use docent_types::comparison::{MAX_CANDIDATES, MAX_COMPARED_USERS, MIN_CANDIDATES};
use docent_types::context::LOCATION_KEY;
use docent_types::experiment::{MAX_ARM_WEIGHT, MAX_ARMS};
use docent_types::guest::MAX_GUEST_IDS;
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::import::MAX_IMPORTS;
use docent_types::limits::{
    MAX_ATTRIBUTE_BYTES, MAX_ATTRIBUTES, MAX_BASKET_SIZE, MAX_BATCH_QUERIES, MAX_BATCH_SIZE, MAX_BLOCKS,
    MAX_CATEGORIES, MAX_CATEGORY_BYTES, MAX_COLLECTION_NAME_BYTES, MAX_CONTEXT_ENTRIES, MAX_DESCRIPTION_BYTES,
    MAX_EVENT_ID_BYTES, MAX_EXCLUDED_ITEMS, MAX_ID_BYTES, MAX_NAME_BYTES, MAX_PENDING_EVENTS, MAX_REQUEST_EVENT_TYPES,
    MAX_RESPONSE_ITEMS, MAX_ROWS, MAX_STORED_DAYS, MAX_STORED_ITEMS, MAX_STORED_RECOMMENDATIONS, MAX_TEXT_BYTES,
};
use docent_types::listing::MAX_TITLE_QUERY_BYTES;
use docent_types::model_import::{
    MAX_IMPORTED_DIM, MAX_IMPORTED_VALUE, MAX_MODEL_CHUNK_BYTES, MAX_MODEL_CHUNKS, MAX_SAMPLE_FEATURES,
    MAX_SOURCE_BYTES,
};
use docent_types::request_options::{AllowedValues, REQUEST_OPTIONS, RequestOption};
use docent_types::results::MAX_RESULT_ROWS;
use docent_types::retention::MAX_KEEP_DAYS;
use docent_types::rules::{
    BOOST_FACTORS, MAX_BOOSTS, MAX_CAP_POSITIONS, MAX_CAPS, MAX_CONDITION_BYTES, MAX_FILTER_BYTES, MAX_FILTER_RULES,
    MAX_PINS, MAX_RESERVES, MAX_SCENARIOS, RESERVE_SHARES,
};
use docent_types::schema::collector::MAX_TRACKED_NAME_BYTES;
use docent_types::schema::feature::{MAX_FEATURES, MAX_WINDOW_DAYS};
use docent_types::schema::orders::{AmountMeaning, MAX_ORDER_ANSWERS, StatusMeaning};
use docent_types::schema::{MAX_ANCILLARY_ITEMS, MAX_HIDE_DAYS, MAX_TYPES};
use docent_types::study::{MAX_CHOICES, MAX_DIMENSIONS, MAX_TRIALS, METRICS};
use docent_types::value_list::MAX_ITEMS_PER_VALUE;
use serde_json::{Value, json};

use Limit::{
    All, AtLeast, BuiltPattern, Choice, Each, Entries, FiniteF32, Integer, Keys, Keywords, Number, Pattern, ReadOnly,
    Text, Unique,
};

/// The largest number that rounds to 0 as an `f32`, which is 2 to the power of -150.
pub(crate) const LARGEST_F32_UNDERFLOW: f64 = f32::from_bits(1) as f64 / 2.0;
/// The smallest number that rounds to infinity as an `f32`. It lies half a step above the largest finite one.
const SMALLEST_F32_OVERFLOW: f64 = f32::MAX as f64 + (f32::MAX - f32::MAX.next_down()) as f64 / 2.0;

/// The most origins, and the most scenarios, to which a key can be limited.
const MAX_KEY_SCOPE_ENTRIES: usize = 32;
/// The field and query parameter whose limit is a setting of the node.
const DEADLINE_FIELD: &str = "deadline_ms";

/// The limits that are settings of the node that serves the document.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    /// The setting `gateway.deadline_ms_default`.
    pub default_deadline_ms: u64,
    /// The setting `gateway.deadline_ms_max`.
    pub max_deadline_ms: u64,
    /// Whether the query port refuses requests without a key.
    pub are_keys_required: bool,
}

impl NodeLimits {
    /// Returns the limit of `deadline_ms`, which is both a field and a query parameter.
    fn deadline_limit(self) -> Limit {
        Integer(0, u32::try_from(self.max_deadline_ms).unwrap_or(u32::MAX))
    }

    fn deadline_description(self) -> String {
        format!(
            "Time limit in milliseconds, at most {} on this node (`gateway.deadline_ms_max`). Default: {} \
             (`gateway.deadline_ms_default`).",
            self.max_deadline_ms, self.default_deadline_ms
        )
    }
}

/// A limit of a value. Minimums and maximums are inclusive.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Integer(u32, u32),
    /// An unsigned integer whose maximum is that of its type.
    AtLeast(u32),
    Number(f64, f64),
    /// The bytes of a string. JSON Schema counts characters, so it is more lenient for text that is not ASCII.
    Text(usize, usize),
    /// The entries of a list or a map.
    Entries(usize, usize),
    /// A number that is stored as a finite `f32`.
    FiniteF32,
    /// A field that responses have, and that a request need not send.
    ReadOnly,
    /// A list without two equal entries.
    Unique,
    /// A regular expression from [`patterns`].
    Pattern(&'static str),
    /// A regular expression that is built from constants.
    BuiltPattern(fn() -> String),
    /// One of some words.
    Choice(fn() -> Vec<&'static str>),
    /// The limit of each entry of a list, or of each value of a map.
    Each(&'static Limit),
    /// The limit of each key of a map.
    Keys(&'static Limit),
    /// Several limits at once.
    All(&'static [Limit]),
    /// Any other keywords of JSON Schema, as an object.
    Keywords(fn() -> Value),
}

/// The name of an event type or an attribute, which may have any characters.
const LABEL: Limit = Text(1, MAX_NAME_BYTES);
/// The name of a scenario, a schedule, a study, an experiment, an arm or a key.
const NAME: Limit = All(&[LABEL, Pattern(patterns::NAME)]);
const COLLECTION_NAME: Limit = All(&[Text(1, MAX_COLLECTION_NAME_BYTES), Pattern(patterns::COLLECTION_NAME)]);
/// A field or an attribute of items by which a rule groups them.
const ITEM_FIELD: Limit = All(&[LABEL, Keywords(|| not_matching(patterns::FILTER_ONLY_NAME))]);
/// A session whose visitor gets a list. Its id becomes part of a user id.
const SESSION_ID: Limit = Text(1, MAX_ID_BYTES - SESSION_USER_PREFIX.len());
const TIME_FROM_1970: Limit = Keywords(|| json!({"minimum": 0, "pattern": patterns::YEAR_FROM_1970}));
/// The real maximum of `at` moves with the clock.
const REQUEST_TIME: Limit = All(&[TIME_FROM_1970, Keywords(|| json!({"maximum": i64::MAX}))]);
const ATTRIBUTE_NAMES: Limit = All(&[Entries(0, MAX_ATTRIBUTES), Keys(&LABEL)]);
const ITEM_ATTRIBUTE_VALUES: Limit = Each(&Text(0, MAX_ATTRIBUTE_BYTES));
const USER_ATTRIBUTES: Limit = All(&[ATTRIBUTE_NAMES, ITEM_ATTRIBUTE_VALUES]);
const EVENT_CONTEXT: Limit = All(&[Entries(0, MAX_CONTEXT_ENTRIES), Keys(&LABEL), Each(&Text(0, MAX_TEXT_BYTES))]);
const CATEGORY: Limit = Text(1, MAX_CATEGORY_BYTES);
const CATEGORIES: Limit = All(&[Entries(0, MAX_CATEGORIES), Each(&CATEGORY)]);
const ITEMS_WITH_IDS: Limit = All(&[Entries(0, MAX_BATCH_SIZE), Each(&Keywords(|| has("item_id")))]);
const USER_VECTOR: Limit = All(&[Entries(1, MAX_IMPORTED_DIM as usize), Each(&Keywords(imported_value_range))]);
const EVENT_TYPES: Limit = All(&[Entries(0, MAX_TYPES), Each(&LABEL)]);
const DECLARATIONS: Limit = All(&[Entries(0, MAX_TYPES), Keys(&LABEL)]);
/// A candidate's items cannot get the type `user` either.
const CANDIDATE_ATTRIBUTES: Limit = All(&[DECLARATIONS, Each(&BuiltPattern(patterns::user_attribute_type))]);
const CURRENCY: Limit = Pattern(patterns::CURRENCY);
const ORDER_ANSWERS: Limit = All(&[Entries(0, MAX_ORDER_ANSWERS), Keys(&Text(1, MAX_ID_BYTES))]);
const STATUS_MEANINGS: Limit = Each(&Choice(|| serde_names::for_type::<StatusMeaning>().into()));
const AMOUNT_MEANINGS: Limit = Each(&Choice(|| serde_names::for_type::<AmountMeaning>().into()));
const PROPERTY_PATH: Limit = All(&[Text(1, MAX_TRACKED_NAME_BYTES), Pattern(patterns::PROPERTY_PATH)]);
const ORIGIN: Limit = All(&[
    Text(1, MAX_ID_BYTES),
    BuiltPattern(patterns::origin),
    Keywords(|| not_matching(patterns::ORIGIN_WITH_DEFAULT_PORT)),
]);
const FILE_CHUNK: Limit = All(&[Text(4, 4 * MAX_CHUNK_BYTES.div_ceil(3)), Pattern(patterns::BASE64)]);

/// Returns the range of the numbers that are within the limit of imported values once they are rounded to an `f32`.
fn imported_value_range() -> Value {
    let bound = f64::from(MAX_IMPORTED_VALUE).midpoint(MAX_IMPORTED_VALUE.next_up().into());
    json!({"exclusiveMinimum": -bound, "exclusiveMaximum": bound})
}

/// The name of a schema, the name of one of its fields, and that field's limit.
pub(crate) const FIELD_LIMITS: &[(&str, &str, Limit)] = &[
    ("IngestEventsRequest", "events", Entries(0, MAX_BATCH_SIZE)),
    ("IngestEventsRequest", "impressions", Entries(0, MAX_BATCH_SIZE)),
    ("ListImpressions", "recommendation_id", Text(1, MAX_ID_BYTES)),
    ("ListImpressions", "item_ids", Entries(1, MAX_RESPONSE_ITEMS as usize)),
    ("ListImpressions", "positions", Each(&AtLeast(1))),
    ("IngestOrdersRequest", "orders", Entries(0, MAX_BATCH_SIZE)),
    ("Event", "type", LABEL),
    ("Event", "recommendation_id", Text(1, MAX_ID_BYTES)),
    ("Event", "position", AtLeast(1)),
    ("Event", "context", EVENT_CONTEXT),
    ("PutItemsRequest", "items", ITEMS_WITH_IDS),
    ("Item", "title", Text(0, MAX_TEXT_BYTES)),
    ("Item", "categories", CATEGORIES),
    ("Item", "description", Text(0, MAX_DESCRIPTION_BYTES)),
    ("Item", "attributes", All(&[ATTRIBUTE_NAMES, ITEM_ATTRIBUTE_VALUES])),
    ("ChangeItemsRequest", "items", ITEMS_WITH_IDS),
    ("ItemChange", "store_code", LABEL),
    ("ItemChange", "title", Text(0, MAX_TEXT_BYTES)),
    ("ItemChange", "categories", CATEGORIES),
    ("ItemChange", "description", Text(0, MAX_DESCRIPTION_BYTES)),
    ("ItemChange", "attributes", All(&[Keys(&LABEL), ITEM_ATTRIBUTE_VALUES])),
    ("PutUsersRequest", "users", Entries(0, MAX_BATCH_SIZE)),
    ("PutUserVectorsRequest", "vector_set", AtLeast(0)),
    ("PutUserVectorsRequest", "vectors", Entries(0, MAX_BATCH_SIZE)),
    ("UserVector", "vector", USER_VECTOR),
    ("RecommendRequest", "user_vector", USER_VECTOR),
    ("Profile", "attributes", USER_ATTRIBUTES),
    ("User", "attributes", USER_ATTRIBUTES),
    ("User", "blocks", Entries(0, MAX_BLOCKS)),
    ("User", "user_id", ReadOnly),
    ("User", "merged", ReadOnly),
    ("User", "opt_out_periods", ReadOnly),
    ("UserChange", "block", Entries(0, MAX_BLOCKS)),
    ("UserChange", "unblock", Entries(0, MAX_BLOCKS)),
    ("UserChange", "attributes", USER_ATTRIBUTES),
    ("EligibilityCheckUsers", "user_ids", Entries(0, MAX_AUDIENCE_PAGE_USERS)),
    ("BlockList", "item_ids", Entries(0, MAX_BLOCKS)),
    ("RecommendBatchRequest", "queries", Entries(0, MAX_BATCH_QUERIES)),
    ("RecommendRowsRequest", "rows", Entries(1, MAX_ROWS)),
    ("RecommendRowsRequest", "session_id", SESSION_ID),
    ("RecommendRequest", "event_types", All(&[Entries(1, MAX_REQUEST_EVENT_TYPES), Each(&LABEL)])),
    ("RecommendRequest", "item_ids", Entries(0, MAX_BASKET_SIZE)),
    ("RecommendRequest", "events", Entries(0, MAX_BASKET_SIZE)),
    ("RecommendRequest", "pending_events", Entries(0, MAX_PENDING_EVENTS)),
    ("RecommendRequest", "candidates", Entries(0, MAX_RESPONSE_ITEMS as usize)),
    ("RecommendRequest", "candidate_scores", Entries(0, MAX_RESPONSE_ITEMS as usize)),
    ("RecommendRequest", "context", All(&[EVENT_CONTEXT, Keywords(context_with_valid_place)])),
    ("RecommendRequest", "exclude_ids", Entries(0, MAX_EXCLUDED_ITEMS)),
    ("RecommendRequest", "boost", Entries(0, MAX_BOOSTS)),
    ("RecommendRequest", "pins", All(&[Entries(0, MAX_PINS), Unique])),
    ("RecommendRequest", "reserve", Entries(0, MAX_RESERVES)),
    ("RecommendRequest", "caps", Entries(0, MAX_CAPS)),
    ("RecommendRequest", "filters", Entries(0, MAX_FILTER_RULES)),
    ("RecommendRequest", "session_id", SESSION_ID),
    ("RecommendRequest", "category", CATEGORY),
    ("RecommendRequest", "text", Text(1, MAX_DESCRIPTION_BYTES)),
    ("ValuesRequest", "by", LABEL),
    ("ValuesRequest", "related_to", CATEGORY),
    ("ValuesRequest", "items_per_value", Integer(0, MAX_ITEMS_PER_VALUE)),
    ("RecommendRequest", "at", REQUEST_TIME),
    ("RecommendRequest", "scenario", NAME),
    ("RecommendRequest", "cursor", Pattern(patterns::CURSOR)),
    ("RecommendRequest", "session", Pattern(patterns::SESSION_TOKEN)),
    ("Scenario", "boost", Entries(0, MAX_BOOSTS)),
    ("Scenario", "pins", All(&[Entries(0, MAX_PINS), Unique])),
    ("Scenario", "reserve", Entries(0, MAX_RESERVES)),
    ("Scenario", "caps", Entries(0, MAX_CAPS)),
    ("Scenario", "filters", Entries(0, MAX_FILTER_RULES)),
    ("FilterRule", "filter", Text(1, MAX_FILTER_BYTES)),
    ("RuleCondition", "condition", Text(1, MAX_CONDITION_BYTES)),
    ("Boost", "filter", Text(1, MAX_FILTER_BYTES)),
    ("Boost", "factor", Number(*BOOST_FACTORS.start(), *BOOST_FACTORS.end())),
    ("Pin", "position", Integer(1, MAX_RESPONSE_ITEMS)),
    ("Reserve", "filter", Text(1, MAX_FILTER_BYTES)),
    ("Reserve", "count", Integer(1, MAX_RESPONSE_ITEMS)),
    ("Reserve", "share", Number(*RESERVE_SHARES.start(), *RESERVE_SHARES.end())),
    ("Cap", "by", ITEM_FIELD),
    ("Cap", "max", Integer(1, MAX_RESPONSE_ITEMS)),
    ("Cap", "within", Integer(1, MAX_CAP_POSITIONS)),
    ("ListScenariosResponse", "scenarios", Entries(0, MAX_SCENARIOS)),
    ("Schema", "revision", AtLeast(0)),
    ("Schema", "types", DECLARATIONS),
    ("Schema", "item_attributes", All(&[DECLARATIONS, Each(&BuiltPattern(patterns::item_attribute_type))])),
    ("Schema", "user_attributes", All(&[DECLARATIONS, Each(&BuiltPattern(patterns::user_attribute_type))])),
    ("Schema", "features", All(&[Entries(0, MAX_FEATURES), Keys(&LABEL)])),
    ("Schema", "anonymity_threshold", Integer(1, MAX_ANONYMITY_THRESHOLD)),
    ("Schema", "default_keep_days", Integer(1, MAX_KEEP_DAYS)),
    ("Schema", "product_attribute", LABEL),
    ("Schema", "goal", LABEL),
    ("Schema", "currency", CURRENCY),
    ("Schema", "exchange_rates", All(&[Entries(0, MAX_TYPES), Keys(&CURRENCY)])),
    ("Schema", "time_zone", Text(1, MAX_ID_BYTES)),
    ("Schema", "order_statuses", All(&[ORDER_ANSWERS, STATUS_MEANINGS])),
    ("Schema", "order_amounts", All(&[ORDER_ANSWERS, AMOUNT_MEANINGS])),
    ("Schema", "guest_ids", All(&[Entries(0, MAX_GUEST_IDS), Each(&Text(1, MAX_ID_BYTES))])),
    ("Schema", "series", All(&[Entries(2, 2), Unique, Each(&LABEL)])),
    ("Schema", "ancillary_items", All(&[Entries(0, MAX_ANCILLARY_ITEMS), Keys(&Text(1, MAX_ID_BYTES))])),
    (
        "Schema",
        "collector",
        All(&[
            Entries(0, MAX_TYPES),
            Keys(&All(&[Text(1, MAX_TRACKED_NAME_BYTES), Pattern(patterns::TRACKED_EVENT_NAME)])),
        ]),
    ),
    ("CollectorMapping", "type", LABEL),
    ("CollectorMapping", "item", PROPERTY_PATH),
    ("CollectorMapping", "value", PROPERTY_PATH),
    ("EventType", "undoes", All(&[Entries(0, MAX_TYPES), Each(&LABEL)])),
    ("EventType", "keep_days", Integer(1, MAX_KEEP_DAYS)),
    ("EventType", "weight", All(&[FiniteF32, Keywords(|| json!({"exclusiveMinimum": LARGEST_F32_UNDERFLOW}))])),
    ("EventType", "scale", All(&[Unique, Each(&FiniteF32)])),
    ("EventType", "likes_from", FiniteF32),
    ("EventType", "dislikes_below", FiniteF32),
    ("EventType", "hides", All(&[Integer(1, MAX_HIDE_DAYS), BuiltPattern(patterns::hide_policy)])),
    ("DeclaredFeature", "days", Integer(1, MAX_WINDOW_DAYS)),
    ("DeclaredFeature", "scope", Pattern(patterns::FEATURE_SCOPE)),
    ("DeclaredFeature", "measure", Choice(|| vec!["count", "rate", "recency"])),
    ("RecommendationStoreSettings", "keep_days", Integer(1, MAX_STORED_DAYS)),
    ("RecommendationStoreSettings", "fatigue", Integer(0, MAX_STORED_RECOMMENDATIONS)),
    ("RecommendationStoreSettings", "purchases", All(&[Entries(1, MAX_TYPES), Each(&LABEL)])),
    ("StoredRecommendation", "items", Entries(0, MAX_STORED_ITEMS)),
    ("Impression", "position", AtLeast(1)),
    ("StartExperimentRequest", "arms", All(&[Entries(2, MAX_ARMS), Unique])),
    ("StartExperimentRequest", "purchase_types", EVENT_TYPES),
    ("StartExperimentRequest", "refund_types", EVENT_TYPES),
    ("StartExperimentRequest", "name", NAME),
    ("StartExperimentRequest", "scenario", NAME),
    ("StartExperimentRequest", "attribution_window", BuiltPattern(patterns::attribution_window)),
    ("ArmRequest", "weight", Integer(1, MAX_ARM_WEIGHT)),
    ("ArmRequest", "version", AtLeast(0)),
    ("ArmRequest", "name", NAME),
    ("ArmRequest", "scenario", NAME),
    ("ArmRequest", "schedule", NAME),
    ("SetScheduleRequest", "after_events", AtLeast(1)),
    ("SetScheduleRequest", "every", BuiltPattern(patterns::schedule_interval)),
    ("StartComparisonRequest", "candidates", Entries(MIN_CANDIDATES, MAX_CANDIDATES)),
    ("StartComparisonRequest", "cut", TIME_FROM_1970),
    ("StartComparisonRequest", "users_max", Integer(1, MAX_COMPARED_USERS)),
    ("ComparisonCandidate", "name", LABEL),
    ("ComparisonCandidate", "version", AtLeast(0)),
    (
        "ComparisonCandidate",
        "weights",
        All(&[DECLARATIONS, Each(&All(&[FiniteF32, Keywords(|| json!({"minimum": 0}))]))]),
    ),
    ("ComparisonCandidate", "item_attributes", CANDIDATE_ATTRIBUTES),
    ("ComparisonCandidate", "user_attributes", CANDIDATE_ATTRIBUTES),
    ("StartStudyRequest", "space", Entries(1, MAX_DIMENSIONS)),
    ("StartStudyRequest", "trials", Integer(1, MAX_TRIALS)),
    ("StartStudyRequest", "metric", Choice(|| METRICS.into())),
    ("SearchRangeSpec", "one_of", Entries(1, MAX_CHOICES)),
    ("Schedule", "after_events", AtLeast(1)),
    ("PreviewRequest", "version", AtLeast(0)),
    ("ExplainPreviewRequest", "version", AtLeast(0)),
    ("BasketEvent", "type", LABEL),
    ("BasketEvent", "value", FiniteF32),
    ("BasketEvent", "timestamp", TIME_FROM_1970),
    ("ChangePlacementRequest", "action", Choice(|| vec!["drain", "resume", "remove", "move", "split", "cancel"])),
    ("ChangePlacementRequest", "shard", BuiltPattern(patterns::shard_or_keyspace)),
    ("ChangePlacementRequest", "node", AtLeast(0)),
    ("ChangePlacementRequest", "from", AtLeast(0)),
    ("ChangePlacementRequest", "to", AtLeast(0)),
    ("CreateCollectionRequest", "name", COLLECTION_NAME),
    ("CreateCollectionRequest", "pseudonym_scope", COLLECTION_NAME),
    ("CreateCollectionRequest", "user_shards", Integer(1, 64)),
    ("CreateCollectionRequest", "item_shards", Integer(1, 64)),
    ("CollectionLimits", "requests_per_second", Integer(1, MAX_RATE_LIMIT)),
    ("CollectionLimits", "stored_bytes", AtLeast(1)),
    ("CollectionLimits", "model_bytes", AtLeast(1)),
    ("CollectionLimitsChange", "requests_per_second", Integer(1, MAX_RATE_LIMIT)),
    ("CollectionLimitsChange", "stored_bytes", AtLeast(1)),
    ("CollectionLimitsChange", "model_bytes", AtLeast(1)),
    ("CreateKeyRequest", "kind", Choice(key_kinds)),
    ("CreateKeyRequest", "roles", Each(&Choice(|| Role::ALL.map(Role::name).into()))),
    ("CreateKeyRequest", "name", All(&[NAME, Keywords(|| json!({"not": {"const": BOOTSTRAP_KEY_NAME}}))])),
    ("CreateKeyRequest", "expires_in", BuiltPattern(patterns::key_lifetime)),
    ("CreateKeyRequest", "rate_limit", Integer(1, MAX_RATE_LIMIT)),
    ("CreateKeyRequest", "origins", All(&[Entries(0, MAX_KEY_SCOPE_ENTRIES), Each(&ORIGIN)])),
    ("CreateKeyRequest", "scenarios", All(&[Entries(0, MAX_KEY_SCOPE_ENTRIES), Each(&NAME)])),
    ("CreateKeyRequest", "event_types", EVENT_TYPES),
    ("CreateKeyRequest", "attributes", All(&[Entries(0, MAX_CONTEXT_ENTRIES), Each(&LABEL)])),
    ("StartModelUploadRequest", "dim", Integer(1, MAX_IMPORTED_DIM as u32)),
    ("StartModelUploadRequest", "source", Text(0, MAX_SOURCE_BYTES)),
    ("StartModelUploadRequest", "trained_until", TIME_FROM_1970),
    ("ModelChunk", "index", Integer(0, MAX_MODEL_CHUNKS - 1)),
    ("ModelChunk", "ids", Entries(0, MAX_BATCH_SIZE)),
    ("ModelChunk", "data", All(&[Text(4, 4 * MAX_MODEL_CHUNK_BYTES.div_ceil(3)), Pattern(patterns::BASE64)])),
    ("ImportModelRequest", "chunks", Integer(1, MAX_MODEL_CHUNKS)),
    ("SetEncoderRequest", "chunks", Integer(1, MAX_MODEL_CHUNKS)),
    ("SetEncoderRequest", "upload", AtLeast(0)),
    ("RankerSamples", "features", Entries(1, MAX_SAMPLE_FEATURES)),
    ("RankerSamples", "rows", All(&[Entries(1, MAX_BATCH_SIZE), Each(&Entries(1, MAX_SAMPLE_FEATURES))])),
    ("RankerSamples", "scores", Entries(1, MAX_BATCH_SIZE)),
    ("UploadRequest", "data", FILE_CHUNK),
    ("UploadChunkRequest", "data", FILE_CHUNK),
    ("UndoImportRequest", "number", Integer(0, u32::MAX)),
    ("UploadedFile", "name", All(&[Text(1, MAX_FILE_NAME_BYTES), Pattern(patterns::FILE_NAME)])),
    ("UploadedFile", "size_bytes", AtLeast(1)),
    ("UploadedFile", "modified_ms", Keywords(|| json!({"minimum": i64::MIN, "maximum": i64::MAX}))),
    ("UploadOptions", "unrated", FiniteF32),
    ("UploadOptions", "delimiter", All(&[Text(0, MAX_DELIMITER_BYTES), Pattern(patterns::DELIMITER)])),
    ("UploadOptions", "encoding", BuiltPattern(patterns::encoding_name)),
    ("UploadOptions", "event_type", LABEL),
    ("UploadOptions", "statuses", STATUS_MEANINGS),
    ("UploadOptions", "amounts", AMOUNT_MEANINGS),
    ("UploadOptions", "time_format", Pattern("%")),
    ("UploadOptions", "context", Entries(0, MAX_BATCH_SIZE)),
    ("ListImportsResponse", "imports", Entries(0, MAX_IMPORTS)),
];

/// Returns the limit of a path, query or header parameter of the route with this id.
fn for_parameter(route_id: &str, name: &str) -> Option<Limit> {
    Some(match (route_id, name) {
        ("get_user_events", "n") => Integer(1, MAX_BATCH_SIZE as u32),
        ("get_audience", "n") => Integer(1, MAX_AUDIENCE_SIZE),
        ("get_audience", "scan_ms") => Integer(1, MAX_AUDIENCE_SCAN_MS),
        ("get_recommendation_history", "n") => Integer(1, MAX_STORED_RECOMMENDATIONS),
        ("get_results" | "get_results_csv", "limit") => Integer(1, MAX_RESULT_ROWS),
        ("get_results" | "get_results_csv", "from" | "to") => Keywords(|| json!({"format": "date"})),
        ("get_results" | "get_results_csv", "by") => Pattern("^(scenario|item|day)(,(scenario|item|day))*$"),
        (_, "id" | "user" | "item" | "user_id" | "item_id" | "order_id" | "prefix") => Text(1, MAX_ID_BYTES),
        ("get_collection" | "patch_collection" | "drop_collection" | "undrop_collection", "name" | "confirm") => {
            COLLECTION_NAME
        }
        (_, "keep") => BuiltPattern(patterns::drop_keep_time),
        (_, "title") => Text(1, MAX_TITLE_QUERY_BYTES),
        (_, "event_id" | "after") => Text(1, MAX_EVENT_ID_BYTES),
        (_, "session_id") => SESSION_ID,
        // The length of the query string limits their number long before `MAX_EXCLUDED_ITEMS` does.
        (_, "exclude_ids") => Each(&Text(1, MAX_ID_BYTES)),
        (_, "name" | "scenario") => NAME,
        (_, "category") => CATEGORY,
        (_, "event_types") => BuiltPattern(patterns::event_type_list),
        (_, "context.place") => All(&[Text(0, MAX_TEXT_BYTES), BuiltPattern(patterns::place)]),
        (_, "at") => REQUEST_TIME,
        (_, "job" | "version" | "upload" | "if_revision" | "if_live") | ("roll_back_model", "to") => AtLeast(0),
        (_, "cursor") => Pattern(patterns::CURSOR),
        (_, "session") => Pattern(patterns::SESSION_TOKEN),
        (_, "key_id") => Pattern(patterns::KEY_ID),
        (_, "token_id" | "receipt_id") => Pattern(patterns::RANDOM_ID),
        (_, "If-Match") => All(&[Pattern(patterns::ETAG), Keywords(|| json!({"examples": ["\"5f0c1e7a9b3d4c68\""]}))]),
        _ => return RequestOption::find(name).and_then(for_request_option),
    })
}

fn for_request_option(option: &RequestOption) -> Option<Limit> {
    match option.allowed {
        AllowedValues::Boolean | AllowedValues::Switch => None,
        AllowedValues::Integer { min, max } => Some(Integer(min, max)),
        AllowedValues::Number { min, max } => Some(Number(min, max)),
        AllowedValues::TimeWindow => Some(BuiltPattern(patterns::window)),
        AllowedValues::AttributeName => Some(ITEM_FIELD),
        AllowedValues::StoreCode => Some(LABEL),
        AllowedValues::FilterExpression => Some(Text(0, MAX_FILTER_BYTES)),
    }
}

/// Adds the limits of all fields to `schemas`, the named schemas of the document.
pub(crate) fn add_to_fields(schemas: &mut Value, node_limits: NodeLimits) {
    for (name, field, limit) in FIELD_LIMITS {
        limit.add_to_field(field_schema(schemas, name, field));
    }
    for option in REQUEST_OPTIONS {
        let Some(limit) = for_request_option(option) else { continue };
        for name in ["RecommendRequest", "Scenario"] {
            limit.add_to(field_schema(schemas, name, option.name));
        }
    }
    for name in ["RecommendRequest", "RecommendRowsRequest"] {
        node_limits.deadline_limit().add_to(field_schema(schemas, name, DEADLINE_FIELD));
    }
    field_schema(schemas, "RecommendRequest", DEADLINE_FIELD)["description"] =
        node_limits.deadline_description().into();
}

fn field_schema<'a>(schemas: &'a mut Value, name: &str, field: &str) -> &'a mut Value {
    let schema = schemas.pointer_mut(&format!("/{name}/properties/{field}"));
    schema.unwrap_or_else(|| panic!("there is a limit for {name}.{field}, but no such field"))
}

/// Adds the limits of the parameters of one route to its `operation` in the document.
pub(crate) fn add_to_operation(operation: &mut Value, route_id: &str, node_limits: NodeLimits) {
    for parameter in operation.get_mut("parameters").and_then(Value::as_array_mut).into_iter().flatten() {
        let name = parameter["name"].as_str().unwrap_or_default();
        if name == DEADLINE_FIELD {
            node_limits.deadline_limit().add_to(&mut parameter["schema"]);
            parameter["description"] = node_limits.deadline_description().into();
        } else if let Some(limit) = for_parameter(route_id, name) {
            limit.add_to(&mut parameter["schema"]);
        }
    }
    // The path names the item. The body may repeat its id, so that `PUT` accepts what `GET` returns.
    if matches!(route_id, "put_item" | "patch_item") {
        let body = &mut operation["requestBody"]["content"][JSON]["schema"];
        set_keywords(validation_only(body), if_present("item_id", json!({"readOnly": true})));
    }
}

fn not_matching(pattern: &str) -> Value {
    json!({"not": {"type": "string", "pattern": pattern}})
}

fn key_kinds() -> Vec<&'static str> {
    [ApiKeyKind::Secret, ApiKeyKind::Publishable, ApiKeyKind::Signing].map(ApiKeyKind::name).into()
}

/// Limits one key of a request's context. Under `properties`, it would make generated types more than a plain map.
fn context_with_valid_place() -> Value {
    let text = json!({"type": "string", "pattern": patterns::place()});
    let degrees = |max: i32| json!({"type": "number", "minimum": -max, "maximum": max});
    let numbers = json!({"type": "array", "prefixItems": [degrees(90), degrees(180)], "minItems": 2, "maxItems": 2});
    // A list of one string is stored as that string, and an empty list as an empty one.
    let text_in_list = json!({"type": "array", "items": text, "maxItems": 1});
    let place = if_present(LOCATION_KEY, json!({"anyOf": [text, numbers, text_in_list]}));
    json!({"dependentSchemas": {LOCATION_KEY: place}})
}

impl Limit {
    fn add_to_field(self, schema: &mut Value) {
        let is_reference_or_union = ["$ref", "oneOf", "anyOf"].iter().any(|keyword| schema.get(keyword).is_some());
        if is_reference_or_union { self.add_for_validators(schema) } else { self.add_to(schema) }
    }

    /// Adds the limit of a reference, a union or the entries of a list, where generators of types do not look. They
    /// would declare a type for it, whose name can displace a real one: the entries of `items` would become `Item`.
    fn add_for_validators(self, schema: &mut Value) {
        match self {
            Choice(_) | ReadOnly => self.add_to(schema),
            _ => self.add_to(validation_only(schema)),
        }
    }

    /// Sets the keywords that express this limit. Each of them applies only to values of its own type.
    fn add_to(self, schema: &mut Value) {
        let is_list = schema.get("items").is_some();
        match self {
            Integer(min, max) => set_keywords(schema, json!({"minimum": min, "maximum": max})),
            // utoipa describes unsigned integers with the signed formats, which end at half of their range.
            AtLeast(min) if schema["format"] == "int32" => {
                set_keywords(schema, json!({"format": "int64", "minimum": min, "maximum": u32::MAX}));
            }
            AtLeast(min) => set_keywords(schema, json!({"format": "uint64", "minimum": min, "maximum": u64::MAX})),
            Number(min, max) => set_keywords(schema, json!({"minimum": min, "maximum": max})),
            Text(min, max) => set_size(schema, "Length", min, max),
            Entries(min, max) => set_size(schema, if is_list { "Items" } else { "Properties" }, min, max),
            FiniteF32 => {
                schema["format"] = "double".into();
                schema["exclusiveMinimum"] = (-SMALLEST_F32_OVERFLOW).into();
                schema["exclusiveMaximum"] = SMALLEST_F32_OVERFLOW.into();
            }
            ReadOnly => schema["readOnly"] = true.into(),
            Unique => schema["uniqueItems"] = true.into(),
            Pattern(pattern) => schema["pattern"] = pattern.into(),
            BuiltPattern(build) => schema["pattern"] = build().into(),
            Choice(list_words) => {
                let is_nullable = schema["type"].as_array().is_some_and(|types| types.contains(&"null".into()));
                let words = list_words().into_iter().map(Value::from);
                schema["enum"] = words.chain(is_nullable.then_some(Value::Null)).collect();
            }
            Each(limit) if is_list => limit.add_for_validators(&mut schema["items"]),
            Each(limit) => limit.add_to_field(&mut schema["additionalProperties"]),
            Keys(limit) => limit.add_to(&mut schema["propertyNames"]),
            All(limits) => limits.iter().for_each(|limit| limit.add_to(schema)),
            Keywords(build) => set_keywords(schema, build()),
        }
    }
}

/// Sets the maximum of a size such as `Length`, and its minimum unless that is 0.
fn set_size(schema: &mut Value, size: &str, min: usize, max: usize) {
    if min > 0 {
        schema[format!("min{size}")] = min.into();
    }
    schema[format!("max{size}")] = max.into();
}

fn set_keywords(schema: &mut Value, keywords: Value) {
    let Value::Object(keywords) = keywords else { return };
    for (keyword, value) in keywords {
        schema[keyword] = value;
    }
}
