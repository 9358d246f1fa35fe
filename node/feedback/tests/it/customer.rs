//! One customer's stored events, and what each reader makes of them.

use crate::support::{ALL_SLOTS, apply_users, event, hasher, user_id, user_shard};
use docent_feedback::activity::{UserActivity, scan_activities};
use docent_feedback::experiments::{CountContext, count_experiment};
use docent_feedback::history::read_history;
use docent_feedback::popularity_counts::{TimedFeedback, UserSignals};
use docent_feedback::results::ResultCounter;
use docent_feedback::training::{EventSelection, ItemNaming, scan_training_users, training_user};
use docent_feedback::{EventInterpretation, UserHistoryView};
use docent_placement::hash::fingerprint;
use docent_placement::{ExperimentHasher, OriginTag};
use docent_shard::InMemoryView;
use docent_types::command::UserCommand;
use docent_types::context::EventDetails;
use docent_types::event::Event;
use docent_types::experiment::{
    AttributionRules, CountRequest, DEFAULT_ATTRIBUTION_WINDOW_HOURS, DEFAULT_REFUND_TYPES, Enrollment, ExperimentId,
};
use docent_types::goal::EventTypeRoles;
use docent_types::results::{OriginId, REVENUE_SCALE, ResultsQuery};
use docent_types::schema::Schema;
use docent_types::{EventId, ItemId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

pub(crate) const DAY_MS: i64 = 86_400_000;
/// The day on which rates are read. Their window reaches back to day 0.
pub(crate) const TODAY: i64 = 27;
/// Counts and training leave out later events.
pub(crate) const LATEST_EVENT_MS: i64 = 100_000 * DAY_MS;
/// A product's number is its index. The id of a variant is that of its product, a slash and its size.
pub(crate) const PRODUCTS: [&str; 2] = ["shirt", "tea"];
const EXPERIMENT: ExperimentId = ExperimentId(1);

/// Credited purchases, by their product and their day.
pub(crate) type SalesByDay<T> = BTreeMap<(&'static str, i64), T>;

fn product_number(item_id: &str) -> u32 {
    PRODUCTS.iter().position(|product| item_id.starts_with(product)).unwrap() as u32
}

pub(crate) fn product_of(item_id: &str) -> &'static str {
    PRODUCTS[product_number(item_id) as usize]
}

fn product_id(item_id: ItemId) -> ItemId {
    ItemId::new(product_of(item_id.as_str())).unwrap()
}

fn product_fingerprint(item_id: &str) -> u64 {
    fingerprint(product_of(item_id))
}

pub(crate) fn plain_event(day: i64, event_type: &str, item: &str) -> Event {
    Event {
        event_type: event_type.into(),
        item_id: ItemId::new(item).unwrap(),
        ..event(0, 0, 0, 0, None, day * DAY_MS)
    }
}

pub(crate) fn order_event(day: i64, event_type: &str, item: &str, order: &str, value: Option<f32>) -> Event {
    let context = [("order_id".to_owned(), order.to_owned())].into();
    Event { value, context, session_id: Some(order.into()), ..plain_event(day, event_type, item) }
}

/// Returns an impression and a click in a list that counts both for the results and for the experiment.
pub(crate) fn click_events(day: i64, item: &str, list: u8) -> [Event; 2] {
    let tagged = OriginTag::append(&hasher(), &format!("{list:036}"), OriginId(16));
    let list_id = ExperimentHasher::new(&hasher(), EXPERIMENT).mark(&tagged);
    ["impression", "click"]
        .map(|name| Event { recommendation_id: Some(list_id.as_str().into()), ..plain_event(day, name, item) })
}

#[derive(Default)]
pub(crate) struct Customer {
    pub(crate) state: InMemoryView,
    pub(crate) schema: Schema,
    roles: EventTypeRoles,
    log_index: u64,
}

impl Customer {
    /// Enrolls a customer in the experiment, and stores their events in this order.
    pub(crate) fn new(events: impl IntoIterator<Item = Event>) -> Customer {
        let mut customer = Customer::default();
        let enrollment = Enrollment { experiment: EXPERIMENT, arm: 0, enrolled_ms: 0, ..Default::default() };
        customer.apply(UserCommand::Enroll { user_id: user_id(0), enrollment });
        for event in events {
            customer.send(event);
        }
        customer
    }

    pub(crate) fn apply(&mut self, command: UserCommand) {
        self.log_index += 1;
        apply_users(&mut self.state, self.log_index, &[command], 1);
    }

    /// Stores an event, and checks that an update of the live counts would subtract what they had before.
    pub(crate) fn send(&mut self, event: Event) {
        let before = self.signals();
        let old_index = self.log_index;
        let event = Event { event_id: EventId::new(format!("e{old_index}")).unwrap(), ..event };
        self.apply(UserCommand::Append { events: vec![event], received_ms: 0 });

        let old = self.signals_of(&self.activity(), old_index);
        assert_eq!(old.items, before.items);
        assert_eq!(converted_products(old), converted_products(before));
    }

    pub(crate) fn activity(&self) -> UserActivity {
        UserActivity::read_all(&user_shard(), &self.state, &user_id(0), &self.schema).unwrap()
    }

    fn signals_of(&self, activity: &UserActivity, max_sequence: u64) -> UserSignals {
        UserSignals::new(activity, max_sequence, LATEST_EVENT_MS, &self.schema, &self.roles, &mut product_number)
    }

    fn signals(&self) -> UserSignals {
        self.signals_of(&self.activity(), u64::MAX)
    }

    /// Returns the number and the revenue of the purchases that the results credit to lists.
    pub(crate) fn results(&self) -> SalesByDay<(i64, f64)> {
        let counter = ResultCounter { shard: &user_shard(), schema: &self.schema, product_id: &product_id };
        let query = ResultsQuery {
            first_day: 0,
            last_day: 100,
            by_day: true,
            by_origin: false,
            by_item: true,
            origins: None,
            item_id: None,
        };
        let mut sales = SalesByDay::new();
        for (key, counts) in counter.count_slots(&self.state, ALL_SLOTS).unwrap().read(&query).items {
            if counts.purchases != 0 {
                let product = product_of(key.item_id.unwrap().as_str());
                let (count, revenue) = sales.entry((product, key.day.into())).or_insert((0, 0.0));
                *count += counts.purchases;
                *revenue += counts.revenue as f64 / REVENUE_SCALE;
            }
        }
        sales
    }

    /// Returns the number and the revenue of the purchases that an experiment with the default rules credits.
    pub(crate) fn experiment(&self) -> (i64, f64) {
        let attribution = AttributionRules {
            goal_type: None,
            is_goal_value: false,
            window_hours: DEFAULT_ATTRIBUTION_WINDOW_HOURS,
            purchase_types: self.schema.purchase_types(),
            refund_types: DEFAULT_REFUND_TYPES.map(str::to_owned).into(),
            trust_browsers: false,
        };
        let request = CountRequest { id: EXPERIMENT, arm_count: 1, attribution, has_ended: true };
        let context =
            CountContext { request: &request, schema: &self.schema, counted_at_ms: 0, product_id: &product_id };
        let arm = count_experiment(&user_shard(), &self.state, ALL_SLOTS, context).unwrap().arms[0];
        (arm.purchases.total() as i64, arm.revenue.total())
    }

    /// Returns the products whose live rates count a conversion.
    pub(crate) fn rates(&self) -> BTreeSet<&'static str> {
        converted_products(self.signals())
    }

    /// Returns what popularity counts for a product, after checking that a full scan agrees.
    pub(crate) fn popularity(&self, product: &str) -> Option<TimedFeedback> {
        let mut scanned = Vec::new();
        let scan = scan_activities(&user_shard(), &self.state, ALL_SLOTS, &self.schema, &mut |_, activity| {
            scanned.extend(self.signals_of(activity, u64::MAX).items);
            Ok(())
        });
        scan.unwrap();
        assert_eq!(scanned, self.signals().items);
        scanned.iter().find(|(item, _)| *item == product_number(product))?.1.feedback
    }

    /// Returns all likes in the training input, after checking that a full scan agrees.
    pub(crate) fn training_likes(&self) -> Vec<TrainingLike> {
        let mut scanned = None;
        let mut visit = |user| {
            scanned = Some(user);
            Ok(ControlFlow::Continue(()))
        };
        let naming = ItemNaming {
            product_id: &|item| Some(product_of(item)),
            item_number: &mut |item| Ok(product_number(item)),
        };
        scan_training_users(
            &user_shard(),
            &self.state,
            ALL_SLOTS,
            &self.schema,
            EventSelection::until(LATEST_EVENT_MS),
            naming,
            &mut visit,
        )
        .unwrap();
        let naming = ItemNaming {
            product_id: &|item| Some(product_of(item)),
            item_number: &mut |item| Ok(product_number(item)),
        };
        assert_eq!(
            training_user(
                &user_shard(),
                &self.state,
                &user_id(0),
                &self.schema,
                EventSelection::until(LATEST_EVENT_MS),
                naming
            )
            .unwrap(),
            scanned
        );

        let Some(user) = scanned else { return Vec::new() };
        let mut likes = Vec::new();
        for pair in user.positives {
            likes.push(self.training_like(PRODUCTS[pair.item as usize], pair.last_ms, pair.details));
        }
        for event in user.side_features.repeated_events {
            let product = PRODUCTS.into_iter().find(|product| fingerprint(product) == event.item_fingerprint).unwrap();
            likes.push(self.training_like(product, event.timestamp_ms, event.details));
        }
        likes
    }

    fn training_like(&self, product: &'static str, time_ms: i64, details: EventDetails) -> TrainingLike {
        let event_type = self.schema.types.keys().nth(details.event_type.into()).unwrap();
        TrainingLike {
            product,
            day: time_ms / DAY_MS,
            is_purchase: event_type == "purchase",
            is_credited: details.is_recommended,
        }
    }

    /// Returns the number of purchases that training credits to lists.
    pub(crate) fn training(&self) -> SalesByDay<i64> {
        let mut sales = SalesByDay::new();
        for like in self.training_likes().into_iter().filter(|like| like.is_purchase && like.is_credited) {
            *sales.entry((like.product, like.day)).or_default() += 1;
        }
        sales
    }

    pub(crate) fn interpretation(&self, day: i64) -> EventInterpretation<'_> {
        EventInterpretation { schema: &self.schema, now_ms: day * DAY_MS, products: &product_fingerprint }
    }

    pub(crate) fn history(&self, day: i64) -> UserHistoryView {
        read_history(&user_shard(), &self.state, &user_id(0), self.interpretation(day)).unwrap().unwrap_or_default()
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct TrainingLike {
    pub(crate) product: &'static str,
    day: i64,
    pub(crate) is_purchase: bool,
    is_credited: bool,
}

fn converted_products(signals: UserSignals) -> BTreeSet<&'static str> {
    let mut items = signals.into_exposure_counts(&[], TODAY as i32, &mut product_number).items;
    items.retain(|(_, counts)| counts.cells.entries().iter().any(|(_, sums)| sums.conversions > 0));
    items.into_iter().map(|(number, _)| PRODUCTS[number as usize]).collect()
}
