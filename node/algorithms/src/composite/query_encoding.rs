//! The form in which a [`CompositeQuery`] travels between nodes: one named section for each channel.
//!
//! ```text
//! query    format u8 | sections
//! section  length u32 | name | fields (all postcard, except the length)
//! ```
//!
//! A reader skips the sections and the trailing fields that it does not know, and leaves missing ones at their defaults.
//! That cannot change a list, because a node loads a model only if it has all of the model's channels and features.

use crate::channels::CompositeQuery;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::QueryTime;
use docent_train::wire::ByteReader;
use docent_types::{Error, ErrorKind, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::rc::Rc;

/// The first byte of a query with named sections, which is the format that introduced them.
const SECTIONS_FORMAT: u8 = 34;
/// Enough for the query of a short history.
const INITIAL_BUFFER_BYTES: usize = 2_048;

/// Assigns each field of a query to a section. The code does not compile if a field has none.
macro_rules! query_sections {
    ($($name:literal => [$($field:ident),*],)*) => {
        fn write_sections(query: &CompositeQuery, bytes: &mut Vec<u8>) {
            let CompositeQuery { $($($field,)*)* profile_lookup: _ } = query;
            $(
                let start = begin_section($name, bytes);
                $(write_field($field, bytes);)*
                end_section(start, bytes);
            )*
        }

        fn read_section(query: &mut CompositeQuery, name: &str, mut bytes: &[u8]) -> Option<()> {
            match name {
                $($name => { $(read_field_if_present(&mut query.$field, &mut bytes)?;)* })*
                _ => {}
            }
            Some(())
        }
    };
}

// A new field goes at the end of its section. The first three sections are for the ranker and for several channels.
query_sections! {
    "request" => [
        similarity_evidence, is_bought_together, idle_hours, viewed_positives, is_public, viewed_available_from_ms
    ],
    "history" => [history_len, has_trained_item, history, recent, last_visit_len, last_like_ms],
    "windows" => [likes, window_values],
    "graph" => [history_weights],
    "orders" => [last_visit],
    "sequence" => [sequence_vector],
    "vectors" => [vector, recent_directions],
    "content" => [profile, recent_profile],
    "nearby" => [location, history_locations, seeks_nearby_alternatives],
    "priors" => [preferred_terms],
    "popular" => [attributes, context],
    "trending" => [counts_time_ms],
    "repeats" => [past_likes, repeat_share],
    "imported" => [imported],
    "ratings" => [rating_vector],
}

pub(super) fn encode_query(query: &CompositeQuery) -> EncodedQuery {
    let mut bytes = Vec::with_capacity(INITIAL_BUFFER_BYTES);
    bytes.push(SECTIONS_FORMAT);
    write_sections(query, &mut bytes);
    EncodedQuery::from_bytes(&bytes)
}

thread_local! {
    /// The latest result of [`decode_shared_query`] on this thread.
    static LAST_QUERY: RefCell<Option<(EncodedQuery, Rc<CompositeQuery>)>> = const { RefCell::new(None) };
}

/// Decodes a query for a search. One thread searches a node's shards and boost tiers in turn, so they share the result
/// and what is derived from it.
pub(super) fn decode_shared_query(encoded: &EncodedQuery) -> Result<Rc<CompositeQuery>> {
    LAST_QUERY.with_borrow_mut(|last| {
        if let Some((last_encoded, query)) = last.as_ref()
            && last_encoded == encoded
        {
            return Ok(query.clone());
        }
        let query = Rc::new(decode_query(encoded)?);
        *last = Some((encoded.clone(), query.clone()));
        Ok(query)
    })
}

/// Decodes a query. Fails with `Corrupt` if it is malformed.
pub(super) fn decode_query(encoded: &EncodedQuery) -> Result<CompositeQuery> {
    let query = match encoded.as_bytes() {
        [SECTIONS_FORMAT, sections @ ..] => read_sections(sections),
        _ => None,
    };
    query.ok_or_else(|| Error::new(ErrorKind::Corrupt, "a query cannot be decoded as that of a composite model"))
}

fn read_sections(bytes: &[u8]) -> Option<CompositeQuery> {
    let mut query = CompositeQuery::default();
    let mut reader = ByteReader(bytes);
    while !reader.0.is_empty() {
        let len = reader.u32()?;
        let (name, fields) = postcard::take_from_bytes(reader.take(len as usize)?).ok()?;
        read_section(&mut query, name, fields)?;
    }
    Some(query)
}

/// Finds [`CompositeQuery::counts_time_ms`] without decoding the other fields.
pub(super) fn find_query_time(encoded: &EncodedQuery) -> Option<QueryTime> {
    let [SECTIONS_FORMAT, sections @ ..] = encoded.as_bytes() else { return None };
    let mut reader = ByteReader(sections);
    loop {
        let len = reader.u32()?;
        let (name, fields) = postcard::take_from_bytes::<&str>(reader.take(len as usize)?).ok()?;
        if name == "trending" {
            let (request_ms, later_fields) = postcard::take_from_bytes::<Option<i64>>(fields).ok()?;
            let section_end = encoded.size_bytes() - reader.0.len();
            let byte_range = section_end - fields.len()..section_end - later_fields.len();
            return Some(QueryTime { request_ms: request_ms?, byte_range });
        }
    }
}

/// Leaves room for a section's length and writes its name. Returns the offset from which the length counts.
fn begin_section(name: &str, bytes: &mut Vec<u8>) -> usize {
    bytes.extend(0u32.to_le_bytes());
    let start = bytes.len();
    write_field(&name, bytes);
    start
}

fn end_section(start: usize, bytes: &mut [u8]) {
    let len = (bytes.len() - start) as u32;
    bytes[start - size_of::<u32>()..start].copy_from_slice(&len.to_le_bytes());
}

fn write_field<T: Serialize>(field: &T, bytes: &mut Vec<u8>) {
    postcard::to_extend(field, bytes).expect("encoding into a Vec cannot fail");
}

/// Reads a field from the start of `bytes`, and advances them. Returns `None` if it is malformed.
fn read_field<T: DeserializeOwned>(field: &mut T, bytes: &mut &[u8]) -> Option<()> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    *field = value;
    *bytes = rest;
    Some(())
}

