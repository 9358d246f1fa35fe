//! The unit tests of `src/model_summary.rs`.

use docent_commands::model_summary::format_summary;
use docent_proto::v1;

#[test]
fn the_summary_starts_a_line_for_each_note_and_has_no_long_line() {
    let comparison = format!("first note; {}", "long note, ".repeat(20));
    let summary = format_summary(&v1::Job::default(), &v1::Model { comparison, ..v1::Model::default() });
    assert!(summary.lines().any(|line| line == "first note"), "{summary}");
    assert!(summary.lines().all(|line| line.len() <= 120), "{summary}");
    assert_eq!(summary.matches("long note").count(), 20);
}
