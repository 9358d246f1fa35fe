//! The unit tests of `src/import/sender.rs`.

use docent_commands::import::sender::{to_entity_batch_result, to_event_batch_result};
use docent_ingest::batch::RecordOutcome;
use docent_proto::event_columns::OUTCOME_NAMES;
use docent_proto::v1;
use docent_types::Error;
use std::time::Duration;

/// Derives the outcomes for a batch of the items `a`, `b` and `c` from the cluster's response.
fn item_outcomes(left_out: Result<Vec<String>, Error>) -> Result<Vec<RecordOutcome>, Error> {
    let ids = ["a", "b", "c"].map(str::to_owned);
    Ok(to_entity_batch_result(left_out, "items", &ids.each_ref())?.outcomes)
}

#[test]
fn one_invalid_record_is_rejected_and_the_rest_are_retried() {
    let outcomes = item_outcomes(Err(Error::invalid("items[1].title", "title has 9000 bytes"))).unwrap();
    assert!(matches!(&outcomes[1], RecordOutcome::Rejected(reason) if reason.field.as_deref() == Some("title")));
    assert!(matches!(&outcomes[0], RecordOutcome::Retry { .. }));
}

#[test]
fn an_error_that_names_no_record_of_the_batch_fails_the_whole_batch() {
    for field in ["items[9].title", "items", "users[1].x"] {
        assert!(item_outcomes(Err(Error::invalid(field, "x"))).is_err(), "{field}");
    }
}

#[test]
fn a_record_that_the_cluster_left_out_counts_as_deleted() {
    let outcomes = item_outcomes(Ok(vec!["b".to_owned()])).unwrap();
    assert_eq!(outcomes, [RecordOutcome::Accepted, RecordOutcome::Deleted, RecordOutcome::Accepted]);
}

/// Returns the outcome of an event with an error, which follows an accepted one.
fn event_outcome(outcome: &str, error_kind: &str) -> RecordOutcome {
    let error = v1::ErrorDetail { kind: error_kind.to_owned(), retry_after_ms: Some(5), ..v1::ErrorDetail::default() };
    let code = OUTCOME_NAMES.iter().position(|name| *name == outcome).unwrap_or(OUTCOME_NAMES.len());
    let errors = vec![v1::EventError { index: 1, error: Some(error) }];
    let response =
        v1::IngestEventColumnsResponse { outcomes: vec![0, code as u8].into(), errors, ..Default::default() };
    let mut outcomes = to_event_batch_result(response, 2).expect("both events have an outcome").outcomes;
    assert_eq!(outcomes[0], RecordOutcome::Accepted);
    outcomes.remove(1)
}

#[test]
fn only_permanent_errors_reject_a_record() {
    assert!(matches!(event_outcome("rejected", "invalid"), RecordOutcome::Rejected(_)));
    let retry = RecordOutcome::Retry { after: Some(Duration::from_millis(5)), reason: String::new() };
    let cases = [("unknown", "unknown"), ("rejected", "overloaded"), ("rejected", "unavailable"), ("new", "")];
    let failing_shards = [("rejected", "internal"), ("rejected", "corrupt")];
    for (outcome, error_kind) in cases.into_iter().chain(failing_shards) {
        assert_eq!(event_outcome(outcome, error_kind), retry, "{outcome} {error_kind}");
    }
}
