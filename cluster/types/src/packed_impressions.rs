//! The impressions of one user and list as one event, in the log and in the store. See `docs/design/storage.md#events`.
//!
//! Events cannot gain a field, so a packed event has its items in its context. It is recognized by the position 0, and
//! its id by not being a pseudonym. No release accepts either from a client.
//!
//! | id | form, with hashes of 16 hexadecimal digits |
//! |---|---|
//! | of a record | `!`, hash of the list |
//! | of one impression | `!`, hash of the list, hash of the item |
//! | of one impression, for clients | `docent.seen:`, hash of the list, hash of the item |

/// The cluster format from which impressions are packed.
pub const PACKED_IMPRESSIONS_FORMAT: u8 = 35;
/// The most items in a record, which bounds the cost of extending it. All replicas must use the same value.
pub const MAX_PACKED_ITEMS: usize = 100;
/// The position of a packed event.
pub const PACKED_POSITION: Option<u32> = Some(0);
/// The key of the context entry that [`encode_items`] writes.
pub const PACKED_ITEMS_KEY: &str = "docent.seen";

const STORED_PREFIX: &str = "!";
const PUBLIC_PREFIX: &str = "docent.seen:";
const HASH_DIGITS: usize = 16;

/// Returns the id by which clients know an impression.
pub fn public_id(list_hash: u64, item_hash: u64) -> String {
    format!("{PUBLIC_PREFIX}{list_hash:016x}{item_hash:016x}")
}

/// Returns the id that an impression of a record has inside the cluster.
pub fn stored_id(record_id: &str, item_hash: u64) -> String {
    format!("{record_id}{item_hash:016x}")
}

/// Translates an impression's id from a client. Returns `None` for any other event id.
pub fn to_stored_id(public_id: &str) -> Option<String> {
    replace_prefix(public_id, PUBLIC_PREFIX, STORED_PREFIX)
}

/// Translates an impression's id for a client. Returns `None` for any other event id.
pub fn to_public_id(stored_id: &str) -> Option<String> {
    replace_prefix(stored_id, STORED_PREFIX, PUBLIC_PREFIX)
}

fn replace_prefix(id: &str, old_prefix: &str, new_prefix: &str) -> Option<String> {
    let hashes = id.strip_prefix(old_prefix)?;
    let is_valid = hashes.len() == 2 * HASH_DIGITS && hashes.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| [new_prefix, hashes].concat())
}

/// Returns the id of a packed record, given that id or the stored id of one of its impressions.
pub fn packed_record_id(stored_id: &str) -> Option<&str> {
    if !stored_id.starts_with(STORED_PREFIX) {
        return None;
    }
    stored_id.get(..STORED_PREFIX.len() + HASH_DIGITS)
}

/// The fields in which the impressions of one record can differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackedItem<'a> {
    pub item_id: &'a str,
    pub position: u32,
    pub timestamp_ms: i64,
    /// The log index of the command that added the item.
    pub log_index: u64,
    /// The index of its event within that command.
    pub offset: u32,
    /// The encoded [mark](crate::event_source::BrowserMark), if a browser reported the item.
    pub browser_mark: Option<&'a str>,
    pub import: Option<u32>,
}

/// Encodes each item as its differences from the one before. `base` has the fields of the packed event itself.
///
/// A field is a decimal number and a tag. For a text, the number is its length, and the text follows the tag. An item
/// ends with its id, and by default has the next position. So `4:lamp7p3:rug` has a lamp at 1 and a rug at 7.
pub fn encode_items<'a>(base: PackedItem<'a>, items: &[PackedItem<'a>]) -> String {
    let mut text = String::new();
    let mut previous = base;
    for item in items {
        if item.position != previous.position.wrapping_add(1) {
            text += &format!("{}p", item.position);
        }
        if item.timestamp_ms != previous.timestamp_ms {
            text += &format!("{}t", item.timestamp_ms);
        }
        if item.log_index != previous.log_index {
            text += &format!("{}l", item.log_index);
        }
        if item.offset != previous.offset {
            text += &format!("{}o", item.offset);
        }
        if item.import != previous.import {
            text += &format!("{}i", item.import.unwrap_or(0));
        }
        if item.browser_mark != previous.browser_mark {
            match item.browser_mark {
                Some(mark) => text += &format!("{}m{mark}", mark.len()),
                None => text.push('b'),
            }
        }
        text += &format!("{}:{}", item.item_id.len(), item.item_id);
        previous = *item;
    }
    text
}

/// Reverses [`encode_items`]. Returns `None` if the text is malformed, or has no items or too many.
pub fn decode_items<'a>(base: PackedItem<'a>, mut text: &'a str) -> Option<Vec<PackedItem<'a>>> {
    let mut items = Vec::new();
    let mut item = PackedItem { position: base.position.wrapping_add(1), ..base };
    while !text.is_empty() {
        let tag_index = text.bytes().position(|byte| !byte.is_ascii_digit() && byte != b'-')?;
        let number = &text[..tag_index];
        let tag = text.as_bytes()[tag_index];
        text = text.get(tag_index + 1..)?;
        match tag {
            b'p' => item.position = number.parse().ok()?,
            b't' => item.timestamp_ms = number.parse().ok()?,
            b'l' => item.log_index = number.parse().ok()?,
            b'o' => item.offset = number.parse().ok()?,
            b'i' if number == "0" => item.import = None,
            b'i' => item.import = Some(number.parse().ok()?),
            b'b' => item.browser_mark = None,
            b'm' => item.browser_mark = Some(take_text(&mut text, number)?),
            b':' if items.len() < MAX_PACKED_ITEMS => {
                item.item_id = take_text(&mut text, number)?;
                items.push(item);
                item.position = item.position.wrapping_add(1);
            }
            _ => return None,
        }
    }
    (!items.is_empty()).then_some(items)
}

fn take_text<'a>(text: &mut &'a str, length: &str) -> Option<&'a str> {
    let (taken, rest) = text.split_at_checked(length.parse().ok()?)?;
    *text = rest;
    Some(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_items_keep_their_fields_and_their_encoding() {
        let base = PackedItem::default();
        let first = PackedItem { item_id: "1:é", position: 1, ..base };
        let second = PackedItem {
            item_id: "rug",
            position: 7,
            timestamp_ms: 5,
            log_index: 9,
            offset: 2,
            browser_mark: Some("+"),
            import: Some(3),
        };
        let third = PackedItem { item_id: "8", position: 8, browser_mark: None, import: None, ..second };
        let text = encode_items(base, &[first, second, third]);
        assert_eq!(text, "4:1:é7p5t9l2o3i1m+3:rug0ib1:8");
        assert_eq!(decode_items(base, &text), Some(vec![first, second, third]));
    }

    #[test]
    fn malformed_packed_items_are_refused() {
        for text in ["", "3", "3:a", "1:é", "1é", "-1:a", "1x1:a", "1:a".repeat(MAX_PACKED_ITEMS + 1).as_str()] {
            assert_eq!(decode_items(PackedItem::default(), text), None, "{text}");
        }
    }
}
