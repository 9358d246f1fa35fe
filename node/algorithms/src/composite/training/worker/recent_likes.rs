//! Counts the recent likes of each event type, from which the goal and the weights of weaker events follow.
//!
//! Held-out likes count too, because the result serves the refitted version. All sums are integers, so every worker
//! reaches the same result.

use super::CompositeWorker;
use crate::channels::EventTypeTable;
use crate::composite::training::message::CompositeBlob;
use docent_feedback::attribution::AttributionWindow;
use docent_placement::hash::fingerprint;
use docent_train::timeline::{TimelineEvent, UserTimelines};
use docent_train::{TrainError, wire};
use docent_types::goal::{EventTypeRoles, OutcomeLevel};
use docent_types::job_choices::GoalEvidence;
use docent_types::schema::Schema;
use docent_types::upgrade::Feature;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const WEEK_MS: i64 = 7 * 86_400_000;
/// The recent likes are those of the newest weeks with any: at least this many weeks, and the next number of likes.
const MIN_RECENT_WEEKS: usize = 5;
const MIN_RECENT_LIKES: u64 = 20_000;
/// A backend counts as reporting orders from this many recent purchases on, so that a few tests change nothing.
const MIN_REPORTED_PURCHASES: u64 = 20;
/// Without orders, the users whom a backend has named speak for the site from this many recent likes on.
const MIN_NAMED_LIKES: u64 = 100;
/// Fewer reported likes than this among more claims are a test, and choose no goal.
const MIN_REPORTED_LIKES: u64 = 20;
/// An event that never leads to the goal still says a little about its user's taste.
const MIN_GOAL_WEIGHT: f32 = 0.05;

/// The key by which likes are counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct LikeGroupKey {
    week: i64,
    /// The index among the schema's types.
    event_type: u8,
    /// See [`TypeOutcome::outcome`].
    outcome: OutcomeLevel,
}

type GroupCounts = BTreeMap<LikeGroupKey, u64>;

/// The content of [`CompositeBlob::LikesByType`]. It has `reported` only with [`Feature::ReportedGoal`].
#[derive(Default, Serialize, Deserialize)]
struct LikeCounts {
    all: GroupCounts,
    /// The likes of the users whom a backend has named.
    named: GroupCounts,
    /// Those of them whose type the backend has reported for their user.
    reported: Option<GroupCounts>,
}

fn add_counts(sum: &mut GroupCounts, counts: GroupCounts) {
    for (group, count) in counts {
        *sum.entry(group).or_default() += count;
    }
}

fn count_likes(timelines: &UserTimelines, schema: &Schema) -> LikeCounts {
    let levels = Vec::from_iter(schema.types.keys().map(|name| schema.outcome_level(name)));
    let mut counts = LikeCounts::default();
    let mut reported = GroupCounts::new();
    let mut events = Vec::new();
    for user in timelines.users.iter().filter(|user| !user.is_unproven()) {
        for positive in user.all_positives() {
            events.clear();
            events.extend(user.item_events(positive, |like| fingerprint(&timelines.items[like.item as usize].1)));
            for TypeOutcome { event_type, newest_ms, outcome } in outcomes_by_type(&mut events, &levels) {
                let group = LikeGroupKey { week: newest_ms.div_euclid(WEEK_MS), event_type, outcome };
                *counts.all.entry(group).or_default() += 1;
                if !user.is_unnamed() {
                    *counts.named.entry(group).or_default() += 1;
                }
                if !user.is_claimed(event_type) {
                    *reported.entry(group).or_default() += 1;
                }
            }
        }
    }
    LikeCounts { reported: Some(reported), ..counts }
}

/// One user's likes of one item and one type, which count once.
struct TypeOutcome {
    event_type: u8,
    newest_ms: i64,
    /// The best that the user did with the item within the attribution window of one of these likes.
    outcome: OutcomeLevel,
}

