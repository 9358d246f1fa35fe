//! Reports impressions and clicks on served lists, so that click rates and trials shape the lists of a run.

use super::{RETRY_PAUSE, RETRY_TIMEOUT, WorkloadRunner, call, is_acked};
use crate::client::{NodeClient, item_ids};
use anyhow::{Context, Result, ensure};
use docent_checker::history::{CallOutcome, CallResponse, ClientCall, RecordedItem};
use docent_checker::workload::IMPRESSION_TYPE;
use std::time::Instant;

/// The number of items at the top of a list that a user looks at.
const VISIBLE_ITEMS: usize = 5;
/// The number of users for whose best item the nodes' click rates are compared.
const COMPARED_USERS: u32 = 30;

impl WorkloadRunner<'_> {
    /// Requests a list, and sends the user's feedback through the same gateway. Three lists in four get impressions,
    /// one as events and two as an entry of `impressions`. Five in seven get a click.
    pub(super) fn query_and_send_feedback(&self, number: usize, user: &str, query: &ClientCall) {
        let mut recommendation_id = None;
        let outcomes = self.send_with(number, std::slice::from_ref(query), None, |client, calls| {
            let (outcome, id) = call::execute_query(client, &calls[0]);
            recommendation_id = id;
            vec![outcome]
        });
        let [CallOutcome::Ok(CallResponse::Recommendations(list))] = outcomes.as_slice() else { return };
        let Some(recommendation_id) = recommendation_id else { return };

        if number % 4 >= 2 && !list.items.is_empty() {
            self.report_seen_items(number, user, &recommendation_id, &list.items);
        }
        let mut events = Vec::new();
        for (index, item) in list.items.iter().take(VISIBLE_ITEMS).enumerate() {
            if number % 4 == 1 {
                events.push(feedback_event(number, user, &item.id, IMPRESSION_TYPE));
            }
            if index == number % 7 {
                events.push(feedback_event(number, user, &item.id, self.workload.event_type()));
            }
        }
        if !events.is_empty() {
            self.send_with(number, &events, None, |client, calls| {
                call::send_feedback(client, calls, &recommendation_id)
            });
        }
    }

    /// Reports the visible items of a list in one entry. It is repeated through the next gateway if it has failed, and
    /// for one list in five anyway.
    fn report_seen_items(&self, number: usize, user: &str, recommendation_id: &str, items: &[RecordedItem]) {
        let impressions = Vec::from_iter(items.iter().take(VISIBLE_ITEMS).map(|item| ClientCall::Event {
            event_id: call::impression_id(recommendation_id, &item.id),
            user: user.to_owned(),
            item: item.id.clone(),
            event_type: IMPRESSION_TYPE.to_owned(),
        }));
        // Few reports are deferred, because each stops its client for up to a second.
        let should_defer = number.is_multiple_of(11);
        for attempt in 0..2 {
            let outcomes = self.send_with(number + attempt, &impressions, None, |client, calls| {
                call::send_impressions(client, calls, recommendation_id, should_defer)
            });
            if outcomes.first().is_some_and(is_acked) && !number.is_multiple_of(5) {
                break;
            }
        }
    }

    /// Waits until all nodes report the same click rates and results. The load must have stopped.
    ///
    /// # Errors
    /// Fails if they still differ after the retry timeout, or if no item has a click rate.
    pub fn wait_for_equal_click_rates(&self) -> Result<()> {
        let start = Instant::now();
        loop {
            let result = self.compare_click_rates().and_then(|()| self.compare_results());
            if result.is_ok() || start.elapsed() > RETRY_TIMEOUT {
                return result.context("the click rates or the results did not converge after the faults were healed");
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Checks that every node reports the same clicks from all shards.
    fn compare_results(&self) -> Result<()> {
        let mut expected = None;
        for (member, gateway) in &self.gateway_tracker.usable() {
            let (status, report) = gateway.client.get("/v1/results")?;
            let is_complete = status == 200 && !report["warnings"].to_string().contains("missing_shard");
            ensure!(is_complete, "the results on {member} are incomplete: {report}");
            let clicks = report["total"]["clicks"].as_i64().unwrap_or_default();
            let first = *expected.get_or_insert(clicks);
            ensure!(clicks > 0 && clicks == first, "{member} reports {clicks} clicks, and the first node {first}");
        }
        Ok(())
    }

    fn compare_click_rates(&self) -> Result<()> {
        let gateways = self.gateway_tracker.usable();
        let ((first_member, first), others) = gateways.split_first().context("no node is usable")?;
        let mut has_rate = false;
        for number in 0..self.workload.users.min(COMPARED_USERS) {
            let user = format!("{}u{number}", self.prefix);
            let Some(item) = item_ids(&first.client.recommend(&user, 1)?).pop() else { continue };
            let expected = item_rate(&first.client, &user, &item)?;
            has_rate |= expected.is_some_and(|rate| rate != 0.0);
            for (member, gateway) in others {
                let rate = item_rate(&gateway.client, &user, &item)?;
                ensure!(rate == expected, "{item} has {expected:?} on {first_member}, but {rate:?} on {member}");
            }
        }
        ensure!(has_rate, "no item has a click rate");
        Ok(())
    }
}

fn feedback_event(number: usize, user: &str, item: &str, event_type: &str) -> ClientCall {
    ClientCall::Event {
        event_id: format!("{user}-{event_type}-{number}-{item}"),
        user: user.to_owned(),
        item: item.to_owned(),
        event_type: event_type.to_owned(),
    }
}

/// Returns the feature `clicks.item_rate`, or `None` if the user's list is not ranked by it, as after an opt-out.
fn item_rate(client: &NodeClient, user: &str, item: &str) -> Result<Option<f64>> {
    let (status, body) = client.get(&format!("/v1/explain/{user}/{item}"))?;
    ensure!(status == 200, "explaining {item} for {user} failed: {body}");
    let feature =
        body["features"].as_array().into_iter().flatten().find(|feature| feature["name"] == "clicks.item_rate");
    Ok(feature.and_then(|feature| feature["value"].as_f64()))
}
