//! Fuzzes the collector's translation of requests, for each kind of credential. The first line of an input is `batch`,
//! `track`, `identify` or `alias`.
//!
//! Translating must stay within a small multiple of the memory that the gateway reserves for it, and no input may let a
//! publishable key change a user.

use crate::choose_parser;
use crate::request::decode_within;
use docent_handlers::collector::body::{BodyKind, estimate_decoded_bytes};
use docent_handlers::collector::translate::{CollectorCaller, translate};
use docent_types::schema::Schema;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::collector::CollectorMapping;

const NOW_MS: i64 = 1_800_000_000_000;

pub(crate) fn run(input: &[u8]) {
    let Some((name, body)) = choose_parser(input) else { return };
    let kind = match name {
        "batch" => BodyKind::Batch,
        "track" => BodyKind::Call("track"),
        "identify" => BodyKind::Call("identify"),
        "alias" => BodyKind::Call("alias"),
        _ => return,
    };
    let schema = schema_with_mappings();
    for caller in [CollectorCaller::Server, CollectorCaller::UserToken("ann"), CollectorCaller::PublishableKey] {
        let plan = decode_within(estimate_decoded_bytes(body), || translate(body, kind, caller, &schema, NOW_MS).ok());
        let changes_users = plan.is_some_and(|plan| plan.changes_users());
        assert!(!changes_users || caller != CollectorCaller::PublishableKey, "a publishable key may change a user");
    }
}

fn schema_with_mappings() -> Schema {
    let mut schema = Schema::default();
    let mapping = CollectorMapping {
        event_type: Some("play".to_owned()),
        item: Some("queue.videos.id".to_owned()),
        value: Some("queue.videos.seconds".to_owned()),
    };
    schema.collector.insert("Played".to_owned(), mapping);
    schema.attributes.users.insert("age".to_owned(), AttributeType::Number);
    schema.attributes.users.insert("address_country".to_owned(), AttributeType::Text);
    schema
}
