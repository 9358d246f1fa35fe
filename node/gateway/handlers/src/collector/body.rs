//! Splits the body of a request into its messages without decoding them. A message that cannot be decoded then costs
//! only itself, and one message at a time takes the memory of its decoded form.

use docent_gateway::admission::decoded_size::estimate_json;
use docent_types::{Error, Result};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// The memory of the smallest allocation of a decoded list.
const LIST_BYTES: usize = 4 * size_of::<serde_json::Value>();
/// The memory of an entry of a decoded list.
const LIST_ENTRY_BYTES: usize = size_of::<serde_json::Value>();
/// What Python's `json` module writes for numbers that JSON does not have, such as a missing price in a data frame.
const NON_FINITE_NUMBERS: [&str; 3] = ["NaN", "Infinity", "-Infinity"];
/// The length of an escape such as `\ud83d`.
const UNICODE_ESCAPE_BYTES: usize = 6;

/// What the route says about its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyKind {
    /// An object with a list of messages in `batch`.
    Batch,
    /// One message of this type, such as `track`.
    Call(&'static str),
}

#[derive(Deserialize)]
struct BatchBody<'a> {
    #[serde(borrow)]
    batch: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
struct BodyWithKey {
    #[serde(rename = "writeKey")]
    write_key: Option<String>,
}

/// Estimates the bytes that translating a body takes. The fuzz target `collector` checks the estimate.
pub fn estimate_decoded_bytes(body: &[u8]) -> usize {
    let list_count = body.iter().filter(|byte| **byte == b'[').count();
    let comma_count = body.iter().filter(|byte| **byte == b',').count();
    estimate_json(body) + list_count * LIST_BYTES + comma_count * LIST_ENTRY_BYTES
}

/// Returns the `writeKey` at the top of a body, if it has one.
pub fn find_write_key(body: &[u8]) -> Option<String> {
    let text = to_strict_json(body).ok()?;
    serde_json::from_str::<BodyWithKey>(&text).ok()?.write_key
}

/// Returns the text of each message.
///
/// # Errors
/// `Invalid` if `json` is not an object, or lacks the list that a batch needs. The error does not quote the input.
pub(super) fn split_messages(json: &str, kind: BodyKind) -> Result<Vec<&str>> {
    if !json.trim_start().starts_with('{') {
        return Err(Error::invalid("body", "the body must be a JSON object"));
    }
    let messages = match kind {
        BodyKind::Batch => serde_json::from_str::<BatchBody<'_>>(json).map(|body| body.batch),
        BodyKind::Call(_) => serde_json::from_str::<&RawValue>(json).map(|message| vec![message]),
    };
    match messages {
        Ok(messages) => Ok(messages.into_iter().map(RawValue::get).collect()),
        Err(error) if error.is_data() => Err(Error::invalid("batch", "the body must have a list of messages in batch")),
        Err(error) => Err(Error::invalid("body", format!("the body is not JSON: {error}"))),
    }
}

/// Replaces two things that SDKs send and a JSON parser refuses. A number that is not finite becomes `null`. Half of a
/// surrogate pair, which JavaScript writes for a text that was cut within an emoji, becomes U+FFFD.
///
/// # Errors
/// `Invalid` if the body is not UTF-8.
pub(super) fn to_strict_json(body: &[u8]) -> Result<Cow<'_, str>> {
    let text = std::str::from_utf8(body).map_err(|_| Error::invalid("body", "the body is not UTF-8"))?;
    let mut repaired = String::new();
    let mut copied_bytes = 0;
    let mut is_in_string = false;
    let mut position = 0;
    while position < body.len() {
        let token = next_token(&body[position..], is_in_string);
        if let Some(replacement) = token.replacement {
            repaired.push_str(&text[copied_bytes..position]);
            repaired.push_str(replacement);
            copied_bytes = position + token.length;
        }
        if body[position] == b'"' {
            is_in_string = !is_in_string;
        }
        position += token.length;
    }
    if copied_bytes == 0 {
        return Ok(Cow::Borrowed(text));
    }
    repaired.push_str(&text[copied_bytes..]);
    Ok(Cow::Owned(repaired))
}

/// An escape, a number that is not finite, or any other single byte.
struct JsonToken {
    length: usize,
    replacement: Option<&'static str>,
}

fn next_token(rest: &[u8], is_in_string: bool) -> JsonToken {
    let unchanged = |length| JsonToken { length, replacement: None };
    match rest[0] {
        b'\\' if is_in_string => match escaped_code_unit(rest) {
            Some(0xd800..=0xdbff)
                if matches!(escaped_code_unit(&rest[UNICODE_ESCAPE_BYTES..]), Some(0xdc00..=0xdfff)) =>
            {
                unchanged(2 * UNICODE_ESCAPE_BYTES)
            }
            Some(0xd800..=0xdfff) => JsonToken { length: UNICODE_ESCAPE_BYTES, replacement: Some("\\ufffd") },
            _ => unchanged(2),
        },
        b'N' | b'I' | b'-' if !is_in_string => {
            match NON_FINITE_NUMBERS.iter().find(|number| rest.starts_with(number.as_bytes())) {
                Some(number) => JsonToken { length: number.len(), replacement: Some("null") },
                None => unchanged(1),
            }
        }
        _ => unchanged(1),
    }
}

/// Returns the UTF-16 code unit of the escape with which `text` starts.
fn escaped_code_unit(text: &[u8]) -> Option<u16> {
    let digits = text.get(..UNICODE_ESCAPE_BYTES)?.strip_prefix(b"\\u")?;
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}
