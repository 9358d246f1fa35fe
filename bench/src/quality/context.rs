//! Section `context`: queries one model for each test event, with and without the event's context.

use crate::quality::experiment::{start_and_train_hybrid, user_has_item};
use crate::quality::scoring::{HR_10, ItemsByUser, NDCG_10, QualityReport, QualityRequirement, ScoresByUser};
use crate::quality::{QualityArgs, ablation, datasets};
use anyhow::Result;
use docent_chaos::corpus::{CorpusCluster, CorpusEvent, CorpusMetadata, seeded_random};
use docent_model::metrics::RankingMetrics;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const K: usize = 10;
/// The number of check-ins to evaluate. They are sampled from the roughly 12,700 test check-ins that are a user's first
/// visit to a venue.
const CHECK_INS: usize = 3_000;

/// A test event, and its request without the context.
type ContextCase<'a> = (&'a CorpusEvent, Value);

pub(crate) fn foursquare(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let (mut train, mut test) = datasets::foursquare(args.validation)?;
    let venues = datasets::venues()?;
    // Use the location of the previous check-in, because that of the check-in itself would leak the target.
    let mut latest = BTreeMap::new();
    for event in train.iter_mut().chain(&mut test) {
        let previous = latest.insert(event.user, event.item);
        let place = previous.and_then(|venue| venues.items.get(&venue)?["attributes"]["place"].as_str());
        event.context.extend(place.map(|place| ("place", place.to_owned())));
    }
    let seen = datasets::items_by_user(&train);
    let mut visited_in_test = ItemsByUser::new();
    let mut cases = Vec::new();
    for event in test.iter().filter(|event| !user_has_item(&seen, event.user, event.item)) {
        // Test check-ins are never imported, so the request has to exclude their venues explicitly.
        let visited = visited_in_test.entry(event.user).or_default();
        let excluded: Vec<String> = visited.iter().map(u32::to_string).collect();
        if visited.insert(event.item) {
            cases.push((event, json!({ "n": K, "exclude_ids": excluded })));
        }
    }
    cases.sort_by_cached_key(|(event, _)| seeded_random("sample", (event.user, event.item)));
    cases.truncate(CHECK_INS);
    let mut cluster = start_and_train_hybrid(args, &train, &venues, "--time-context true")?;
    let with_context = score(&cluster, &cases, CorpusEvent::context_with_clock)?;
    let time_only =
        score(&cluster, &cases, |event| CorpusEvent { context: Vec::new(), ..event.clone() }.context_with_clock())?;
    let without = score(&cluster, &cases, |_| json!({ "hour": "", "weekday": "" }))?;
    report.print_title(&format!("Context, {} first visits", cases.len()), with_context.len());
    compare(report, ("time and place", &with_context), &without, QualityRequirement::ClearlyWin);
    compare(report, ("time only", &time_only), &without, QualityRequirement::Unconstrained);
    ablation::measure(args, "context, places", &mut cluster, |cluster, sample_size| {
        score(cluster, &cases[..sample_size.min(cases.len())], CorpusEvent::context_with_clock)
    })
}

/// Evaluates context on Frappe. The test set is a fifth of all rows, and two thirds of those repeat an app that the
/// user has used before, so the rows with a new app are also reported separately.
pub(crate) fn frappe(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let (train, test) = datasets::frappe(args.validation)?;
    let cluster = start_and_train_hybrid(args, &train, &CorpusMetadata::default(), "")?;
    let seen = datasets::items_by_user(&train);
    for (rows, include_seen, requirement) in [
        ("rows with a new app", false, QualityRequirement::Unconstrained),
        ("rows, known apps included", true, QualityRequirement::ClearlyWin),
    ] {
        let events = test.iter().filter(|event| include_seen || !user_has_item(&seen, event.user, event.item));
        let cases: Vec<_> = events.map(|event| (event, json!({ "n": K, "include_seen": include_seen }))).collect();
        let with_context = score(&cluster, &cases, CorpusEvent::context)?;
        let without_location = score(&cluster, &cases, |event| {
            event.context.iter().filter(|(key, _)| !["country", "city"].contains(key)).cloned().collect()
        })?;
        let without = score(&cluster, &cases, |_| json!({}))?;
        report.print_title(&format!("Context, {} {rows}", cases.len()), with_context.len());
        compare(report, ("all context", &with_context), &without, requirement);
        compare(report, ("no country, city", &without_location), &without, QualityRequirement::Unconstrained);
    }
    Ok(())
}

/// Scores the cases and averages them per user, because one user's cases are not independent.
fn score(
    cluster: &CorpusCluster,
    cases: &[ContextCase<'_>],
    context: impl Fn(&CorpusEvent) -> Value,
) -> Result<ScoresByUser> {
    let mut requests = Vec::new();
    for (event, request) in cases {
        let mut request = request.clone();
        request["context"] = context(event);
        requests.push((event.user, request));
    }
    let lists = cluster.recommend_all(&requests)?;
    let mut sums = ScoresByUser::new();
    for ((event, _), list) in cases.iter().zip(lists) {
        let sum = sums.entry(event.user).or_default();
        *sum = sum.plus(RankingMetrics::from_list(&list, &[event.item], K));
    }
    Ok(sums.into_iter().map(|(user, sum)| (user, sum.means())).collect())
}

fn compare(
    report: &mut QualityReport,
    with: (&str, &ScoresByUser),
    without: &ScoresByUser,
    requirement: QualityRequirement,
) {
    report.compare(HR_10, with, ("without", without), QualityRequirement::Unconstrained);
    report.compare(NDCG_10, with, ("without", without), requirement);
}
