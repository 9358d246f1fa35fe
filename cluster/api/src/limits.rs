//! Adds limits to the OpenAPI document, from the constants that the server enforces.
//!
//! The attributes of utoipa take only literals, which could drift from those constants. Ids, request options and
//! training settings are not listed here, because their schemas are built by hand and include their limits.

use docent_types::anonymity::MAX_ANONYMITY_THRESHOLD;
use docent_types::audience::{MAX_AUDIENCE_PAGE_USERS, MAX_AUDIENCE_SCAN_MS, MAX_AUDIENCE_SIZE};
use docent_types::experiment::{MAX_ARM_WEIGHT, MAX_ARMS};
use docent_types::import::MAX_IMPORTS;
use docent_types::limits::{
    MAX_ATTRIBUTES, MAX_BASKET_SIZE, MAX_BATCH_QUERIES, MAX_BATCH_SIZE, MAX_BLOCKS, MAX_BUY_AGAIN_TYPES,
    MAX_CATEGORIES, MAX_DESCRIPTION_BYTES, MAX_EXCLUDED_ITEMS, MAX_ID_BYTES, MAX_NAME_BYTES, MAX_RESPONSE_ITEMS,
    MAX_ROWS, MAX_STORED_DAYS, MAX_STORED_ITEMS, MAX_STORED_RECOMMENDATIONS, MAX_TEXT_BYTES,
};
use docent_types::retention::MAX_KEEP_DAYS;
use docent_types::rules::{
    BOOST_FACTORS, MAX_BOOSTS, MAX_CAP_POSITIONS, MAX_CAPS, MAX_FILTER_BYTES, MAX_PINS, MAX_RESERVES, MAX_SCENARIOS,
    RESERVE_SHARES,
};
use docent_types::schema::MAX_TYPES;
use docent_types::schema::collector::MAX_TRACKED_NAME_BYTES;
use docent_types::schema::feature::{MAX_FEATURES, MAX_WINDOW_DAYS};
use docent_types::study::{MAX_CHOICES, MAX_DIMENSIONS, MAX_TRIALS};
use utoipa::openapi::{RefOr, Schema};

use Limit::{AtLeast, Entries, Integer, Number, Text};

/// The limits that are settings of the node that serves the document.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    /// The setting `gateway.deadline_ms_default`.
    pub default_deadline_ms: u64,
    /// The setting `gateway.deadline_ms_max`.
    pub max_deadline_ms: u64,
}

impl NodeLimits {
    /// Returns the limit of `deadline_ms`, which is both a field and a query parameter.
    pub(crate) fn deadline_limit(self) -> Limit {
        Integer(0, u32::try_from(self.max_deadline_ms).unwrap_or(u32::MAX))
    }

    pub(crate) fn deadline_description(self) -> String {
        format!(
            "Time limit in milliseconds, at most {} on this node (`gateway.deadline_ms_max`). Default: {} \
             (`gateway.deadline_ms_default`).",
            self.max_deadline_ms, self.default_deadline_ms
        )
    }
}

/// The inclusive minimum and maximum of a value or of its size.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Integer(u32, u32),
    /// An integer without a maximum of its own.
    AtLeast(u32),
    Number(f64, f64),
    /// The bytes of a string. JSON Schema counts characters, so it is more lenient for text that is not ASCII.
    Text(usize, usize),
    /// The entries of a list or a map.
    Entries(usize, usize),
}

