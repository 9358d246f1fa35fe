//! Escapes text that strangers may have chosen, for terminals and for exported files.
//!
//! An id that a file cannot hold as it is becomes `escaped:` and its percent-encoding. Other ids stay unchanged.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;

const ESCAPED_ID_PREFIX: &str = "escaped:";
const ENCODED_BYTES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':');

/// Returns true for a character that controls a terminal, ends a line or reorders the text after it.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes all control characters but `kept` in the form `\u001b`, which does not change the meaning of a JSON string.
pub fn escape_controls(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !kept.contains(&character) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Formats a value as one line of JSON, and also escapes the control characters that JSON allows in a string.
pub fn to_escaped_json(value: &impl serde::Serialize) -> serde_json::Result<String> {
    let json = serde_json::to_string(value)?;
    let is_printable = json.is_ascii() && !json.contains('\u{7f}');
    Ok(if is_printable { json } else { escape_controls(&json, &[]) })
}

/// Returns an id for a cell of a CSV file. The cell may still need quotes.
pub fn escape_csv_id(id: &str) -> Cow<'_, str> {
    // The import trims cells, so it would merge two ids that differ only in surrounding white space.
    let is_visible_ascii = id.bytes().all(|byte| byte.is_ascii_graphic());
    let is_altered = !is_visible_ascii && (id.trim() != id || id.contains(is_control));
    if is_altered || is_formula(id) || id.starts_with(ESCAPED_ID_PREFIX) {
        return encode_id(id).into();
    }
    id.into()
}

/// Returns an id for a line whose ids are separated by white space and have no quotes.
pub fn escape_listed_id(id: &str) -> Cow<'_, str> {
    if id.contains(char::is_whitespace) || id.starts_with('"') { encode_id(id).into() } else { escape_csv_id(id) }
}

/// Reverses [`escape_csv_id`]. Any text that it cannot have written stays as it is, so `escaped:ann` is not `ann`.
pub(crate) fn unescape_csv_id(cell: String) -> String {
    let Some(encoded) = cell.strip_prefix(ESCAPED_ID_PREFIX) else { return cell };
    let id = percent_decode_str(encoded).decode_utf8_lossy().into_owned();
    let was_escaped = escape_csv_id(&id) == cell;
    if was_escaped { id } else { cell }
}

fn encode_id(id: &str) -> String {
    format!("{ESCAPED_ID_PREFIX}{}", utf8_percent_encode(id, ENCODED_BYTES))
}

/// Returns true if a spreadsheet could run the text. Ids such as `-17` and `@ann` can call nothing.
fn is_formula(id: &str) -> bool {
    id.starts_with('=') || (id.starts_with(['+', '-', '@']) && id.contains(['(', '|', '!']))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_ids_that_a_file_cannot_hold_are_escaped() {
        for id in ["", "-17", "@ann", "50%", "Lovelace, Ada", "Zoë"] {
            assert_eq!(escape_csv_id(id), id);
        }
        assert_eq!(escape_csv_id("=1+1"), "escaped:%3D1%2B1");
        assert_eq!(escape_listed_id("a b"), "escaped:a%20b");
        assert_eq!(unescape_csv_id("escaped:ann".to_owned()), "escaped:ann");
    }

    proptest! {
        #[test]
        fn every_id_is_written_without_controls_and_read_back(id in "(escaped:)?[ a%20=\"\n\u{1b}\u{7f}\u{85}]{0,6}") {
            let cell = escape_csv_id(&id);
            let json = to_escaped_json(&id).unwrap();
            prop_assert!(!cell.contains(is_control) && !json.contains(is_control));
            prop_assert_eq!(unescape_csv_id(cell.trim().to_owned()), id.clone());
            prop_assert_eq!(serde_json::from_str::<String>(&json).unwrap(), id.clone());
        }
    }
}
