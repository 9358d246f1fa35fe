//! The unit tests of `src/output.rs`.

use docent_api::text::{format_bytes, format_count, pluralize};
use docent_commands::output::{MAX_TABLE_WIDTH, build_table, describe_progress, wrap_text};
use std::io::IsTerminal;
use std::time::Duration;

#[test]
fn a_progress_line_has_a_share_and_an_estimate_once_something_is_done() {
    let describe = |position| describe_progress(position, 400, Duration::from_secs(10), "busy");
    assert_eq!(describe(0), "0 %, busy");
    assert_eq!(describe(100), "25 %, busy, about 30 seconds left");
    assert_eq!(describe(401), "100 %, busy");
}

#[test]
fn a_table_wraps_long_text_but_not_ids_or_short_cells() {
    let long_id = "x".repeat(50);
    let row = vec![long_id.clone(), "not collected".to_owned(), "some words ".repeat(40)];
    let mut table = build_table(&["id", "state", "text"], &[], [row]);
    if std::io::stdout().is_terminal() {
        table.set_width(MAX_TABLE_WIDTH);
    }
    let text = table.to_string();
    assert!(text.lines().all(|line| line.chars().count() <= usize::from(MAX_TABLE_WIDTH)), "{text}");
    assert!(text.contains(&long_id) && text.contains("not collected"), "{text}");
}

#[test]
fn text_is_wrapped_after_punctuation_and_never_inside_a_word() {
    let word = "x".repeat(100);
    let text = format!("{word}; the second clause does not fit");
    assert_eq!(wrap_text(&text), [format!("{word};").as_str(), "the second clause does not fit"]);
    let long_word = "x".repeat(200);
    assert_eq!(wrap_text(&format!("{long_word} end")), [long_word.as_str(), "end"]);
    assert!(wrap_text("").is_empty());
}

#[test]
fn sizes_have_binary_units() {
    let sizes = [0, 1_023, 1_024, 3 << 19, u64::MAX].map(format_bytes);
    assert_eq!(sizes, ["0 B", "1023 B", "1.00 KiB", "1.50 MiB", "16.00 EiB"]);
}

#[test]
fn thousands_are_separated() {
    let pairs = [(0, "0"), (999, "999"), (1_000, "1,000"), (1_234_567, "1,234,567"), (100_836, "100,836")];
    for (n, text) in pairs {
        assert_eq!(format_count(n), text);
    }
    assert_eq!((pluralize(1, "line"), pluralize(0, "line")), ("1 line".to_owned(), "0 lines".to_owned()));
}