/// Groups one user's likes of one item by type. `levels` has the level of each of the schema's types.
fn outcomes_by_type(likes: &mut [TimelineEvent], levels: &[OutcomeLevel]) -> Vec<TypeOutcome> {
    // Of likes with the same time, the weaker is taken to have led to the stronger.
    likes.sort_by_key(|like| (like.timestamp_ms, levels.get(usize::from(like.details.event_type))));
    let mut groups: Vec<TypeOutcome> = Vec::new();
    for like in likes {
        let event_type = like.details.event_type;
        let Some(&level) = levels.get(usize::from(event_type)) else { continue };
        match groups.iter_mut().find(|group| group.event_type == event_type) {
            Some(group) => group.newest_ms = like.timestamp_ms,
            None => groups.push(TypeOutcome { event_type, newest_ms: like.timestamp_ms, outcome: level }),
        }
        for group in &mut groups {
            if AttributionWindow::DEFAULT.covers(group.newest_ms, like.timestamp_ms) {
                group.outcome = group.outcome.max(level);
            }
        }
    }
    groups
}

/// The recent likes of the users who speak for the site.
#[derive(Default)]
pub(super) struct RecentLikeCounts {
    groups: Vec<(LikeGroupKey, u64)>,
    /// See [`GoalEvidence::reported_purchases`].
    pub(super) reported_purchases: Option<u64>,
    /// True if those are only the users whom a backend has named.
    pub(super) are_users_named: bool,
    /// See [`GoalEvidence::reported_level`].
    chosen_goal: Option<OutcomeLevel>,
}

impl RecentLikeCounts {
    /// Selects the likes of named users if a backend reports orders or enough other likes, and otherwise those of all
    /// users. Only reported likes choose the goal.
    fn new(counts: LikeCounts, schema: &Schema) -> RecentLikeCounts {
        let all = RecentLikeCounts::select(counts.all);
        let first_week = all.groups.last().map_or(0, |(group, _)| group.week);
        let named = RecentLikeCounts::since(counts.named, first_week);
        let reported = counts.reported.map(|counts| RecentLikeCounts::since(counts, first_week));

        let likes = reported.as_ref().unwrap_or(&named).by_type(schema, OutcomeLevel::Engagement);
        let purchases: u64 = likes.iter().filter(|(name, _)| schema.is_purchase(name)).map(|(_, count)| count).sum();
        let reported_purchases = (purchases >= MIN_REPORTED_PURCHASES).then_some(purchases);
        let are_users_named = reported_purchases.is_some() || (reported.is_some() && named.total() >= MIN_NAMED_LIKES);
        let mut recent =
            RecentLikeCounts { reported_purchases, are_users_named, ..if are_users_named { named } else { all } };

        if let Some(reported) = reported
            && schema.goal.is_none()
        {
            let is_test = reported.total() < MIN_REPORTED_LIKES && 2 * reported.total() < recent.total();
            let goal_level = if is_test { OutcomeLevel::Engagement } else { reported.goal_level(schema) };
            recent.chosen_goal = (goal_level != recent.goal_level(schema)).then_some(goal_level);
        }
        recent
    }

    fn since(counts: GroupCounts, first_week: i64) -> RecentLikeCounts {
        let groups = counts.into_iter().filter(|(group, _)| group.week >= first_week).collect();
        RecentLikeCounts { groups, ..RecentLikeCounts::default() }
    }

    fn total(&self) -> u64 {
        self.groups.iter().map(|(_, count)| count).sum()
    }

    /// Returns the goal that these likes suggest.
    fn goal_level(&self, schema: &Schema) -> OutcomeLevel {
        EventTypeRoles::new(schema, &self.by_type(schema, OutcomeLevel::Engagement)).goal_level
    }

    fn select(all: GroupCounts) -> RecentLikeCounts {
        let newest_first = Vec::from_iter(all.into_iter().rev());
        let mut recent = Vec::new();
        let mut like_count = 0;
        for (week_count, week) in newest_first.chunk_by(|a, b| a.0.week == b.0.week).enumerate() {
            if week_count >= MIN_RECENT_WEEKS && like_count >= MIN_RECENT_LIKES {
                break;
            }
            like_count += week.iter().map(|(_, count)| count).sum::<u64>();
            recent.extend(week);
        }
        RecentLikeCounts { groups: recent, ..RecentLikeCounts::default() }
    }

