//! The unit tests of `src/commands/export/record_writer.rs`.

use docent_commands::commands::export::record_writer::{
    NestedFormat, TableFormat, choose_format, is_unavailable_format,
};
use docent_object_storage::Location;

#[test]
fn the_flag_wins_over_the_extension() {
    let choose = |flag, name: &str| choose_format(flag, Some(&Location::Local(name.into())), TableFormat::Jsonl);
    assert_eq!(choose(None, "day.1.PARQUET").unwrap(), TableFormat::Parquet);
    assert_eq!(choose(None, "parquet").unwrap(), TableFormat::Jsonl);
    assert_eq!(choose(Some(TableFormat::Csv), "events.parquet").unwrap(), TableFormat::Csv);
}

#[test]
fn only_the_extension_of_a_format_that_the_export_lacks_is_reported() {
    assert!(is_unavailable_format::<NestedFormat>("csv"));
    assert!(!is_unavailable_format::<NestedFormat>("jsonl"));
    assert!(!is_unavailable_format::<NestedFormat>("txt"));
}
