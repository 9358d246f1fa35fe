//! The library's codec, with a bound on what a message grows to: an empty entry has two bytes on the wire and hundreds in memory.

use crate::convert::error::status;
use bytes::Buf;
use docent_types::Error;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

/// Fields of one message, each entry of a list counted. Those of clients have lists of 10,000 at most, answers a little more.
const FIELDS_MAX: usize = 100_000;

/// Encodes as the library does, and refuses messages of too many fields before they are decoded.
#[derive(Debug)]
pub struct Bounded<T, U>(ProstCodec<T, U>);

impl<T, U> Default for Bounded<T, U> {
    fn default() -> Self {
        Bounded(ProstCodec::default())
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> Codec for Bounded<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Counting<U>;

    fn encoder(&mut self) -> Self::Encoder {
        self.0.encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Counting(self.0.decoder())
    }
}

/// The decoder of [`Bounded`]: counts fields before decoding.
#[derive(Debug)]
pub struct Counting<U>(ProstDecoder<U>);

impl<U: Message + Default> Decoder for Counting<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // Messages lie in one piece.
        if fields(bytes.chunk()) > FIELDS_MAX {
            let message = format!("the message has more than {FIELDS_MAX} entries; send smaller batches");
            return Err(status(Error::invalid("message", message)));
        }
        self.0.decode(bytes)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// Counts a message's fields. Stops at malformed input, which decoding then reports.
fn fields(mut message: &[u8]) -> usize {
    let mut count = 0;
    while let Ok((_, wire)) = decode_key(&mut message) {
        count += 1;
        let length = match wire {
            WireType::Varint => decode_varint(&mut message).map(|_| 0),
            WireType::LengthDelimited => decode_varint(&mut message),
            WireType::SixtyFourBit => Ok(8),
            WireType::ThirtyTwoBit => Ok(4),
            // What is within is counted too.
            WireType::StartGroup | WireType::EndGroup => Ok(0),
        };
        let rest = length.ok().and_then(|length| message.get(usize::try_from(length).ok()?..));
        let Some(rest) = rest else { break };
        message = rest;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    #[test]
    fn each_entry_of_a_list_counts() {
        let event = v1::Event { user_id: "u".to_owned(), value: Some(1.0), ..Default::default() };
        let request =
            v1::IngestEventsRequest { events: vec![event, Default::default(), Default::default()], replace: false };
        assert_eq!(fields(&request.encode_to_vec()), 3);
        assert_eq!(fields(&request.events[0].encode_to_vec()), 2);
        assert_eq!(fields(&[0x0a, 0x00].repeat(FIELDS_MAX + 1)), FIELDS_MAX + 1);
        assert_eq!([&b""[..], b"\x0a\x05a", b"\x00"].map(fields), [0, 1, 0]);
    }
}
