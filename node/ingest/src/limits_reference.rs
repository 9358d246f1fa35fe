//! Checks that the limits in `docs/reference` are those of the code. `DOCENT_UPDATE_DOCS=1` rewrites their rows.

use crate::file_system::MAX_FILES;
use crate::json::MAX_VALUES;
use crate::lines::MAX_LINE_BYTES;
use docent_api::uploads::MAX_CHUNK_BYTES;
use docent_types::import::{MAX_REMOVED_FIELDS, UNDO_DEPTH};
use docent_types::limits::*;
use docent_types::rules::MAX_FILTER_BYTES;
use docent_types::schema::MAX_TYPES;
use docent_types::schema::attribute::MAX_VECTOR_LENGTH;
use docent_unpack::UnpackLimits;

/// Writes a number with commas between its thousands.
fn count(number: usize) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", count(number / 1_000), number % 1_000) }
}

fn size(bytes: usize) -> String {
    let unit = [("GiB", 30), ("MiB", 20), ("KiB", 10)].into_iter().find(|(_, shift)| bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| format!("{} bytes", count(bytes)), |(unit, shift)| format!("{} {unit}", bytes >> shift))
}

fn describe_unpacking(limits: UnpackLimits) -> String {
    let sizes = [limits.max_inflated_bytes, limits.max_output_bytes, limits.max_memory_bytes];
    let sizes = sizes.map(|bytes| size(bytes as usize)).join("; ");
    format!("{sizes}; {} s; {}", count(limits.max_cpu_seconds as usize), count(limits.max_parts))
}

/// Returns the first cell of each row, and its second one.
fn rows() -> Vec<(&'static str, String)> {
    vec![
        ("user, item, session, recommendation id", format!("1 to {} of UTF-8, compared bytewise", size(MAX_ID_BYTES))),
        ("event id", format!("1 to {}", size(MAX_EVENT_ID_BYTES))),
        ("event type, attribute or context key", size(MAX_NAME_BYTES)),
        ("categories of an item; one category", format!("{MAX_CATEGORIES}; {}", size(MAX_CATEGORY_BYTES))),
        ("types of events in the schema; declared attributes of items, and of users", format!("{MAX_TYPES} each")),
        ("title; description", format!("{}; {}", size(MAX_TEXT_BYTES), size(MAX_DESCRIPTION_BYTES))),
        (
            "attributes of an item or a user; one value, such as a list of tags; all values",
            format!("{}; {}; {}", count(MAX_ATTRIBUTES), size(MAX_ATTRIBUTE_BYTES), size(MAX_TOTAL_ATTRIBUTE_BYTES)),
        ),
        ("numbers of a vector attribute", count(MAX_VECTOR_LENGTH.into())),
        ("context entries; one value", format!("{MAX_CONTEXT_ENTRIES}; {}", size(MAX_TEXT_BYTES))),
        ("filter or formula", size(MAX_FILTER_BYTES)),
        ("events, users or items of a batch", count(MAX_BATCH_SIZE)),
        ("request, before and after decompression", size(MAX_REQUEST_BYTES)),
        ("blocked items of a user; excluded ids of a query", [MAX_BLOCKS, MAX_EXCLUDED_ITEMS].map(count).join("; ")),
        ("`n`", format!("1 to {}, 10 when not given", count(MAX_RESPONSE_ITEMS as usize))),
        (
            "`docent import`: a line; its JSON values; its columns or empty cells",
            format!("{}; {}; {}", size(MAX_LINE_BYTES), count(MAX_VALUES), count(MAX_REMOVED_FIELDS)),
        ),
        (
            "`docent import`: files; imports that can be undone for one item",
            format!("{}; the last {UNDO_DEPTH} that changed it", count(MAX_FILES)),
        ),
        (
            "`docent import` of a workbook or zip: unpacked; as text; memory; processor time; sheets and files",
            describe_unpacking(UnpackLimits::COMMAND),
        ),
        (
            "the same in an upload; its size as sent",
            format!("{}; {}", describe_unpacking(UnpackLimits::UPLOAD), size(MAX_CHUNK_BYTES)),
        ),
    ]
}

#[test]
fn the_table_of_limits_is_up_to_date() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/limits.md");
    let committed = std::fs::read_to_string(&path).unwrap();
    let mut page = committed.clone();
    for (label, limit) in rows() {
        let start = format!("| {label} |");
        let row = committed.lines().find(|line| line.starts_with(&start));
        page = page.replace(row.unwrap_or_else(|| panic!("there is no row {start}")), &format!("{start} {limit} |"));
    }
    if std::env::var("DOCENT_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(&path, page).unwrap();
    }
    assert!(page == committed, "docs/reference/limits.md is stale; run this test with DOCENT_UPDATE_DOCS=1");
}
