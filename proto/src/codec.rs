//! The gRPC codec, and a limit on the number of fields in a message. Without it a small message could exhaust
//! memory, because an empty list entry takes two bytes on the wire and hundreds once decoded.

use crate::convert::error::to_status;
use crate::v1;
use bytes::{Buf, BufMut, Bytes};
use docent_types::Error;
use prost::encoding::{WireType, decode_key, decode_varint};
use std::any::TypeId;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The maximum number of fields in one message, counting each list entry. Requests have lists of at most 10,000
/// entries, and responses slightly more.
const MAX_FIELDS: usize = 100_000;

/// Returns the path of protobuf field numbers from a type of request to its nested `RankingOptions` or
/// `ListImpressions`. The limit on the length of lists applies to that message as well.
pub(crate) fn nested_list_path(request_type: TypeId) -> &'static [u32] {
    let paths: [(TypeId, &[u32]); 10] = [
        (TypeId::of::<v1::IngestEventsRequest>(), &[21]),
        (TypeId::of::<v1::RecommendRequest>(), &[14]),
        (TypeId::of::<v1::SimilarRequest>(), &[8]),
        (TypeId::of::<v1::PopularRequest>(), &[9]),
        (TypeId::of::<v1::TrendingRequest>(), &[8]),
        (TypeId::of::<v1::OnboardingRequest>(), &[8]),
        (TypeId::of::<v1::RecommendBatchRequest>(), &[1, 14]),
        (TypeId::of::<v1::RecommendRowsRequest>(), &[1, 14]),
        (TypeId::of::<v1::ExplainRequest>(), &[1, 14]),
        (TypeId::of::<v1::ChangeScenariosRequest>(), &[1, 2, 4]),
    ];
    paths.into_iter().find(|(type_id, _)| *type_id == request_type).map_or(&[], |(_, path)| path)
}

/// Rejects an encoded message that has too many fields, counting those of the messages along `path`.
pub(crate) fn check_field_count(encoded: &[u8], path: &[u32]) -> Result<(), Status> {
    if count_fields(encoded, path) > MAX_FIELDS {
        let message = format!("the message has more than {MAX_FIELDS} entries; send smaller batches");
        return Err(to_status(Error::invalid("message", message)));
    }
    Ok(())
}

/// Counts the fields of a message and of those along `path`. Stops at malformed input, which decoding then reports.
fn count_fields(mut message: &[u8], path: &[u32]) -> usize {
    let mut count = 0;
    while let Ok((field_number, wire_type)) = decode_key(&mut message) {
        count += 1;
        let length = match wire_type {
            WireType::Varint => decode_varint(&mut message).map(|_| 0),
            WireType::LengthDelimited => decode_varint(&mut message),
            WireType::SixtyFourBit => Ok(8),
            WireType::ThirtyTwoBit => Ok(4),
            // The fields inside a group are counted by the following iterations.
            WireType::StartGroup | WireType::EndGroup => Ok(0),
        };
        let Some(length) = length.ok().and_then(|length| usize::try_from(length).ok()) else { break };
        let Some((value, rest)) = message.split_at_checked(length) else { break };
        if let Some(nested_path) = path.strip_prefix(&[field_number]) {
            count += count_fields(value, nested_path);
        }
        message = rest;
    }
    count
}

/// Passes encoded messages through, so that one copy of tonic's code serves all methods.
#[derive(Clone, Copy, Debug)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use prost::Message;

    #[test]
    fn lists_inside_queries_and_scenarios_count_too() {
        fn count<U: Message + 'static>(message: &U) -> usize {
            count_fields(&message.encode_to_vec(), nested_list_path(TypeId::of::<U>()))
        }
        let options = || Some(v1::RankingOptions { pins: vec![v1::Pin::default(); 10], ..Default::default() });
        let query = v1::RecommendRequest { ranking_options: options(), ..Default::default() };
        let set = [(String::new(), v1::Scenario { ranking_options: options(), ..Default::default() })].into();
        let counts = [
            count(&query),
            count(&v1::SimilarRequest { ranking_options: options(), ..Default::default() }),
            count(&v1::PopularRequest { ranking_options: options(), ..Default::default() }),
            count(&v1::TrendingRequest { ranking_options: options(), ..Default::default() }),
            count(&v1::RecommendBatchRequest { queries: vec![query.clone(); 2] }),
            count(&v1::ExplainRequest { query: Some(query), ..Default::default() }),
            count(&v1::ChangeScenariosRequest { set, ..Default::default() }),
        ];
        assert_eq!(counts, [11, 11, 11, 11, 24, 12, 13]);
    }

    #[test]
    fn each_entry_of_a_list_counts() {
        let fields = |message: &[u8]| count_fields(message, &[]);
        let event = v1::Event { user_id: "u".to_owned(), value: Some(1.0), ..Default::default() };
        let request = v1::IngestEventsRequest {
            events: vec![event, Default::default(), Default::default()],
            ..Default::default()
        };
        assert_eq!(fields(&request.encode_to_vec()), 3);
        assert_eq!(fields(&request.events[0].encode_to_vec()), 2);
        assert_eq!(fields(&[0x0a, 0x00].repeat(MAX_FIELDS + 1)), MAX_FIELDS + 1);
        assert_eq!([&b""[..], b"\x0a\x05a", b"\x00"].map(fields), [0, 1, 0]);
    }
}
