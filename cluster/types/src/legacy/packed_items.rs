//! The text in which format 35 keeps the impressions of a list.

use super::reserved_keys::{format_browser_mark, parse_browser_mark};
use crate::event::Impression;
use crate::packed_impressions::MAX_PACKED_ITEMS;

/// Encodes each item as its differences from the one before. `base` has the fields of the packed event itself.
///
/// A field is a decimal number and a tag. For a text, the number is its length, and the text follows the tag. An item
/// ends with its id, and by default has the next position. So `4:lamp7p3:rug` has a lamp at 1 and a rug at 7.
pub(super) fn encode_items<'a>(base: Impression<&'a str>, items: &[Impression<&'a str>]) -> String {
    let mut text = String::new();
    let mut previous = base;
    for item in items {
        if item.position != previous.position.wrapping_add(1) {
            text += &format!("{}p", item.position);
        }
        if item.timestamp_ms != previous.timestamp_ms {
            text += &format!("{}t", item.timestamp_ms);
        }
        if item.sequence.log_index != previous.sequence.log_index {
            text += &format!("{}l", item.sequence.log_index);
        }
        if item.sequence.offset != previous.sequence.offset {
            text += &format!("{}o", item.sequence.offset);
        }
        if item.import != previous.import {
            text += &format!("{}i", item.import.unwrap_or(0));
        }
        if item.browser != previous.browser {
            match item.browser.map(format_browser_mark) {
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
pub(super) fn decode_items<'a>(base: Impression<&'a str>, mut text: &'a str) -> Option<Vec<Impression<&'a str>>> {
    let mut items = Vec::new();
    let mut item = Impression { position: base.position.wrapping_add(1), ..base };
    while !text.is_empty() {
        let tag_index = text.bytes().position(|byte| !byte.is_ascii_digit() && byte != b'-')?;
        let number = &text[..tag_index];
        let tag = text.as_bytes()[tag_index];
        text = text.get(tag_index + 1..)?;
        match tag {
            b'p' => item.position = number.parse().ok()?,
            b't' => item.timestamp_ms = number.parse().ok()?,
            b'l' => item.sequence.log_index = number.parse().ok()?,
            b'o' => item.sequence.offset = number.parse().ok()?,
            b'i' if number == "0" => item.import = None,
            b'i' => item.import = Some(number.parse().ok()?),
            b'b' => item.browser = None,
            b'm' => item.browser = Some(parse_browser_mark(take_text(&mut text, number)?)),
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
    use crate::event_record::EventSequence;
    use crate::event_source::BrowserMark;

    fn item(item_id: &str, position: u32) -> Impression<&str> {
        Impression { item_id, position, ..Impression::default() }
    }

    #[test]
    fn items_have_only_their_differences_and_come_back_whole() {
        let base = item("", 0);
        assert_eq!(encode_items(base, &[item("lamp", 1), item("rug", 7)]), "4:lamp7p3:rug");
        let late = Impression {
            timestamp_ms: 5,
            sequence: EventSequence { log_index: 8, offset: 2 },
            browser: Some(BrowserMark { is_dislike: true, is_listed: true, arrival_ms: Some(90_000) }),
            import: Some(3),
            ..item("3:ü", 2)
        };
        let items = [item("lamp", 1), late, item("7", 3)];
        let text = encode_items(base, &items);
        assert_eq!(text, "4:lamp5t8l2o3i7m-+900004:3:ü0t0l0o0ib1:7");
        assert_eq!(decode_items(base, &text).unwrap(), items);
    }

    #[test]
    fn malformed_items_are_refused() {
        let too_many = "1:a".repeat(MAX_PACKED_ITEMS + 1);
        for text in ["", "4", "9:lamp", "1:ü", "-1:a", "3x1:a", "p1:a", &too_many] {
            assert_eq!(decode_items(item("", 0), text), None, "{text}");
        }
    }
}
