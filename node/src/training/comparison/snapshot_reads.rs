//! Reads what a comparison needs from the training snapshot that this node has pinned. Nothing here reads an event of
//! a user who has opted out of training.

use crate::training::input::to_user_history;
use crate::training::products::TrainingProducts;
use crate::training::snapshot::{PinnedShard, virtual_worker_slots};
use docent_feedback::activity::{ActivityRead, UserActivity};
use docent_feedback::test_requests::{HeldOutLike, SplitLikes, TestRequest};
use docent_feedback::training::{
    EventSelection, HoldoutRule, ItemNaming, SplitPart, TrainingUser, scan_training_users, training_user,
};
use docent_feedback::{EventInterpretation, Interaction, UserHistoryView};
use docent_placement::hash::fingerprint;
use docent_proto::internal::comparison::HistoryRequest;
use docent_serving::algorithm::UserFeedback;
use docent_serving::products::product_feedback;
use docent_shard::UserShard;
use docent_train::time_split::TimeSample;
use docent_types::context::{ContextFeature, EventDetails};
use docent_types::event_record::EventRecord;
use docent_types::schema::Schema;
use docent_types::visit::EventMoment;
use docent_types::{DAY_MS, HOUR_MS, ItemId, Result, UserId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;

/// A user with more events than this has an empty history, which bounds the memory for a bot.
const MAX_HISTORY_EVENTS: usize = 1_000_000;
/// A test user has at most this many held-out likes, and as many liked items before the split. Others are bots.
const MAX_TEST_USER_LIKES: usize = 20_000;
/// The number of its newest [`LikesInPeriod`]s that a virtual worker returns, which keeps them within one message.
const MAX_LIKE_COUNTS: usize = 1 << 19;

/// When the likes of one virtual worker happened.
#[derive(Serialize, Deserialize)]
pub(super) struct LikeTimes {
    pub(super) sample: TimeSample,
    pub(super) newest_ms: Option<i64>,
}

/// A user on whom all candidates are judged.
#[derive(Serialize, Deserialize)]
pub(super) struct TestUser {
    pub(super) user_id: UserId,
    /// At least one.
    pub(super) requests: Vec<TestRequest>,
}

/// Returns the key by which users are sampled. It is independent of their slots.
pub(super) fn sampling_key(user_id: &UserId) -> u64 {
    fingerprint(&format!("comparison {}", user_id.as_str()))
}

/// A user's feedback at the time of a request, on the ids under which items are trained.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RequestHistory {
    pub(super) liked: Vec<Interaction>,
    pub(super) disliked: Vec<Interaction>,
    pub(super) attribute_features: Vec<ContextFeature>,
}

/// The number of users whose newest like of an item lies in one period.
#[derive(Serialize, Deserialize)]
pub(super) struct LikesInPeriod {
    pub(super) period_start_ms: i64,
    pub(super) item_fingerprint: u64,
    pub(super) likes: u64,
}

/// Numbers the ids under which items are trained.
#[derive(Default)]
struct ItemNumbers {
    ids: Vec<ItemId>,
    fingerprints: Vec<u64>,
    by_fingerprint: HashMap<u64, u32>,
}

impl ItemNumbers {
    fn number(&mut self, item_id: &str) -> Result<u32> {
        let item = fingerprint(item_id);
        if let Some(number) = self.by_fingerprint.get(&item) {
            return Ok(*number);
        }
        let number = self.ids.len() as u32;
        self.ids.push(ItemId::new(item_id)?);
        self.fingerprints.push(item);
        self.by_fingerprint.insert(item, number);
        Ok(number)
    }
}

/// Reads the users of one virtual worker, on either side of a split.
pub(super) struct SplitReader {
    pub(super) user_shard: UserShard,
    pub(super) shard: PinnedShard,
    pub(super) virtual_worker: u16,
    pub(super) schema: Arc<Schema>,
    pub(super) products: Arc<TrainingProducts>,
    pub(super) latest_event_ms: i64,
    pub(super) rule: HoldoutRule,
}

