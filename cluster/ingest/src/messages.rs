//! Formats counts, times and quoted input for notes, warnings and error messages.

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

/// Formats a count with grouped thousands: `1,200`.
pub fn format_count(count: u64) -> String {
    let mut digits = count.to_string();
    let mut group_start = digits.len();
    while group_start > 3 {
        group_start -= 3;
        digits.insert(group_start, ',');
    }
    digits
}

/// Formats a count with grouped thousands and a regular noun: `1 file`, `1,200 files`.
pub fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", format_count(count))
}

/// Formats milliseconds since 1970 as RFC 3339, or as the plain number if it is outside the calendar's range.
pub fn format_time(timestamp_ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(timestamp_ms) {
        Ok(time) => format!("{time:.0}"),
        Err(_) => timestamp_ms.to_string(),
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