    /// Returns, by the name of their type, the numbers of the likes whose outcome was at least `min_outcome`.
    fn by_type<'a>(&self, schema: &'a Schema, min_outcome: OutcomeLevel) -> BTreeMap<&'a str, u64> {
        let names = Vec::from_iter(schema.types.keys());
        let mut counts = BTreeMap::new();
        for (group, count) in self.groups.iter().filter(|(group, _)| group.outcome >= min_outcome) {
            if let Some(name) = names.get(usize::from(group.event_type)) {
                *counts.entry(name.as_str()).or_default() += count;
            }
        }
        counts
    }

    pub(super) fn goal_evidence(&self, schema: &Schema) -> GoalEvidence {
        let counts = self.by_type(schema, OutcomeLevel::Engagement).into_iter();
        GoalEvidence {
            recent_likes: counts.map(|(name, count)| (name.to_owned(), count)).collect(),
            reported_purchases: self.reported_purchases,
            reported_level: self.chosen_goal,
        }
    }

    /// Returns the schema's types, each weighted by the share of its likes that led to the goal.
    fn event_types(&self, schema: &Schema) -> EventTypeTable {
        let likes = self.by_type(schema, OutcomeLevel::Engagement);
        let roles = EventTypeRoles::new(schema, &likes).with_chosen_goal(self.chosen_goal);
        let converted = self.by_type(schema, roles.goal_level);
        let mut table = EventTypeTable::new(schema);
        for (name, traits) in schema.types.keys().zip(table.iter_mut()) {
            traits.makes_trends &= roles.makes_trends(name);
            if !converted.is_empty() && !roles.is_goal(schema, name) {
                let share =
                    converted.get(name.as_str()).map_or(0.0, |count| *count as f32 / likes[name.as_str()] as f32);
                traits.goal_weight = share.max(MIN_GOAL_WEIGHT);
                traits.is_goal = false;
            }
        }
        table
    }
}

impl CompositeWorker {
    fn can_exchange_reported_likes(&self) -> bool {
        self.session.request.cluster_format >= Feature::ReportedGoal.format()
    }

    /// Builds [`CompositeBlob::LikesByType`], unless an earlier request has.
    pub(super) async fn count_likes_by_type(&self) -> Result<(), TrainError> {
        let users = self.session.users()?;
        let schema = self.session.item_input()?.schema();
        let results = self.results.clone();
        let has_reported = self.can_exchange_reported_likes();
        let work = move || {
            let is_counted = results.lock().blobs.contains_key(&CompositeBlob::LikesByType);
            if !is_counted {
                let counts = count_likes(&users.side.timelines, &schema);
                let encoded =
                    if has_reported { wire::encode(&counts) } else { wire::encode(&(counts.all, counts.named)) };
                results.lock().blobs.insert(CompositeBlob::LikesByType, encoded.into());
            }
        };
        self.session.compute(work).await
    }

    pub(super) async fn pull_recent_likes(&self) -> Result<RecentLikeCounts, TrainError> {
        let mut sum = LikeCounts::default();
        for node in self.session.request.assignment.user_nodes() {
            if self.can_exchange_reported_likes() {
                let counts = self.pull::<LikeCounts>(node, CompositeBlob::LikesByType).await?;
                add_counts(&mut sum.all, counts.all);
                add_counts(&mut sum.named, counts.named);
                add_counts(sum.reported.get_or_insert_default(), counts.reported.unwrap_or_default());
            } else {
                let (all, named) = self.pull::<(GroupCounts, GroupCounts)>(node, CompositeBlob::LikesByType).await?;
                add_counts(&mut sum.all, all);
                add_counts(&mut sum.named, named);
            }
        }
        Ok(RecentLikeCounts::new(sum, &self.session.item_input()?.schema()))
    }

