//! Rules for recommendations: responses obey the person's restrictions, and stored recommendations follow merges and
//! erasures. Storing is best effort, so a recommendation must only persist once a read has returned it.

use super::person::PersonHistory;
use super::records::RecordRead;
use crate::check::ViolationCollector;
use crate::history::{ConsentFlag, IdentityCall, IdentityOperation, IdentityOutcome};

/// The consent flags that must all be on for a recommendation to be stored.
const FLAGS_TO_STORE: [ConsentFlag; 2] = [ConsentFlag::Collect, ConsentFlag::Recommend];

pub(super) fn check_response(
    person: &PersonHistory<'_>,
    query: &IdentityOperation,
    violations: &mut ViolationCollector,
) {
    let IdentityOutcome::Recommendations { items, is_personal, has_user_state, .. } = &query.outcome else { return };
    let record_read = RecordRead::from_operation(query);
    if *is_personal
        && let Some(opt_out) = person.opt_out_in_force(&query.user, ConsentFlag::Recommend, record_read.from_us)
    {
        record_read.report(
            violations,
            "personalized after opt-out",
            format!("the response is personalized after {opt_out}"),
        );
    }
    if !has_user_state {
        return;
    }
    let blocks = person.blocks_in_force(&query.user, record_read.from_us, record_read.until_us);
    for block in items.iter().filter_map(|item| blocks.get(item.as_str())) {
        record_read.report(
            violations,
            "blocked item shown",
            format!("the response contains the item blocked by {block}"),
        );
    }
}

pub(super) fn check_stored(person: &PersonHistory<'_>, read: &IdentityOperation, violations: &mut ViolationCollector) {
    let IdentityOutcome::StoredRecommendations(stored) = &read.outcome else { return };
    let record_read = RecordRead::from_operation(read);
    let mut unexplained = stored.len();
    let mut unknown_queries = 0;
    for query in person.calls(IdentityCall::Recommend {}) {
        let IdentityOutcome::Recommendations { recommendation_id, .. } = &query.outcome else {
            unknown_queries += 1;
            continue;
        };
        if stored.contains(recommendation_id) {
            unexplained = unexplained.saturating_sub(1);
            check_may_be_stored(person, query, &record_read, violations);
        } else if must_be_stored(person, query, recommendation_id, read) {
            record_read.report(
                violations,
                "stored recommendation lost",
                format!("the response to {query} was stored and is missing"),
            );
        }
    }
    if unexplained > unknown_queries {
        record_read.report(
            violations,
            "phantom recommendation",
            format!("{stored:?} includes recommendations that this person never received"),
        );
    }
}

fn check_may_be_stored<'a>(
    person: &PersonHistory<'a>,
    query: &'a IdentityOperation,
    record_read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    for flag in FLAGS_TO_STORE {
        if let Some(opt_out) = person.opt_out_in_force(&query.user, flag, query.called_us) {
            record_read.report(
                violations,
                "recommendation stored after opt-out",
                format!("{query} was stored after {opt_out}"),
            );
        }
    }
    // Recommendations are stored in the background. One that arrives after an erasure is recognized by its timestamp,
    // which is unreliable under clock skew.
    if !person.has_clock_skew
        && let Some(erasure) = person.erasure_covering(query, record_read.from_us)
    {
        record_read.report(
            violations,
            "erased recommendation kept",
            format!("the response to {query} is stored after {erasure}"),
        );
    }
}

/// Returns true if an earlier read returned the recommendation for this person, and nothing may have removed it since.
fn must_be_stored(
    person: &PersonHistory<'_>,
    query: &IdentityOperation,
    recommendation_id: &String,
    read: &IdentityOperation,
) -> bool {
    let was_stored = person.calls(IdentityCall::ReadStoredRecommendations {}).any(|earlier| {
        let returned_recommendation =
            matches!(&earlier.outcome, IdentityOutcome::StoredRecommendations(ids) if ids.contains(recommendation_id));
        returned_recommendation && person.has_reached(earlier, &read.user, read.called_us)
    });
    let may_have_opted_out =
        FLAGS_TO_STORE.into_iter().any(|flag| person.calls(IdentityCall::OptOut { flag }).next().is_some());
    was_stored && !may_have_opted_out && !person.may_be_erased_by_timestamp(query.called_us, read.returned_us)
}