fn read_field_if_present<T: DeserializeOwned>(field: &mut T, bytes: &mut &[u8]) -> Option<()> {
    if bytes.is_empty() { Some(()) } else { read_field(field, bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_round_trips_and_a_truncated_one_is_rejected() {
        let query = CompositeQuery { history_len: 3, vector: vec![0.5, 2.0], repeat_share: 0.25, ..Default::default() };
        let encoded = encode_query(&query);
        assert_eq!(format!("{:?}", decode_query(&encoded).unwrap()), format!("{query:?}"));
        let truncated = EncodedQuery::from_bytes(&encoded.as_bytes()[..encoded.size_bytes() - 1]);
        assert!(decode_query(&truncated).is_err());
    }

    #[test]
    fn queries_at_different_times_differ_only_in_the_bytes_of_their_time() {
        let [earlier, later] = [1_700_000_000_000, 1_800_000_000_001].map(|request_ms| {
            let query = CompositeQuery { history_len: 3, counts_time_ms: Some(request_ms), ..Default::default() };
            let encoded = encode_query(&query);
            let time = find_query_time(&encoded).unwrap();
            assert_eq!((time.request_ms, time.byte_range.len()), (request_ms, 7));
            let mut bytes = encoded.as_bytes().to_vec();
            bytes[time.byte_range].fill(0);
            bytes
        });
        assert_eq!(earlier, later);
    }

    #[test]
    fn unknown_sections_and_fields_are_skipped_and_missing_ones_keep_their_defaults() {
        let mut bytes = vec![SECTIONS_FORMAT];
        for (name, field_count) in [("unknown", 1), ("sequence", 2), ("vectors", 1)] {
            let start = begin_section(name, &mut bytes);
            for _ in 0..field_count {
                write_field(&vec![1.5f32], &mut bytes);
            }
            end_section(start, &mut bytes);
        }
        let decoded = decode_query(&EncodedQuery::from_bytes(&bytes)).unwrap();
        let expected = CompositeQuery { sequence_vector: vec![1.5], vector: vec![1.5], ..Default::default() };
        assert_eq!(format!("{decoded:?}"), format!("{expected:?}"));
    }

    #[test]
    fn consecutive_searches_share_a_decoded_query_only_if_it_is_the_same() {
        let [first, same, other] = [1, 1, 2].map(|history_len| {
            let encoded = encode_query(&CompositeQuery { history_len, ..Default::default() });
            decode_shared_query(&encoded).unwrap()
        });
        assert!(Rc::ptr_eq(&first, &same));
        assert_eq!(other.history_len, 2);
    }
}