    /// Returns the event types with the roles that the recent likes give them.
    pub(super) async fn pull_event_types(&self) -> Result<EventTypeTable, TrainError> {
        Ok(self.pull_recent_likes().await?.event_types(&self.session.item_input()?.schema()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::context::EventDetails;

    #[test]
    fn the_weights_of_types_and_the_labels_credit_a_view_only_with_a_purchase_in_its_window() {
        let like = |event_type, timestamp_ms| TimelineEvent {
            item: 0,
            timestamp_ms,
            weight: 1.0,
            details: EventDetails { event_type, ..EventDetails::default() },
        };
        let mut table = EventTypeTable::new(&Schema::default());
        table.iter_mut().next().unwrap().goal_weight = 0.1;
        for (purchase_ms, is_credited) in [(-1, false), (0, true), (WEEK_MS, true), (WEEK_MS + 1, false)] {
            let view = like(0, 0);
            let mut likes = [like(1, purchase_ms), view];
            let groups = outcomes_by_type(&mut likes, &[OutcomeLevel::Engagement, OutcomeLevel::Purchase]);
            assert_eq!(
                groups.iter().all(|group| group.outcome == OutcomeLevel::Purchase),
                is_credited,
                "{purchase_ms}"
            );
            assert_eq!(table.goal_weight_of(&view, &likes) == 1.0, is_credited, "{purchase_ms}");
        }
    }

    #[test]
    fn a_weaker_event_counts_as_often_as_it_has_lately_led_to_the_goal() {
        let schema = Schema::default();
        let index = |name: &str| schema.types.keys().position(|declared| declared == name).unwrap();
        let group = |week, name, outcome| LikeGroupKey { week, event_type: index(name) as u8, outcome };
        let mut counts = GroupCounts::from([(group(0, "view", OutcomeLevel::Purchase), 1_000_000)]);
        for week in 1..=5 {
            counts.insert(group(week, "purchase", OutcomeLevel::Purchase), 1_000);
            counts.insert(group(week, "view", OutcomeLevel::Purchase), 1_000);
            counts.insert(group(week, "view", OutcomeLevel::Engagement), 3_000);
            counts.insert(group(week, "click", OutcomeLevel::Engagement), 3_000);
        }
        let weights = RecentLikeCounts::select(counts).event_types(&schema).goal_weights();
        assert_eq!(["purchase", "view", "click"].map(|name| weights[index(name)]), [1.0, 0.25, MIN_GOAL_WEIGHT]);
    }

    #[test]
    fn no_claim_of_a_page_changes_the_goal() {
        let schema = Schema::default();
        let counts = |likes: &[(&str, u64)]| {
            GroupCounts::from_iter(likes.iter().map(|&(name, count)| {
                let event_type = schema.types.keys().position(|declared| declared == name).unwrap() as u8;
                (LikeGroupKey { week: 1, event_type, outcome: schema.outcome_level(name) }, count)
            }))
        };
        for (reported, claimed, goal_level) in [
            (vec![("view", 2_000)], ("purchase", 500), OutcomeLevel::Engagement),
            (vec![("view", 200), ("like", 30)], ("click", 50_000), OutcomeLevel::Preference),
            (vec![], ("like", 500), OutcomeLevel::Engagement),
        ] {
            let all = counts(&[&reported[..], &[claimed]].concat());
            let recent = RecentLikeCounts::new(
                LikeCounts { named: all.clone(), all, reported: Some(counts(&reported)) },
                &schema,
            );
            let roles = EventTypeRoles::new(&schema, &recent.by_type(&schema, OutcomeLevel::Engagement));
            assert_eq!(roles.with_chosen_goal(recent.chosen_goal).goal_level, goal_level, "{claimed:?}");
            assert_eq!(recent.reported_purchases, None);
        }
    }

    #[test]
    fn unnamed_visitors_choose_the_goal_only_where_no_backend_reports_orders() {
        let schema = Schema::default();
        let group = |name: &str| {
            let event_type = schema.types.keys().position(|declared| declared == name).unwrap() as u8;
            LikeGroupKey { week: 1, event_type, outcome: schema.outcome_level(name) }
        };
        for (purchases, goal_level) in [(30, OutcomeLevel::Purchase), (2, OutcomeLevel::Engagement)] {
            let named = GroupCounts::from([(group("purchase"), purchases)]);
            let all = GroupCounts::from([(group("purchase"), purchases), (group("click"), 5_000)]);
            let recent = RecentLikeCounts::new(LikeCounts { all, named, reported: None }, &schema);
            let likes = recent.by_type(&schema, OutcomeLevel::Engagement);
            assert_eq!(EventTypeRoles::new(&schema, &likes).goal_level, goal_level);
            assert_eq!(recent.reported_purchases.is_some(), goal_level == OutcomeLevel::Purchase);
        }
    }
}
