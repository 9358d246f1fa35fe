//! Compares the packed layout with postcard and the numbered one with prost, and tries fields that a reader lacks.

use super::*;
use crate::command::ItemCommand;
use crate::metadata::ClusterMetadata;
use proptest::prelude::*;
use prost::Message;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct OldRecord {
    name: String,
    hash: [u8; 2],
    weights: BTreeMap<u32, f32>,
}

/// [`OldRecord`] with two more fields, which are declared out of order.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct NewRecord {
    name: String,
    #[serde(with = "FieldSince34::<20>")]
    tags: Vec<String>,
    hash: [u8; 2],
    weights: BTreeMap<u32, f32>,
    #[serde(with = "FieldSince34::<4>")]
    time_ms: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct ProstRecord {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(bytes = "vec", required, tag = "2")]
    hash_message: Vec<u8>,
    #[prost(btree_map = "uint32, float", tag = "3")]
    weights: BTreeMap<u32, f32>,
    #[prost(sint64, optional, tag = "4")]
    time_ms: Option<i64>,
    #[prost(string, repeated, tag = "20")]
    tags: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct ProstRoot {
    #[prost(message, required, tag = "1")]
    value: ProstRecord,
}

/// The shapes for which protobuf has no direct equivalent.
type NestedValue = (
    Option<Option<Vec<u8>>>,
    Vec<Vec<Option<u8>>>,
    BTreeMap<u8, Option<String>>,
    Vec<std::result::Result<(), i16>>,
    (u8, i8, Option<bool>, u8),
    (u128, i128, u64, char),
);

/// Returns a value in which every option is set and every list and map has an entry.
fn full_value<T: DeserializeOwned>() -> T {
    postcard::from_bytes(&[1; 10_000]).unwrap()
}

/// Fills the metadata field by field, because [`full_value`] would give a collection an invalid name.
fn full_metadata() -> ClusterMetadata {
    let mut metadata = ClusterMetadata {
        cluster: full_value(),
        data_key_fingerprint: full_value(),
        upgrade: full_value(),
        coordinators: full_value(),
        nodes: full_value(),
        admission: full_value(),
        pending_deletions: full_value(),
        api_keys: full_value(),
        purges: full_value(),
        backups: full_value(),
        ..ClusterMetadata::default()
    };
    let collection = metadata.collections.default_collection_mut();
    collection.shards = full_value();
    collection.shard_splits = full_value();
    collection.retired_shards = full_value();
    collection.schema = full_value();
    collection.imports = full_value();
    collection.models = full_value();
    collection.live = full_value();
    collection.jobs = full_value();
    collection.progress_history = full_value();
    collection.schedules = full_value();
    collection.studies = full_value();
    collection.scenarios = full_value();
    collection.experiments = full_value();
    metadata
}

#[test]
fn a_value_with_an_added_field_has_the_bytes_that_prost_gives_it() {
    let record = NewRecord {
        name: "x".repeat(200),
        tags: vec!["a".to_owned(), String::new()],
        hash: [0, 255],
        weights: BTreeMap::from([(1, 0.5), (300, -2.0)]),
        time_ms: Some(-7),
    };
    let value = ProstRecord {
        name: record.name.clone(),
        hash_message: record.hash.to_vec().encode_to_vec(),
        weights: record.weights.clone(),
        time_ms: record.time_ms,
        tags: record.tags.clone(),
    };
    let bytes = encode(&record);
    assert_eq!(format_of(&bytes), NUMBERED_FIELDS_FORMAT);
    assert_eq!(bytes[1..], ProstRoot { value }.encode_to_vec());
    assert_eq!(decode("a record", &bytes), Ok(record));
}

#[test]
fn an_added_field_changes_no_byte_until_it_is_set() {
    assert_eq!(encode(&NewRecord::default()), encode(&OldRecord::default()));
    assert_eq!(encode_numbered(&NewRecord::default()), encode_numbered(&OldRecord::default()));
    for bytes in [encode(&OldRecord::default()), encode_numbered(&OldRecord::default())] {
        assert_eq!(decode("a record", &bytes), Ok(NewRecord::default()));
    }
}

#[test]
fn an_unknown_field_or_variant_is_unsupported_and_never_ignored() {
    let records = vec![NewRecord { time_ms: Some(0), ..NewRecord::default() }, NewRecord::default()];
    let error = decode::<Vec<OldRecord>>("records", &encode(&records)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unsupported, "{error}");

    let error = decode::<crate::Keyspace>("a keyspace", &encode_numbered(&ItemCommand::Digest)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unsupported, "{error}");
}

#[test]
fn a_value_needs_the_newest_format_among_the_fields_that_are_set() {
    #[derive(Serialize)]
    struct FutureRecord {
        #[serde(with = "AddedField::<99, 2>")]
        is_new: bool,
        record: NewRecord,
    }
    for (is_new, format) in [(false, NUMBERED_FIELDS_FORMAT), (true, 99)] {
        let record = NewRecord { time_ms: Some(1), ..NewRecord::default() };
        assert_eq!(format_of(&encode(&FutureRecord { is_new, record })), format);
    }
}

#[test]
fn metadata_is_always_numbered() {
    for metadata in [ClusterMetadata::default(), full_metadata()] {
        let bytes = encode(&metadata);
        assert_eq!(format_of(&bytes), NUMBERED_FIELDS_FORMAT);
        assert_eq!(decode("metadata", &bytes), Ok(metadata));
    }
}

#[test]
fn damaged_metadata_never_causes_a_panic() {
    let bytes = encode(&full_metadata());
    for position in 1..bytes.len() {
        assert_eq!(decode::<ClusterMetadata>("metadata", &bytes[..position]).unwrap_err().kind, ErrorKind::Corrupt);
        let mut damaged = bytes.to_vec();
        damaged[position] ^= 1 << (position % 8);
        let _ = decode::<ClusterMetadata>("metadata", &damaged);
    }
}

#[test]
fn deeply_nested_commands_are_rejected() {
    let mut command = ItemCommand::Digest;
    for idempotency_key in 0..100 {
        command = ItemCommand::Idempotent { idempotency_key, command: Box::new(command), timing: None };
    }
    for bytes in [encode(&command), encode_numbered(&command)] {
        assert_eq!(decode::<ItemCommand>("a command", &bytes).unwrap_err().kind, ErrorKind::Corrupt);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn both_layouts_round_trip_and_the_packed_one_is_postcard(value in any::<NestedValue>()) {
        prop_assert_eq!(encode(&value).slice(1..), postcard::to_vec(&value).unwrap());
        for bytes in [encode(&value), encode_numbered(&value)] {
            prop_assert_eq!(&decode::<NestedValue>("a value", &bytes).unwrap(), &value);
        }
    }
}
