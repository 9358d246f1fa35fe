//! Estimates the memory that a gRPC request will take, without decoding it.
//!
//! An empty entry of a list has two bytes on the wire and up to hundreds in memory, so the length of a message says
//! little. `make proto` generates the size of every list entry from the `.proto` file, so a new field is covered
//! automatically.

use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};

/// What one occurrence of a field adds to its decoded message.
struct FieldLayout {
    number: u32,
    /// The bytes of an entry if the field is a list or a map, and otherwise 0.
    entry_bytes: usize,
    /// The index in `LAYOUTS` of the field's type, if that is a message.
    layout: Option<usize>,
}

include!("../generated/layouts.rs");

/// The layout of the request message of one method of `docent.v1`.
#[derive(Clone, Copy, Debug)]
pub struct RequestLayout(usize);

impl RequestLayout {
    /// Looks up a method by its path, such as `/docent.v1.Docent/PutItems`.
    pub fn for_method(path: &str) -> Option<RequestLayout> {
        let (_, layout) = REQUEST_LAYOUTS.iter().find(|(method, _)| *method == path)?;
        Some(RequestLayout(*layout))
    }

    /// Returns the estimated bytes of the decoded message. The spare capacity of growing lists is not included.
    pub fn decoded_bytes(self, mut message: &[u8]) -> usize {
        let mut bytes = message.len();
        // Counting stops at malformed input, where decoding stops too.
        let _malformed = add_entries(&mut message, 0, LAYOUTS[self.0], &mut bytes);
        bytes
    }
}

/// Adds the sizes of all entries of lists and maps to `bytes`, for the message that ends `end` bytes before the end of
/// `input`. As in prost, a field that runs past the end of its message is read before that is noticed.
///
/// No message of `docent.v1` contains its own type, so the schema bounds the recursion.
fn add_entries(input: &mut &[u8], end: usize, fields: &[FieldLayout], bytes: &mut usize) -> Option<()> {
    while input.len() > end {
        let (number, wire_type) = decode_key(input).ok()?;
        let field = fields.iter().find(|field| field.number == number);
        *bytes += field.map_or(0, |field| field.entry_bytes);
        match field.and_then(|field| field.layout) {
            Some(layout) => {
                let length = usize::try_from(decode_varint(input).ok()?).ok()?;
                add_entries(input, input.len().checked_sub(length)?, LAYOUTS[layout], bytes)?;
            }
            None => skip_field(wire_type, number, input, DecodeContext::default()).ok()?,
        }
    }
    (input.len() == end).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use prost::Message;

    #[test]
    fn entries_of_nested_lists_count_with_their_size_in_memory() {
        let study = v1::Study { space: vec![v1::Dimension::default(); 1_000], ..Default::default() };
        let message = v1::StartStudyRequest { study: Some(study) }.encode_to_vec();
        let layout = RequestLayout::for_method("/docent.v1.Docent/StartStudy").unwrap();
        assert_eq!(layout.decoded_bytes(&message), message.len() + 1_000 * size_of::<v1::Dimension>());
        assert!(RequestLayout::for_method("/v1/items").is_none());
    }
}