impl SplitReader {
    fn select(&self, part: SplitPart) -> EventSelection {
        EventSelection { latest_event_ms: self.latest_event_ms, part }
    }

    fn product_id(&self, item_id: &str) -> Option<&str> {
        self.products.product_id(item_id).map(ItemId::as_str)
    }

    /// Visits the users who have likes in `part`, and returns the ids of their items.
    fn scan(&self, part: SplitPart, visit: &mut dyn FnMut(TrainingUser)) -> Result<ItemNumbers> {
        let mut items = ItemNumbers::default();
        let naming = ItemNaming { product_id: &|id| self.product_id(id), item_number: &mut |id| items.number(id) };
        let slots = virtual_worker_slots(self.virtual_worker);
        let selection = self.select(part);
        scan_training_users(
            &self.user_shard,
            &*self.shard.view,
            slots,
            &self.schema,
            selection,
            naming,
            &mut |user| {
                visit(user);
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(items)
    }

    pub(super) fn sample_times(&self) -> Result<LikeTimes> {
        let mut users = Vec::new();
        self.scan(SplitPart::Training(self.rule), &mut |user| users.push(to_user_history(user, 0)))?;
        let newest_ms = users.iter().flat_map(|user| &user.positives).map(|like| like.last_ts_ms).max();
        Ok(LikeTimes { sample: TimeSample::new(&users), newest_ms })
    }

    /// Returns the first `limit` users who have a request, in the order of their [`sampling_key`].
    pub(super) fn sample_users(&self, ignored_items: &[u64], limit: usize) -> Result<Vec<TestUser>> {
        let mut held_out_users = Vec::new();
        let mut items = self.scan(SplitPart::HeldOut(self.rule), &mut |user| held_out_users.push(user))?;
        held_out_users.sort_by_cached_key(|user| sampling_key(&user.user_id));
        let is_purchase = Vec::from_iter(self.schema.types.keys().map(|name| self.schema.is_purchase(name)));

        let mut sample = Vec::new();
        for user in held_out_users {
            if sample.len() == limit {
                break;
            }
            let mut held_out = held_out_likes(&user, &items, &is_purchase);
            held_out.retain(|like| !ignored_items.contains(&fingerprint(like.item_id.as_str())));
            let trained = self.trained_items(&user.user_id, &mut items)?;
            if held_out.len().max(trained.len()) > MAX_TEST_USER_LIKES {
                continue;
            }
            let likes = SplitLikes::new(&trained, held_out, fingerprint(user.user_id.as_str()));
            let requests = likes.test_requests(self.rule.cut_ms.is_some());
            if !requests.is_empty() {
                sample.push(TestUser { user_id: user.user_id, requests });
            }
        }
        Ok(sample)
    }

    /// Returns the fingerprint of each item that a user liked before the split, with the time of its newest like.
    fn trained_items(&self, user_id: &UserId, items: &mut ItemNumbers) -> Result<Vec<(u64, i64)>> {
        let naming = ItemNaming { product_id: &|id| self.product_id(id), item_number: &mut |id| items.number(id) };
        let selection = self.select(SplitPart::Training(self.rule));
        let user = training_user(&self.user_shard, &*self.shard.view, user_id, &self.schema, selection, naming)?;
        let pairs = user.into_iter().flat_map(|user| user.positives);
        Ok(pairs.map(|pair| (items.fingerprints[pair.item as usize], pair.last_ms)).collect())
    }

    /// Returns the live counts as they were at the cut. Without a cut, they have a single period.
    pub(super) fn count_likes(&self) -> Result<Vec<LikesInPeriod>> {
        let cut_ms = self.rule.cut_ms;
        let is_counted = Vec::from_iter(self.schema.types.values().map(|declared| declared.counts_as_popular));
        let mut counts: BTreeMap<(i64, u32), u64> = BTreeMap::new();
        let items = self.scan(SplitPart::Training(self.rule), &mut |user| {
            for pair in user.positives {
                if cut_ms.is_none_or(|cut_ms| pair.last_ms < cut_ms)
                    && is_counted.get(usize::from(pair.details.event_type)) == Some(&true)
                {
                    let start_ms = cut_ms.map_or(0, |cut_ms| period_start_ms(pair.last_ms, cut_ms));
                    *counts.entry((start_ms, pair.item)).or_default() += 1;
                }
            }
        })?;
        let newest = counts.into_iter().rev().take(MAX_LIKE_COUNTS);
        let counts = newest.map(|((period_start_ms, item), likes)| LikesInPeriod {
            period_start_ms,
            item_fingerprint: items.fingerprints[item as usize],
            likes,
        });
        Ok(counts.collect())
    }

    /// Reads a history as serving would have if the later events had not arrived yet.
    pub(super) fn read_history(&self, request: &HistoryRequest, history_max: usize) -> Result<RequestHistory> {
        let HistoryRequest { user_id, time_ms, held_out_until_ms } = request;
        let view = &*self.shard.view;
        let training = self.select(SplitPart::Training(self.rule));
        let is_known = |event: &EventRecord<'_>| match held_out_until_ms {
            Some(until_ms) => event.timestamp_ms <= *until_ms,
            None => training.includes(user_id.as_str(), event),
        };
        let read =
            UserActivity::read_selected(&self.user_shard, view, user_id, &self.schema, MAX_HISTORY_EVENTS, &is_known)?;
        let ActivityRead::Complete(activity) = read else { return Ok(RequestHistory::default()) };
        let products = &|item_id: &str| fingerprint(self.product_id(item_id).unwrap_or(item_id));
        let interpretation = EventInterpretation { schema: &self.schema, now_ms: *time_ms, products };
        let history = UserHistoryView::from_activity(&activity, interpretation)?;
        let profile = UserHistoryView::read_profile(&self.user_shard, view, user_id, &self.schema)?;

        let of_variants = UserFeedback::from_newest(history.positives, history.negatives, history_max);
        let feedback = product_feedback(&of_variants, |id| self.products.product_id(id.as_str()).unwrap_or(id).clone());
        Ok(RequestHistory {
            liked: feedback.liked,
            disliked: feedback.disliked,
            attribute_features: profile.map(|profile| profile.attribute_features).unwrap_or_default(),
        })
    }
}

/// Returns all likes of a user. `is_purchase` has an entry for each of the schema's event types.
fn held_out_likes(user: &TrainingUser, items: &ItemNumbers, is_purchase: &[bool]) -> Vec<HeldOutLike> {
    let to_like = |item: u32, time_ms: i64, details: EventDetails| HeldOutLike {
        item_id: items.ids[item as usize].clone(),
        moment: EventMoment { time_ms, session: details.session.into() },
        is_purchase: is_purchase.get(usize::from(details.event_type)) == Some(&true),
    };
    let mut likes = Vec::from_iter(user.positives.iter().map(|pair| to_like(pair.item, pair.last_ms, pair.details)));
    for event in &user.side_features.repeated_events {
        if let Some(item) = items.by_fingerprint.get(&event.item_fingerprint) {
            likes.push(to_like(*item, event.timestamp_ms, event.details));
        }
    }
    likes
}

/// Returns the start of the period in which a like is counted. Periods grow with their distance from the cut, because
/// only the slowest trends read the old ones.
fn period_start_ms(time_ms: i64, cut_ms: i64) -> i64 {
    let age_ms = cut_ms.saturating_sub(time_ms);
    let length_ms = if age_ms < 2 * DAY_MS {
        HOUR_MS
    } else if age_ms < 70 * DAY_MS {
        DAY_MS
    } else {
        30 * DAY_MS
    };
    time_ms - time_ms.rem_euclid(length_ms)
}
