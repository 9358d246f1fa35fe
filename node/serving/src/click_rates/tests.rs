//! Tests of the click model on simulated users, from their events to the fitted rates.

use super::item_rate::RatePrior;
use super::*;
use docent_feedback::activity::UserActivity;
use docent_feedback::exposure::{ExposureCounts, ExposureEvent, GoalEvent, UserExposureCounts, UserTrust};
use docent_feedback::popularity_counts::UserSignals;
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_shard::{InMemoryView, Transaction, UserShard};
use docent_types::append::AppendPolicy;
use docent_types::click_model::{ClickFeature, ClickPrediction, ClickVector};
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::recommendation_store::{Impression, StoredRecommendation};
use docent_types::{EventId, ItemId, UserId};
use std::collections::BTreeMap;

const DAY_MS: i64 = 86_400_000;
const TODAY: i32 = 20;

/// The counts of all users so far.
#[derive(Default)]
struct Site {
    items: BTreeMap<u32, ExposureCounts>,
    catalog: ExposureCounts,
    draws: u64,
    organic_likes: f32,
    /// The probability that a click is followed by a purchase six hours later.
    conversion_rate: f32,
    log_price: f32,
    usual_newcomer_ratio: Option<f32>,
    /// If true, the users who are not established are unnamed.
    has_reported_orders: bool,
}

impl Site {
    /// Returns a number from 0 to 1.
    fn random(&mut self) -> f32 {
        self.draws += 1;
        fingerprint(&self.draws.to_string()) as f32 / u64::MAX as f32
    }

    /// Returns an impression, followed by a click with this probability.
    fn show(&mut self, item: u32, position: u32, day: i32, probability: f32) -> Vec<ExposureEvent> {
        let time_ms = i64::from(day) * DAY_MS;
        let shown = ExposureEvent { item, time_ms, is_impression: true, position, ..ExposureEvent::default() };
        let click = (self.random() < probability).then_some(ExposureEvent { is_impression: false, ..shown });
        [shown].into_iter().chain(click).collect()
    }

    fn add_user(&mut self, events: &[ExposureEvent], lists: &[StoredRecommendation], is_established: bool) {
        let mut goals = Vec::new();
        for click in events.iter().filter(|event| !event.is_impression) {
            if self.conversion_rate > 0.0 && self.random() < self.conversion_rate {
                goals.push(GoalEvent {
                    item: click.item,
                    time_ms: click.time_ms + DAY_MS / 4,
                    log_value: self.log_price,
                });
            }
        }
        let others = if self.has_reported_orders { UserTrust::Unnamed } else { UserTrust::Newcomer };
        let trust = if is_established { UserTrust::Established } else { others };
        let user = UserExposureCounts::new(events, goals, lists, trust, TODAY, &mut |id| id.parse().unwrap());
        self.add_counts(&user);
    }

    fn add_counts(&mut self, user: &UserExposureCounts) {
        self.catalog.add_times(&user.catalog, 1);
        for (item, counts) in &user.items {
            self.catalog.add_times(counts, 1);
            self.items.entry(*item).or_default().add_times(counts, 1);
        }
    }

    fn add_users(&mut self, count: usize, is_established: bool, item: u32, position: u32, probability: f32) {
        for _ in 0..count {
            let events = self.show(item, position, TODAY, probability);
            self.add_user(&events, &[], is_established);
        }
    }

    /// Adds a user who gets one list with random features, and clicks according to the weights `truth`.
    fn add_list(&mut self, day: i32, weights: ClickVector, truth: &ClickVector) {
        let mut prediction = ClickPrediction { weights, features: Vec::new() };
        let mut items = Vec::new();
        let mut events = Vec::new();
        for position in 1..=6 {
            let mut features = ClickVector::default();
            features[ClickFeature::ModelScore] = -3.0 * self.random();
            features[ClickFeature::Ignored] = self.random().round();
            prediction.features.push(Some(features));
            items.push(Impression { item_id: ItemId::new(position.to_string()).unwrap(), position, probability: None });
            events.extend(self.show(position, position, day, 0.5 * truth.dot(&features).exp()));
        }
        let list = StoredRecommendation {
            recommendation_id: "list".to_owned(),
            timestamp_ms: i64::from(day) * DAY_MS,
            version: 1,
            scenario: None,
            items,
            is_shown: true,
            prediction: Some(prediction),
            context: Default::default(),
        };
        self.add_user(&events, &[list], true);
    }

    fn model(&self) -> ClickModel {
        let basis = ModelBasis::Likes { organic_count: self.organic_likes };
        ClickModel::fit(&self.catalog, basis, self.usual_newcomer_ratio).unwrap()
    }

