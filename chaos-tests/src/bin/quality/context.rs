//! Section `context`: queries one model for each test event, with and without the event's context.

use crate::figures::{HR_10, Must, NDCG_10, Report, Scores, Sets};
use crate::trial::{has, hybrid};
use crate::{Args, sets};
use anyhow::Result;
use docent_chaos::corpus::{Cluster, Event, Metadata, draw};
use docent_model::metrics::Metrics;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const K: usize = 10;
/// The number of check-ins sampled from the roughly 12,700 first visits.
const CHECK_INS: usize = 3_000;

/// A test event, and its request without the context.
type Case<'a> = (&'a Event, Value);

pub(crate) fn foursquare(args: &Args, report: &mut Report) -> Result<()> {
    let ((mut train, mut test), venues) = (sets::foursquare(args.validation)?, sets::venues()?);
    // Use the location of the previous check-in, because that of the check-in itself would leak the target.
    let mut latest = BTreeMap::new();
    for event in train.iter_mut().chain(&mut test) {
        let previous = latest.insert(event.user, event.item);
        let place = previous.and_then(|venue| venues.items.get(&venue)?["attributes"]["place"].as_str());
        event.context.extend(place.map(|place| ("place", place.to_owned())));
    }
    let (seen, mut since, mut cases) = (sets::items_by_user(&train), Sets::new(), Vec::new());
    for event in test.iter().filter(|event| !has(&seen, event.user, event.item)) {
        // Test check-ins are never imported, so the request has to exclude their venues explicitly.
        let visited = since.entry(event.user).or_default();
        let excluded: Vec<String> = visited.iter().map(u32::to_string).collect();
        if visited.insert(event.item) {
            cases.push((event, json!({ "n": K, "exclude_ids": excluded })));
        }
    }
    cases.sort_by_cached_key(|(event, _)| draw("sample", (event.user, event.item)));
    cases.truncate(CHECK_INS);
    let cluster = hybrid(args, &train, &venues, "--clock true")?;
    let with = score(&cluster, &cases, Event::context_with_clock)?;
    let time = score(&cluster, &cases, |event| Event { context: Vec::new(), ..event.clone() }.context_with_clock())?;
    let without = score(&cluster, &cases, |_| json!({ "hour": "", "weekday": "" }))?;
    report.title(&format!("4. Context, {} first visits", cases.len()), with.len());
    compare(report, ("time and place", &with), &without, Must::ClearlyWin);
    compare(report, ("time only", &time), &without, Must::Nothing);
    Ok(())
}

/// Evaluates context on Frappe. The test set is a fifth of all rows, and two thirds of those repeat an app that the
/// user has used before, so the rows with a new app are also reported separately.
pub(crate) fn frappe(args: &Args, report: &mut Report) -> Result<()> {
    let (train, test) = sets::frappe(args.validation)?;
    let (cluster, seen) = (hybrid(args, &train, &Metadata::default(), "")?, sets::items_by_user(&train));
    for (rows, include_seen, must) in
        [("rows with a new app", false, Must::Nothing), ("rows, known apps included", true, Must::ClearlyWin)]
    {
        let events = test.iter().filter(|event| include_seen || !has(&seen, event.user, event.item));
        let cases: Vec<_> = events.map(|event| (event, json!({ "n": K, "include_seen": include_seen }))).collect();
        let with = score(&cluster, &cases, Event::context)?;
        let placeless = score(&cluster, &cases, |event| {
            event.context.iter().filter(|(key, _)| !["country", "city"].contains(key)).cloned().collect()
        })?;
        let without = score(&cluster, &cases, |_| json!({}))?;
        report.title(&format!("4. Context, {} {rows}", cases.len()), with.len());
        compare(report, ("all context", &with), &without, must);
        compare(report, ("no country, city", &placeless), &without, Must::Nothing);
    }
    Ok(())
}

/// Scores the cases and averages them per user, because one user's cases are not independent.
fn score(cluster: &Cluster, cases: &[Case<'_>], context: impl Fn(&Event) -> Value) -> Result<Scores> {
    let request = |(event, mut request): Case<'_>| {
        request["context"] = context(event);
        (event.user, request)
    };
    let lists = cluster.ask(&cases.iter().cloned().map(request).collect::<Vec<_>>())?;
    let mut sums = Scores::new();
    for ((event, _), list) in cases.iter().zip(lists) {
        let sum = sums.entry(event.user).or_default();
        *sum = sum.plus(Metrics::of_list(&list, &[event.item], K));
    }
    Ok(sums.into_iter().map(|(user, sum)| (user, sum.means())).collect())
}

fn compare(report: &mut Report, with: (&str, &Scores), without: &Scores, must: Must) {
    report.compare(HR_10, with, ("without", without), Must::Nothing);
    report.compare(NDCG_10, with, ("without", without), must);
}
