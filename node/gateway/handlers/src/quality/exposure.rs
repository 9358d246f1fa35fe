//! The warnings and advice about what lists have shown.

use super::warning;
use docent_api::data_quality::{DataQualityWarning, ExposureDay};
use docent_api::text::{format_count, format_date, format_time, pluralize};
use docent_gateway::data::exposure::{CORE_PERCENT, ExposureReport};
use docent_types::burst::SuspectedBurst;

pub(super) fn warnings(report: &ExposureReport) -> Vec<DataQualityWarning> {
    let mut found = Vec::new();
    if let Some((shard, error)) = report.missing_shards.first() {
        let message = format!(
            "{} did not report, so narrow lists and bursts may go unnoticed; {shard}: {error}",
            pluralize(report.missing_shards.len() as u64, "item shard")
        );
        found.push(warning("exposure_incomplete", message, "try again, and look for the shard in `docent status`"));
    }
    found.extend(report.current_day.as_ref().filter(|day| day.is_narrow).map(narrow_lists));
    for problem in &report.problems {
        found.push(warning(problem.kind.name(), problem.message.clone(), problem.kind.fix()));
    }
    found.extend(report.bursts.iter().map(suspected_burst));
    found
}

/// Says what lists need to learn from exposure.
pub(super) fn advice(report: &ExposureReport) -> Option<DataQualityWarning> {
    if report.is_exposure_known || !report.missing_shards.is_empty() {
        return None;
    }
    let message = format!(
        "lists do not learn from what was shown, and new items get no trials: only {} with {} are known",
        pluralize(report.days.iter().map(|day| day.showings).sum(), "recent showing"),
        pluralize(report.days.iter().map(|day| day.clicks).sum(), "click")
    );
    let fix = "send each click with the `recommendation_id` of its list, and if you can, an `impression` event with a \
               `position` for each item that was seen; a page's events count only with the id of a list that was \
               requested for the same user";
    Some(warning("no_exposure", message, fix))
}

fn narrow_lists(day: &ExposureDay) -> DataQualityWarning {
    let message = format!(
        "lists are narrow: on {}, {} of {} had {CORE_PERCENT} % of the {}, and new items had {:.1} %",
        format_date(day.start_ms),
        format_count(day.core_items),
        pluralize(day.catalog_items, "item"),
        pluralize(day.showings, "showing"),
        100.0 * day.new_item_share
    );
    let fix = "look in `docent scenario show` and in your requests for filters, candidates, pins or boosts that leave \
               few items, and for `trials = 0`";
    warning("narrow_lists", message, fix)
}

fn suspected_burst(burst: &SuspectedBurst) -> DataQualityWarning {
    // The debug format escapes control characters, which would otherwise reach the operator's terminal.
    let message = format!(
        "the item {:?} has had a burst of {} since {}, from {} without other history and {}, as fake accounts or a \
         crawler would cause",
        burst.item_id.as_str(),
        if burst.is_dislike { "dislikes" } else { "likes" },
        format_time(burst.since_ms),
        pluralize(burst.newcomers, "id"),
        pluralize(burst.established, "established user")
    );
    let fix = "such ids count for little; if they are not people, find them with `docent export events`, and remove \
               them with `docent users erase`";
    warning("suspected_burst", message, fix)
}