    fn rate(&self, item: u32) -> f32 {
        let model = self.model();
        ItemRate { outcomes: model.expected.item_outcomes(&self.items[&item]), prior: model.prior(true) }
            .log_mean()
            .exp()
    }
}

#[test]
fn a_few_impressions_or_impressions_without_clicks_change_no_list() {
    for (users, probability) in [(50, 0.5), (500, 0.0)] {
        let mut site = Site::default();
        site.add_users(users, true, 1, 1, probability);
        assert!(ClickModel::fit(&site.catalog, ModelBasis::Likes { organic_count: 0.0 }, None).is_none());
    }
}

#[test]
fn an_item_is_not_blamed_for_a_low_position() {
    let mut site = Site::default();
    for position in 1..=10 {
        site.add_users(2_000, true, position, position, 0.5 / position as f32);
    }
    assert!((site.rate(10) / site.rate(1) - 1.0).abs() < 0.25, "{} {}", site.rate(1), site.rate(10));
}

#[test]
fn the_weights_find_how_much_the_model_knows_and_how_fast_users_tire() {
    for (model_weight, ignored_weight) in [(0.1, 0.0), (1.2, -1.5)] {
        let mut truth = ClickVector::default();
        truth[ClickFeature::ModelScore] = model_weight;
        truth[ClickFeature::Ignored] = ignored_weight;
        let mut site = Site::default();
        site.add_users(200, true, 1, 1, 0.1);
        for day in 10..=TODAY {
            let weights = site.model().weights;
            for _ in 0..1_000 {
                site.add_list(day, weights, &truth);
            }
        }
        let weights = site.model().weights;
        for feature in [ClickFeature::ModelScore, ClickFeature::Ignored, ClickFeature::Position] {
            assert!((weights[feature] - truth[feature]).abs() < 0.2, "{feature:?} in {weights:?}");
        }
    }
}

#[test]
fn new_ids_hardly_move_a_rate_unless_the_whole_site_is_anonymous() {
    for is_established in [true, false] {
        let mut site = Site { usual_newcomer_ratio: is_established.then_some(0.02), ..Site::default() };
        for item in 0..10 {
            site.add_users(200, is_established, item, 1, 0.1);
        }
        let before = site.rate(0);
        site.add_users(300, false, 99, 1, 1.0);
        site.add_users(3_000, false, 0, 1, 0.0);
        assert_eq!(site.rate(99) < 1.2, is_established, "{}", site.rate(99));
        assert_eq!(site.rate(0) > 0.8 * before, is_established, "{}", site.rate(0));
    }
}

#[test]
fn trials_end_when_an_item_is_poor_or_well_known() {
    let is_on_trial = |clicks, expected| {
        ItemRate { outcomes: ItemOutcomes::of_clicks(clicks, expected), prior: RatePrior::WEAK }
            .trial_bonus(1)
            .is_some()
    };
    assert!(is_on_trial(0.0, 0.0) && is_on_trial(0.0, 3.0) && is_on_trial(8.0, 10.0));
    assert!(!is_on_trial(0.0, 5.0) && !is_on_trial(30.0, 25.0));
}

#[test]
fn clicks_below_the_anonymity_threshold_do_not_show() {
    let rate = |clicks| ItemOutcomes::of_clicks(clicks, 1.5).anonymized(5);
    assert_eq!(rate(0.0), rate(4.0));
    assert!(rate(5.0).clicks > rate(4.0).clicks);
    let bought = |conversions| ItemOutcomes { conversions, log_values: conversions, ..rate(50.0) }.anonymized(5);
    assert_eq!(bought(0.0), bought(4.0));
}

/// Returns a shop with twenty ordinary items, where a tenth of the showings are clicked and 30 % of the clicks bought.
fn shop(organic_likes: f32) -> Site {
    let mut site = Site { organic_likes, conversion_rate: 0.3, ..Site::default() };
    for item in 0..20 {
        site.add_users(500, true, item, 1, 0.1);
    }
    site
}

#[test]
fn an_item_that_is_opened_and_never_bought_sinks_while_one_that_sells_rises() {
    for organic_likes in [0.0, 100_000.0] {
        let mut site = shop(organic_likes);
        site.add_users(500, true, 98, 1, 0.4);
        site.conversion_rate = 0.0;
        site.add_users(500, true, 99, 1, 0.4);
        assert!(site.rate(98) > 2.0 && site.rate(99) < 0.5, "{} {}", site.rate(98), site.rate(99));
    }
}

#[test]
fn a_few_clicks_move_an_item_only_if_the_model_is_not_trusted() {
    let [untrusted, trusted] = [0.0, 100_000.0].map(|organic_likes| {
        let mut site = Site { conversion_rate: 0.0, ..shop(organic_likes) };
        site.add_users(4, true, 99, 1, 1.0);
        site.rate(99)
    });
    assert!(untrusted > 1.5 && (trusted - 1.0).abs() < 0.05, "{untrusted} {trusted}");
}

