//! Formats counts, sizes and times for messages, so that nodes and the command line write them alike.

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

/// Formats the date in UTC of a time in milliseconds since 1970, as in `2026-03-01`.
pub fn format_date(timestamp_ms: i64) -> String {
    format_time(timestamp_ms).chars().take_while(|character| *character != 'T').collect()
}

/// Formats a size in binary units, as in `512 B` and `12.30 MiB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1_024 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog(1_024);
    format!("{:.2} {}", bytes as f64 / 1_024_u64.pow(exponent) as f64, UNITS[exponent as usize])
}
