//! The collector, which accepts the messages of Segment's and RudderStack's SDKs: its responses, and the reasons for
//! which a part of a message is not used.
//!
//! The gateway reads requests leniently and one message at a time, so they have a schema here but no Rust type.

use crate::errors::ErrorDetail;
use docent_types::limits::MAX_BATCH_SIZE;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::openapi::schema::{AnyOfBuilder, ArrayBuilder, ObjectBuilder, SchemaType, Type};
use utoipa::openapi::{Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The schema of one message.
pub(crate) enum CollectorMessage {}

/// The schema of a batch of messages.
pub(crate) enum CollectorBatch {}

fn example_message() -> Value {
    json!({
        "type": "track", "event": "Order Completed", "messageId": "m-1042", "userId": "ann",
        "properties": {"order_id": "o-17", "products": [{"product_id": "i7", "price": 9.5, "quantity": 2}]}
    })
}

impl PartialSchema for CollectorMessage {
    fn schema() -> RefOr<Schema> {
        let description = "A call in Segment's format. The collector reads `type`, `messageId`, `userId`, \
                           `anonymousId`, `previousId`, `timestamp`, `originalTimestamp`, `event`, `properties`, \
                           `traits` and `context`. A message that it cannot use is counted, and is not an error.";
        ObjectBuilder::new()
            .schema_type(Type::Object)
            .description(Some(description))
            .examples([example_message()])
            .into()
    }
}

impl ToSchema for CollectorMessage {}

impl PartialSchema for CollectorBatch {
    fn schema() -> RefOr<Schema> {
        // An entry that is no message does not fail its batch, so the schema must allow it.
        let entry = AnyOfBuilder::new()
            .item(Ref::from_schema_name(CollectorMessage::name()))
            .item(ObjectBuilder::new().schema_type(SchemaType::AnyValue));
        let messages = ArrayBuilder::new()
            .items(RefOr::T(Schema::AnyOf(entry.build())))
            .max_items(Some(MAX_BATCH_SIZE))
            .description(Some("The messages, at most 10,000, or 100 with a publishable key or a user token."));
        ObjectBuilder::new()
            .schema_type(Type::Object)
            .description(Some("Messages in Segment's format. Other fields than `batch` and `writeKey` are ignored."))
            .property("batch", messages)
            .required("batch")
            .examples([json!({ "batch": [example_message()] })])
            .into()
    }
}

impl ToSchema for CollectorBatch {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((CollectorMessage::name().into_owned(), CollectorMessage::schema()));
    }
}

/// What the collector did with the messages of a request. Whatever it used is durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"success": true, "stored_events": 2, "unused": [{
    "reason": "unmapped_event", "name": "Video Played", "count": 1, "first_message": 3,
    "message": "track calls have a name that is not mapped to an event type; map it in the schema"
}]})))]
pub struct CollectorResponse {
    /// Always true, as in Segment's response.
    pub success: bool,
    /// Number of events that this request or an earlier attempt has stored. It is `null` for a publishable key or a
    /// user token.
    pub stored_events: Option<u64>,
    /// What was not used. A publishable key or a user token learns no reason that depends on stored data.
    pub unused: Vec<UnusedInput>,
}

/// The messages of a request, or parts of them, that were not used for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnusedInput {
    pub reason: UnusedReason,
    /// The name of the tracked event, the call, the field or the trait, if the reason concerns one.
    pub name: Option<String>,
    /// Number of messages, events or traits.
    pub count: u64,
    /// Index of the first message that was affected, counted from 0.
    pub first_message: u32,
    /// What happened, and what to do about it.
    pub message: String,
}

/// Generates [`UnusedReason`] from a table. Each row has the reason's name, whether it follows from the `request` or
/// from `stored` data, what happened, and what to do.
macro_rules! unused_reasons {
    ($($reason:ident, $name:literal, $source:ident, $problem:literal, $fix:literal;)+) => {
        /// Why the collector did not use a message or a part of it. More reasons may be added.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum UnusedReason {
            $($reason,)+
        }

        impl UnusedReason {
            /// All reasons, in the order of the table.
            pub const ALL: &[UnusedReason] = &[$(UnusedReason::$reason,)+];

            /// Returns the name that JSON and the metrics use.
            pub const fn name(self) -> &'static str {
                match self {
                    $(UnusedReason::$reason => $name,)+
                }
            }

            /// Returns true if the reason reveals something about stored data, so that browsers must not learn it.
            pub const fn depends_on_stored_data(self) -> bool {
                match self {
                    $(UnusedReason::$reason => matches!(ReasonSource::$source, ReasonSource::Stored),)+
                }
            }

            /// Describes what happened, with a subject in the plural.
            pub const fn problem(self) -> &'static str {
                match self {
                    $(UnusedReason::$reason => $problem,)+
                }
            }

            /// Describes what to do about it, with commands in backticks.
            pub const fn fix(self) -> &'static str {
                match self {
                    $(UnusedReason::$reason => $fix,)+
                }
            }
        }
    };
}

/// What a reason follows from.
enum ReasonSource {
    Request,
    Stored,
}