#[test]
fn only_a_model_that_follows_ratings_keeps_its_weight_where_its_own_lists_seem_to_refute_it() {
    let mut site = Site::default();
    site.add_users(200, true, 1, 1, 0.1);
    let served_weights = site.model().weights;
    for _ in 0..2_000 {
        site.add_list(TODAY, served_weights, &ClickVector::default());
    }
    let weights = |basis| ClickModel::fit(&site.catalog, basis, None).unwrap().weights;
    assert!(weights(ModelBasis::Likes { organic_count: 0.0 })[ClickFeature::ModelScore] < 0.3);
    let with_ratings = weights(ModelBasis::Ratings);
    assert_eq!([with_ratings[ClickFeature::ModelScore], with_ratings[ClickFeature::Popularity]], [1.0, 0.0]);
}

#[test]
fn under_a_goal_of_revenue_an_item_at_three_times_the_price_rises() {
    let mut site = Site { log_price: 3f32.ln(), ..shop(100_000.0) };
    site.add_users(1_000, true, 99, 1, 0.1);
    assert!(site.rate(99) > 1.8, "{}", site.rate(99));
}

/// Returns the counts of an established user who has events of these types on one item today.
fn count_stored_events(item: u32, event_types: &[&str]) -> UserExposureCounts {
    let user_id = UserId::new("ann").unwrap();
    let earlier_views = (100..110).map(|viewed| (viewed, "view", 0));
    let of_today = event_types.iter().map(|event_type| (item, *event_type, TODAY));
    let events = earlier_views.chain(of_today).map(|(item, event_type, day)| {
        let event_id = EventId::new(format!("{item}-{event_type}")).unwrap();
        let item_id = ItemId::new(item.to_string()).unwrap();
        let event = Event::new(event_id, user_id.clone(), item_id, event_type.into(), i64::from(day) * DAY_MS);
        Event { position: Some(1), ..event }
    });
    let shard = UserShard::new(SlotHasher::new(&[1; 16]));
    let empty = InMemoryView::default();
    let mut tx = Transaction::new(&empty);
    shard.apply(&mut tx, 1, UserCommand::append(&Vec::from_iter(events), AppendPolicy::Keep)).unwrap();

    let schema = Default::default();
    let activity = UserActivity::read_all(&shard, &tx, &user_id, &schema).unwrap();
    let item_number = &mut |id: &str| id.parse().unwrap();
    UserSignals::new(&activity, u64::MAX, i64::MAX, &schema, &Default::default(), item_number).into_exposure_counts(
        &[],
        TODAY,
        item_number,
    )
}

/// Returns the rates of three items with equal clicks and with 40, 80 and 160 orders, of which some came back.
fn rates_after_returns(returned_counts: [usize; 3]) -> [f32; 3] {
    let steps = ["impression", "click", "purchase", "return"];
    let mut site = Site::default();
    for (item, order_count) in [(0, 40), (1, 80), (2, 160)] {
        let returned_count = returned_counts[item as usize];
        let users_by_last_step = [400, 200 - order_count, order_count - returned_count, returned_count];
        for (last_step, user_count) in users_by_last_step.into_iter().enumerate() {
            let counts = count_stored_events(item, &steps[..=last_step]);
            for _ in 0..user_count {
                site.add_counts(&counts);
            }
        }
    }
    [0, 1, 2].map(|item| site.rate(item))
}

#[test]
fn equal_return_rates_leave_the_order_of_items_alone_and_unequal_ones_change_it() {
    for returned_counts in [[0, 0, 0], [20, 40, 80], [30, 60, 120]] {
        let [low, middle, high] = rates_after_returns(returned_counts);
        assert!(low < middle && middle < 1.0 && 1.0 < high, "{returned_counts:?}: {low} {middle} {high}");
    }
    let [low, middle, all_returned] = rates_after_returns([0, 0, 160]);
    assert!(all_returned < low && low < middle, "{low} {middle} {all_returned}");
}

#[test]
fn unnamed_visitors_move_a_rate_but_at_most_double_or_halve_it() {
    let mut site = Site { has_reported_orders: true, ..Site::default() };
    for item in 0..10 {
        site.add_users(200, false, item, 1, 0.1);
    }
    site.add_users(300, false, 99, 1, 1.0);
    site.add_users(1_000, false, 98, 1, 0.0);
    assert!((1.3..2.01).contains(&site.rate(99)), "{}", site.rate(99));
    assert!((0.49..0.8).contains(&site.rate(98)), "{}", site.rate(98));
}