/// The name of a schema, the name of one of its fields, and that field's limit.
pub(crate) const FIELD_LIMITS: &[(&str, &str, Limit)] = &[
    ("IngestEventsRequest", "events", Entries(0, MAX_BATCH_SIZE)),
    ("Event", "type", Text(1, MAX_NAME_BYTES)),
    ("Event", "recommendation_id", Text(1, MAX_ID_BYTES)),
    ("Event", "position", AtLeast(1)),
    ("Event", "context", Entries(0, MAX_ATTRIBUTES)),
    ("PutItemsRequest", "items", Entries(0, MAX_BATCH_SIZE)),
    ("Item", "title", Text(0, MAX_TEXT_BYTES)),
    ("Item", "categories", Entries(0, MAX_CATEGORIES)),
    ("Item", "description", Text(0, MAX_DESCRIPTION_BYTES)),
    ("Item", "attributes", Entries(0, MAX_ATTRIBUTES)),
    ("ChangeItemsRequest", "items", Entries(0, MAX_BATCH_SIZE)),
    ("ItemChange", "title", Text(0, MAX_TEXT_BYTES)),
    ("ItemChange", "categories", Entries(0, MAX_CATEGORIES)),
    ("ItemChange", "description", Text(0, MAX_DESCRIPTION_BYTES)),
    ("PutUsersRequest", "users", Entries(0, MAX_BATCH_SIZE)),
    ("Profile", "attributes", Entries(0, MAX_ATTRIBUTES)),
    ("User", "attributes", Entries(0, MAX_ATTRIBUTES)),
    ("User", "blocks", Entries(0, MAX_BLOCKS)),
    ("UserChange", "block", Entries(0, MAX_BLOCKS)),
    ("UserChange", "unblock", Entries(0, MAX_BLOCKS)),
    ("EligibilityCheckUsers", "user_ids", Entries(0, MAX_AUDIENCE_PAGE_USERS)),
    ("BlockList", "item_ids", Entries(0, MAX_BLOCKS)),
    ("RecommendBatchRequest", "queries", Entries(0, MAX_BATCH_QUERIES)),
    ("RecommendRowsRequest", "rows", Entries(1, MAX_ROWS)),
    ("RecommendRowsRequest", "context", Entries(0, MAX_ATTRIBUTES)),
    ("RecommendRequest", "event_types", Entries(1, MAX_BUY_AGAIN_TYPES)),
    ("RecommendRequest", "item_ids", Entries(0, MAX_BASKET_SIZE)),
    ("RecommendRequest", "events", Entries(0, MAX_BASKET_SIZE)),
    ("RecommendRequest", "candidates", Entries(0, MAX_RESPONSE_ITEMS as usize)),
    ("RecommendRequest", "context", Entries(0, MAX_ATTRIBUTES)),
    ("RecommendRequest", "exclude_ids", Entries(0, MAX_EXCLUDED_ITEMS)),
    ("RecommendRequest", "boost", Entries(0, MAX_BOOSTS)),
    ("RecommendRequest", "pins", Entries(0, MAX_PINS)),
    ("RecommendRequest", "reserve", Entries(0, MAX_RESERVES)),
    ("RecommendRequest", "caps", Entries(0, MAX_CAPS)),
    ("Scenario", "boost", Entries(0, MAX_BOOSTS)),
    ("Scenario", "pins", Entries(0, MAX_PINS)),
    ("Scenario", "reserve", Entries(0, MAX_RESERVES)),
    ("Scenario", "caps", Entries(0, MAX_CAPS)),
    ("Boost", "filter", Text(0, MAX_FILTER_BYTES)),
    ("Boost", "factor", Number(*BOOST_FACTORS.start(), *BOOST_FACTORS.end())),
    ("Pin", "position", Integer(1, MAX_RESPONSE_ITEMS)),
    ("Reserve", "filter", Text(0, MAX_FILTER_BYTES)),
    ("Reserve", "count", Integer(1, MAX_RESPONSE_ITEMS)),
    ("Reserve", "share", Number(*RESERVE_SHARES.start(), *RESERVE_SHARES.end())),
    ("Cap", "by", Text(1, MAX_NAME_BYTES)),
    ("Cap", "max", Integer(1, MAX_RESPONSE_ITEMS)),
    ("Cap", "within", Integer(1, MAX_CAP_POSITIONS)),
    ("ListScenariosResponse", "scenarios", Entries(0, MAX_SCENARIOS)),
    ("Schema", "types", Entries(0, MAX_TYPES)),
    ("Schema", "item_attributes", Entries(0, MAX_TYPES)),
    ("Schema", "user_attributes", Entries(0, MAX_TYPES)),
    ("Schema", "features", Entries(0, MAX_FEATURES)),
    ("Schema", "anonymity_threshold", Integer(1, MAX_ANONYMITY_THRESHOLD)),
    ("Schema", "default_keep_days", Integer(1, MAX_KEEP_DAYS)),
    ("Schema", "product_attribute", Text(1, MAX_NAME_BYTES)),
    ("Schema", "collector", Entries(0, MAX_TYPES)),
    ("CollectorMapping", "type", Text(1, MAX_NAME_BYTES)),
    ("CollectorMapping", "item", Text(1, MAX_TRACKED_NAME_BYTES)),
    ("CollectorMapping", "value", Text(1, MAX_TRACKED_NAME_BYTES)),
    ("EventType", "keep_days", Integer(1, MAX_KEEP_DAYS)),
    ("DeclaredFeature", "days", Integer(1, MAX_WINDOW_DAYS)),
    ("RecommendationStoreSettings", "keep_days", Integer(1, MAX_STORED_DAYS)),
    ("RecommendationStoreSettings", "fatigue", Integer(0, MAX_STORED_RECOMMENDATIONS)),
    ("RecommendationStoreSettings", "purchases", Entries(1, MAX_TYPES)),
    ("StoredRecommendation", "items", Entries(0, MAX_STORED_ITEMS)),
    ("Impression", "position", AtLeast(1)),
    ("StartExperimentRequest", "arms", Entries(2, MAX_ARMS)),
    ("StartExperimentRequest", "purchase_types", Entries(0, MAX_TYPES)),
    ("StartExperimentRequest", "refund_types", Entries(0, MAX_TYPES)),
    ("ArmRequest", "weight", Integer(1, MAX_ARM_WEIGHT)),
    ("SetScheduleRequest", "after_events", AtLeast(1)),
    ("StartStudyRequest", "space", Entries(1, MAX_DIMENSIONS)),
    ("StartStudyRequest", "trials", Integer(1, MAX_TRIALS)),
    ("SearchRangeSpec", "one_of", Entries(1, MAX_CHOICES)),
    ("ListImportsResponse", "imports", Entries(0, MAX_IMPORTS)),
];

