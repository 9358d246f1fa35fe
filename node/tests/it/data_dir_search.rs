//! Tests the search of a data directory for a text.

use docent_node::housekeeping::data_dir_search::{DataDirFileFormat, READ_BYTES, search};
use std::fs;

#[test]
fn a_text_is_found_across_reads_and_an_unknown_file_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    assert!(search(dir.path(), "planted").is_err(), "a wrong directory must not pass as clean");

    fs::create_dir(dir.path().join("journal")).unwrap();
    let segment = [vec![0xff; READ_BYTES as usize - 3], b"planted".to_vec()].concat();
    fs::write(dir.path().join("journal/0000000000000001.journal"), segment).unwrap();
    fs::write(dir.path().join("copy.gz"), [0x1f, 0x8b, 0x08]).unwrap();
    let report = search(dir.path(), "planted").unwrap();
    assert_eq!(report.matches, [("journal/0000000000000001.journal".into(), DataDirFileFormat::JournalSegment)]);
    assert_eq!(report.failures, [("copy.gz".into(), "its format is unknown".to_owned())]);
}
