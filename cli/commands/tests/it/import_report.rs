//! The unit tests of `src/import/report.rs`.

use docent_commands::error::ExitStatusCode;
use docent_commands::import::report::ImportReport;
use docent_commands::output;
use docent_ingest::row::RejectReason;

#[test]
fn all_rejections_are_written_few_are_printed_and_too_many_fail_the_import() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("rejects");
    let mut report = ImportReport::new(99, Some(&path), false).unwrap();
    let reason = RejectReason::for_field("value", "must be a finite number");
    let printed: Vec<String> =
        (1..=100).filter_map(|line| report.record_rejection("f.csv", line, &reason).unwrap()).collect();
    assert_eq!(printed.len(), 21);
    assert_eq!(printed[0], "f.csv:1: value: must be a finite number");
    let failure = report.finish(output::OutputFormat::Json).unwrap_err();
    assert_eq!(failure.exit_code, ExitStatusCode::Rejected);
    assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 100);
}

#[test]
fn exactly_as_many_rejections_as_allowed_do_not_fail_the_import() {
    let mut report = ImportReport::new(1, None, false).unwrap();
    report.record_rejection("f", 1, &RejectReason::for_line("malformed")).unwrap();
    assert!(report.finish(output::OutputFormat::Json).is_ok());
}

#[test]
fn a_rejection_is_one_line_without_control_characters() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("rejects");
    let mut report = ImportReport::new(1, Some(&path), false).unwrap();
    let reason = RejectReason::for_field("\x1b[2Jsize\r\nf.csv:9", "is\u{202e} too long");
    let printed = report.record_rejection("f.csv", 1, &reason).unwrap().unwrap();
    assert_eq!(printed, r"f.csv:1: \u001b[2Jsize\u000d\u000af.csv:9: is\u202e too long");
    report.finish(output::OutputFormat::Json).unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), printed + "\n");
}