/// Returns the limit of a query parameter of the route with this id.
pub(crate) fn for_query_parameter(route_id: &str, name: &str) -> Option<Limit> {
    match (route_id, name) {
        ("get_user_events", "n") => Some(Integer(1, MAX_BATCH_SIZE as u32)),
        ("get_audience", "n") => Some(Integer(1, MAX_AUDIENCE_SIZE)),
        ("get_audience", "scan_ms") => Some(Integer(1, MAX_AUDIENCE_SCAN_MS)),
        ("get_recommendation_history", "n") => Some(Integer(1, MAX_STORED_RECOMMENDATIONS)),
        (_, "exclude_ids") => Some(Entries(0, MAX_EXCLUDED_ITEMS)),
        (_, "user_id" | "item_id") => Some(Text(1, MAX_ID_BYTES)),
        _ => None,
    }
}

impl Limit {
    /// Sets the keywords that express this limit. A schema that is a reference or a union stays unchanged.
    pub(crate) fn add_to(self, schema: &mut RefOr<Schema>) {
        let RefOr::T(schema) = schema else { return };
        match (self, schema) {
            (Integer(min, max), Schema::Object(integer)) => {
                integer.minimum = Some(min.into());
                integer.maximum = Some(max.into());
            }
            (AtLeast(min), Schema::Object(integer)) => integer.minimum = Some(min.into()),
            (Number(min, max), Schema::Object(number)) => {
                number.minimum = Some(min.into());
                number.maximum = Some(max.into());
            }
            (Text(min, max), Schema::Object(text)) => {
                text.min_length = (min > 0).then_some(min);
                text.max_length = Some(max);
            }
            (Entries(min, max), Schema::Object(map)) => {
                map.min_properties = (min > 0).then_some(min);
                map.max_properties = Some(max);
            }
            (Entries(min, max), Schema::Array(list)) => {
                list.min_items = (min > 0).then_some(min);
                list.max_items = Some(max);
            }
            _ => {}
        }
    }
}