unused_reasons! {
    MalformedMessage, "malformed_message", Request,
        "messages have a field that is missing or cannot be read",
        "send them as Segment's specification describes";
    OverLimit, "over_limit", Request,
        "messages, products or traits exceed a limit",
        "send smaller messages and batches; docs/reference/event-collection.md lists the limits";
    UnsupportedCall, "unsupported_call", Request,
        "calls are not track, identify or alias",
        "if they are about an item, send a track call such as Product Viewed as well";
    UnmappedEvent, "unmapped_event", Request,
        "track calls have a name that is not mapped to an event type",
        "map or ignore each name in the `[collector]` table with `docent schema apply`";
    IgnoredEvent, "ignored_event", Request,
        "track calls are ignored on purpose",
        "to store one of them, give it a type in the `[collector]` table with `docent schema apply`";
    NoUser, "no_user", Request,
        "messages name nobody",
        "send userId or anonymousId; a publishable key needs anonymousId";
    NoItem, "no_item", Request,
        "track calls or their products name no item",
        "send product_id or products, or set `item` in the schema's `[collector]` table";
    InvalidEvent, "invalid_event", Request,
        "events have an invalid field",
        "correct the field; see docs/reference/limits.md, and for browsers docs/reference/event-collection.md";
    InvalidProperty, "invalid_property", Request,
        "properties cannot be read, so their events lack them",
        "send numbers for amounts, positions from 1, and ids of at most 256 bytes";
    PublishableKey, "publishable_key", Request,
        "user ids, traits or aliases came with a publishable key, which acts only for visitors",
        "send identify from your server with a secret key, or give the page a user token";
    OtherUser, "other_user", Request,
        "messages name another user than their token",
        "load the SDK with a new token when the user changes";
    MergeNeedsSecretKey, "merge_needs_secret_key", Request,
        "visitors were not merged, because the call came with a user token",
        "send identify with userId and anonymousId from your server with a secret key";
    PersonalTrait, "personal_trait", Request,
        "traits were left out because they are not declared, and may identify a person",
        "to store one, declare it in `[user_attributes]` with `docent schema apply`";
    NestedTrait, "nested_trait", Request,
        "traits were left out because they are objects",
        "to store a part such as company.plan, declare company_plan in `[user_attributes]` with `docent schema apply`";
    InvalidTrait, "invalid_trait", Request,
        "traits are too long, or do not have their declared type",
        "send values that `PATCH /v1/users/{id}` would accept";
    TooManyAttributes, "too_many_attributes", Stored,
        "traits would exceed the limits of a user's attributes",
        "send fewer traits, or remove attributes by sending null";
    MergeConflict, "merge_conflict", Stored,
        "visitors were not merged, because they belong to another user or the user cannot take them",
        "call reset in the SDK at each logout, so that the next person gets a new anonymousId";
    PreviousIdIsUser, "previous_id_is_user", Stored,
        "alias calls have a previousId that is a user's id, and the collector merges only visitors",
        "send a visitor's id as anonymousId, or merge the users with `POST /v1/users/{id}/merge`";
    UnknownOrder, "unknown_order", Stored,
        "refunds or cancellations list no products, and their user has no purchases with that order_id",
        "send the order first, or list the products";
    UnknownItem, "unknown_item", Stored,
        "events from browsers are about items that are not in the catalog, are not available yet or are taken down",
        "import the catalog with the ids that the pages send";
    VisitorNotCollected, "visitor_not_collected", Stored,
        "events came with a publishable key for a visitor who was merged into a user, or has opted out",
        "after a login, give the page a user token; after a logout, call reset in the SDK";
    NotCollected, "not_collected", Stored,
        "events or traits are of users who have opted out of collection",
        "no action is needed";
    Erased, "erased", Stored,
        "events, traits or merges are older than the erasure of their user",
        "no action is needed";
    Expired, "expired", Stored,
        "events are older than the retention period of their type",
        "check the senders' clocks, or raise `keep_days` with `docent schema apply`";
}

/// The body of the collector's errors. RudderStack's SDK for Python repeats a refused batch for minutes unless `code`
/// and `message` are at the top.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CollectorErrorResponse {
    /// The same as `error.kind`.
    pub code: String,
    /// The same as `error.message`.
    pub message: String,
    pub error: ErrorDetail,
}

impl From<ErrorDetail> for CollectorErrorResponse {
    fn from(error: ErrorDetail) -> CollectorErrorResponse {
        CollectorErrorResponse { code: error.kind.name().to_owned(), message: error.message.clone(), error }
    }
}

/// The settings with which Segment's browser SDK starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrowserSdkSettings {
    pub integrations: BrowserSdkIntegrations,
    pub metrics: BrowserSdkMetrics,
}

/// The destinations of the browser SDK.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrowserSdkIntegrations {
    #[serde(rename = "Segment.io")]
    pub collector: BrowserSdkDestination,
}

/// Where the browser SDK sends its messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrowserSdkDestination {
    /// The write key from the path. It is not verified.
    pub api_key: String,
    /// The host and port by which the request addressed the node or its proxy, followed by `/v1`.
    pub api_host: String,
    /// `http` or `https`.
    pub protocol: String,
}

/// The browser SDK's reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrowserSdkMetrics {
    /// Always 0, which turns the reports off.
    pub sample_rate: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_has_the_same_name_in_json_in_metrics_and_in_the_reference() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/event-collection.md");
        let reference = std::fs::read_to_string(path).unwrap();
        for reason in UnusedReason::ALL {
            assert_eq!(json!(reason), reason.name());
            assert!(reference.contains(&format!("`{}`", reason.name())), "{path} lacks {}", reason.name());
        }
    }
}
