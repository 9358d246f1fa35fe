//! Tests of showings and their counts.

use super::*;
use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use docent_types::recommendation_store::{Impression, StoredRecommendation};

const TODAY: i32 = 20_000;
const HOUR_MS: i64 = 3_600_000;

fn at(hour: i64) -> i64 {
    i64::from(TODAY) * DAY_MS + hour * HOUR_MS
}

fn impression(item: u32, hour: i64) -> ExposureEvent {
    ExposureEvent { item, time_ms: at(hour), is_impression: true, position: 1, ..ExposureEvent::default() }
}

fn like(item: u32, hour: i64) -> ExposureEvent {
    ExposureEvent { is_impression: false, ..impression(item, hour) }
}

fn from_list(event: ExposureEvent, id: &str) -> ExposureEvent {
    ExposureEvent { recommendation: fingerprint(id), position: 0, ..event }
}

fn list(id: &str, hour: i64, items: &[u32]) -> StoredRecommendation {
    let ids = items.iter().map(|item| ItemId::new(item.to_string()).unwrap());
    StoredRecommendation {
        recommendation_id: id.to_owned(),
        timestamp_ms: at(hour),
        version: 1,
        scenario: None,
        items: ids.zip(1..).map(|(item_id, position)| Impression { item_id, position, probability: None }).collect(),
        is_shown: true,
        prediction: None,
        context: Default::default(),
    }
}

fn count(events: &[ExposureEvent], lists: &[StoredRecommendation]) -> UserExposureCounts {
    UserExposureCounts::new(events, Vec::new(), lists, UserTrust::Established, TODAY, &mut |id| id.parse().unwrap())
}

/// Returns each item that has evidence for its rate, with its showings and its clicks.
fn evidence(events: &[ExposureEvent], lists: &[StoredRecommendation]) -> Vec<(u32, f32, f32)> {
    let mut rows = Vec::new();
    for (item, counts) in count(events, lists).items {
        let mut total = ClickSums::default();
        for (_, sums) in counts.cells.entries() {
            total.add_times(sums, 1);
        }
        if total.shown > 0 {
            rows.push((item, total.shown as f32 / COUNT_UNIT as f32, total.clicks as f32 / COUNT_UNIT as f32));
        }
    }
    rows
}

#[test]
fn a_list_that_a_page_and_the_backend_report_is_shown_once_however_late_the_second_report_is() {
    let by_backend = |hour| from_list(impression(1, hour), "a");
    let by_page = |hour| ExposureEvent { signed_list: 7, ..by_backend(hour) };
    let showings = |events: &[ExposureEvent]| showings::join_showings(events, &[], 0, &mut |_| 0);
    assert_eq!(showings(&[by_page(1), by_backend(5)]), showings(&[by_page(1)]));
    assert_eq!(showings(&[by_page(5), by_backend(1)]), showings(&[by_backend(1)]));
    assert_eq!(showings(&[by_backend(1), by_backend(5)]).len(), 2, "a cached list was shown again");
}

#[test]
fn a_like_is_a_click_only_within_the_visit_of_its_impression_or_with_its_id() {
    let events = [
        impression(1, 0),
        like(1, 0),
        impression(2, 0),
        like(2, 5),
        from_list(impression(3, 0), "a"),
        from_list(like(3, 5), "a"),
        like(4, 0),
    ];
    assert_eq!(evidence(&events, &[]), [(1, 1.0, 1.0), (2, 1.0, 0.0), (3, 1.0, 1.0)]);
}

#[test]
fn a_served_list_is_evidence_only_once_it_has_a_click() {
    let lists = [list("b", 2, &[3, 4]), list("a", 1, &[1, 2])];
    assert_eq!(evidence(&[], &lists), []);
    assert_eq!(evidence(&[from_list(like(2, 1), "a")], &lists), [(1, 1.0, 0.0), (2, 1.0, 1.0)]);
}

#[test]
fn a_list_with_impressions_counts_only_the_items_that_were_reported() {
    let events = [from_list(impression(2, 1), "a"), from_list(impression(2, 1), "a"), from_list(like(2, 1), "a")];
    let lists = [list("a", 1, &[1, 2, 3])];
    assert_eq!(evidence(&events, &lists), [(2, 1.0, 1.0)]);
    assert_eq!(join_showings(&events, &lists, 0, &mut |id| id.parse().unwrap())[0].position, 2);
}

#[test]
fn one_user_counts_with_one_click_and_a_few_showings() {
    let events: Vec<_> = (0..20).flat_map(|hour| [impression(1, hour), like(1, hour), impression(2, hour)]).collect();
    assert_eq!(evidence(&events, &[]), [(1, 1.0, 1.0), (2, 8.0, 0.0)]);
}

#[test]
fn showings_decay_and_leave_the_window() {
    assert_eq!(evidence(&[impression(1, -14 * 24), impression(2, -28 * 24)], &[]), [(1, 0.5, 0.0)]);
}

#[test]
fn subtracting_a_user_leaves_nothing() {
    let user = count(&[from_list(like(2, 1), "a")], &[list("a", 1, &[1, 2])]);
    let mut sum = ExposureCounts::default();
    for factor in [1, -1] {
        sum.add_times(&user.catalog, factor);
        sum.add_times(&user.items[0].1, factor);
        assert_eq!(sum.is_empty(), factor == -1);
    }
}

#[test]
fn a_served_item_is_ignored_once_for_each_past_visit_and_not_after_a_like() {
    let lists = [list("c", 5, &[1, 2]), list("reload", 1, &[1]), list("a", 1, &[1])];
    let shown = RecentExposureEvents::default().shown_items(&lists, at(5), &|_| None);
    assert_eq!(shown.iter().map(|item| item.ignored_looks).collect::<Vec<_>>(), [1.0]);
    let liked = RecentExposureEvents::default().shown_items(&lists, at(5), &|_| Some(at(2)));
    assert_eq!(liked[0].ignored_looks, 0.0);
}

#[test]
fn a_click_belongs_to_the_showing_before_it_if_its_list_is_shown_again() {
    let events = [impression(1, 0), like(1, 0), impression(1, 5)].map(|event| from_list(event, "a"));
    let showings = join_showings(&events, &[], 0, &mut |id| id.parse().unwrap());
    assert_eq!(Vec::from_iter(showings.iter().map(|showing| showing.is_clicked)), [true, false]);
}

#[test]
fn a_signed_list_proves_one_showing_of_each_item() {
    let claim = |item, hour, signed_list| ExposureEvent { signed_list, ..impression(item, hour) };
    let events = [claim(1, 0, 7), claim(1, 2, 8), claim(1, 4, 7), claim(2, 0, 7), claim(2, 4, 7)];
    assert_eq!(evidence(&events, &[]), [(1, 2.0, 0.0), (2, 1.0, 0.0)]);
}

#[test]
fn the_trust_of_named_users_keeps_its_released_bytes() {
    let encoded = postcard::to_vec(&[UserTrust::Established, UserTrust::Newcomer]).unwrap();
    assert_eq!(encoded, postcard::to_vec(&[false, true]).unwrap());
}
