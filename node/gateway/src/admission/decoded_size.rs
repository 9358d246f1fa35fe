//! Estimates the memory that a JSON body will take once it is decoded.
//!
//! The fuzz target `request` checks the estimate against what decoding really allocates.

/// The memory of a `String` and its smallest allocation.
const STRING_BYTES: usize = 32;
/// The memory of the value of a map entry, and the entry's share of half-empty B-tree nodes.
const ENTRY_BYTES: usize = 40;
/// The memory of a struct such as an event or a query, or of the first node of a map.
const OBJECT_BYTES: usize = 624;
/// The extra bytes that a number takes in a list of `f64`, compared with its text.
const COMMA_BYTES: usize = 6;
/// The decoder's error may quote one string in full, with up to six bytes for each byte of the string, and the message
/// is copied once.
const QUOTED_STRING_FACTOR: usize = 12;
/// The digits that a number such as `1e15` gains when it is stored as text.
const EXPONENT_BYTES: usize = 12;

/// Larger bodies are decoded off the async threads, because decoding them would delay other requests.
pub const MAX_INLINE_DECODE_BYTES: usize = 256 << 10;

/// Estimates the bytes that a JSON body takes once it is decoded, in one pass and without allocating.
pub fn estimate_json(body: &[u8]) -> usize {
    let mut bytes = body.len();
    let mut longest_string = 0;
    let mut rest = body;
    while let [byte, after @ ..] = rest {
        rest = after;
        match byte {
            b'"' => {
                let length = string_length(rest);
                rest = rest.get(length + 1..).unwrap_or_default();
                longest_string = longest_string.max(length);
                bytes += STRING_BYTES;
            }
            b'0'..=b'9' => {
                let length = rest.iter().take_while(|byte| b"0123456789.eE+-".contains(byte)).count();
                bytes += number_bytes(&rest[..length]);
                rest = &rest[length..];
            }
            b':' => bytes += ENTRY_BYTES,
            b',' => bytes += COMMA_BYTES,
            b'{' => bytes += OBJECT_BYTES,
            b'e' | b'E' => bytes += EXPONENT_BYTES,
            _ => {}
        }
    }
    bytes + QUOTED_STRING_FACTOR * longest_string
}

/// Returns the memory that a number adds to its text, given the text after its first digit.
fn number_bytes(text: &[u8]) -> usize {
    if text.iter().all(u8::is_ascii_digit) {
        // An integer may be an id, which is decoded into a string.
        STRING_BYTES
    } else if text.iter().any(|byte| matches!(byte, b'e' | b'E')) {
        EXPONENT_BYTES
    } else {
        0
    }
}

/// Returns the bytes before the quote that closes a JSON string, or all of them if there is none.
fn string_length(text: &[u8]) -> usize {
    let mut length = 0;
    while length < text.len() && text[length] != b'"' {
        length += if text[length] == b'\\' { 2 } else { 1 };
    }
    length.min(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_is_estimated_like_the_id_that_it_may_become() {
        assert_eq!(estimate_json(b"[123]"), 5 + STRING_BYTES);
        assert_eq!(estimate_json(b"[1.5]"), 5);
    }

    #[test]
    fn only_structure_outside_of_strings_adds_to_the_estimate() {
        let body = br#"{"a\":{e":1e9}"#;
        let structure = OBJECT_BYTES + STRING_BYTES + ENTRY_BYTES + EXPONENT_BYTES;
        assert_eq!(estimate_json(body), body.len() + structure + 6 * QUOTED_STRING_FACTOR);
    }
}
