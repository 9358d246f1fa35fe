//! Formats counts, times and quoted input for notes, warnings and error messages.

pub use docent_api::text::{format_count, format_time, pluralize};

/// The length at which a field name or message is truncated. Both may quote input of any length.
const MAX_REASON_BYTES: usize = 1_000;
/// The number of characters of a cell that a message quotes.
const MAX_QUOTED_CHARS: usize = 40;

/// Truncates a message that quotes the input to a bounded length.
pub(crate) fn truncate_message(text: String) -> String {
    if text.len() <= MAX_REASON_BYTES {
        return text;
    }
    format!("{}...", &text[..text.floor_char_boundary(MAX_REASON_BYTES)])
}

/// Shortens a piece of the input, so that a message can quote it.
pub(crate) fn shorten_quote(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_grouped_thousands_and_the_right_plural() {
        for (count, text) in [(1, "1 file"), (999, "999 files"), (1_000, "1,000 files"), (1_234_567, "1,234,567 files")]
        {
            assert_eq!(pluralize(count, "file"), text);
        }
    }
}
