//! Reads users' histories in the form that queries need: the newest likes and dislikes, and the fingerprints of hidden
//! items. Events are interpreted under the newest schema.
//!
//! Consent, blocks and attributes are read from the store each time, and events from the user's state in
//! [`ActiveUsers`]. Most states are loaded on the serving thread. A long history would delay other queries there, so it
//! is loaded on the scan pool.

use crate::models::item_rows::ItemRowFetcher;
use crate::replicas::backup::max_sequence;
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use crate::replicas::service_state::ServiceState;
use crate::replicas::state_machine::applied_index;
use docent_feedback::activity::UserActivity;
use docent_feedback::purchases::purchased_items;
use docent_feedback::{EventInterpretation, Interaction, ProductLookup, UserHistoryView};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{Clock, Deadline};
use docent_security::data_key::DataKey;
use docent_security::pseudonym::{IdKind, PseudonymKey};
use docent_serving::active_users::{ActiveUser, ActiveUsers, HistorySummary, PositionedView};
use docent_serving::algorithm::UserFeedback;
use docent_serving::cache::hash_feedback;
use docent_serving::products::ProductDirectory;
use docent_serving::scan_pool::{ScanPool, ScanPriority};
use docent_shard::ApplyEffects;
use docent_store::ShardView;
use docent_types::context::ContextFeature;
use docent_types::guest::guest_order_number;
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::variant_fit::WeightedPurchase;
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of events that may be read on the serving thread. That takes about a millisecond.
const MAX_INLINE_EVENTS: usize = 1_000;
/// The same for events that are in memory already.
const MAX_INLINE_LOADED_EVENTS: usize = 4_000;
/// A summary is used only this close to the time at which it was built, because the clock may have been wrong then.
const MAX_SUMMARY_AGE_MS: u64 = 600_000;
/// The number of a user's purchased items by which variants are chosen. Every search carries them.
const MAX_WEIGHTED_PURCHASES: usize = 256;
/// Maximum time a query waits for this node to catch up with its gateway's schema.
const MAX_SCHEMA_WAIT: Duration = Duration::from_millis(500);

impl ServiceState for ActiveUsers {
    fn on_users_changed(&self, _log_index: u64, user_ids: &[UserId]) {
        self.invalidate(user_ids);
    }

    fn on_events_added(&self, _log_index: u64, effects: &ApplyEffects) {
        for (user_id, block) in &effects.added_events {
            self.add_events(user_id, block);
        }
    }

    fn on_state_replaced(&self, _log_index: u64) {
        self.clear();
    }
}

/// User state that applies regardless of the history.
#[derive(Clone, Debug, Default)]
pub struct UserRestrictions {
    pub consent: Consent,
    /// The account to query instead, if this id is an alias.
    pub merged_into: Option<UserId>,
    /// Blocked items, sorted.
    pub blocks: Vec<ItemId>,
    /// The attributes that filters can name.
    pub attributes: BTreeMap<String, String>,
}

/// A user's restrictions and history, as returned by [`HistoryReader::read`].
pub struct CachedUserState {
    /// Consent and blocks. They are valid even if `history` is an error.
    pub restrictions: UserRestrictions,
    /// Empty if the user opted out of recommendations, and an error if a long history could not be read in time.
    pub history: Result<Arc<HistorySummary>>,
    /// The state that holds the history, unless the user opted out.
    pub active: Option<Arc<ActiveUser>>,
}

/// Reads users' histories through the active users of their shard.
#[derive(Clone)]
pub struct HistoryReader {
    rows: ItemRowFetcher,
    collection: Arc<LocalCollection>,
    clock: Arc<dyn Clock>,
    data_key: Arc<DataKey>,
    history_max: usize,
    scan_pool: Arc<ScanPool>,
}

impl HistoryReader {
    /// Creates a reader that keeps at most the `history_max` newest likes of each user.
    pub fn new(
        rows: ItemRowFetcher,
        collection: Arc<LocalCollection>,
        clock: Arc<dyn Clock>,
        data_key: Arc<DataKey>,
        history_max: usize,
        scan_pool: Arc<ScanPool>,
    ) -> HistoryReader {
        HistoryReader { rows, collection, clock, data_key, history_max, scan_pool }
    }

    /// Returns the newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.collection.state().schema.clone()
    }

    /// Returns true if the lists of model `version` limit earlier purchases.
    pub(crate) fn limits_repeats(&self, version: u64) -> bool {
        let state = self.collection.state();
        state.models.get(&version).is_some_and(|model| model.choices().orders.sampled_orders > 0)
    }

    /// Returns the newest schema, after waiting briefly for `min_revision`, which the calling gateway has already seen.
    pub async fn wait_for_schema(&self, min_revision: u64, deadline: Deadline) -> Arc<Schema> {
        let mut cluster_metadata = self.collection.cluster_metadata.clone();
        let schema_arrived =
            cluster_metadata.wait_for(|metadata| self.collection.state_in(metadata).schema.revision >= min_revision);
        // A timeout is acceptable: the query then uses the schema that its gateway had a moment ago.
        let _ = tokio::time::timeout(deadline.remaining().min(MAX_SCHEMA_WAIT), schema_arrived).await;
        self.schema()
    }

    /// Returns `None` if the schema has no variants, or while this node is still reading them.
    fn product_directory(&self) -> Option<Arc<ProductDirectory>> {
        self.collection.product_directories.get(self.schema().product_attribute.as_ref()?).ok()
    }

    fn products_digest(&self) -> u64 {
        self.product_directory().map_or(0, |directory| directory.digest())
    }

    /// Reads a user behind the leader's read barrier. Returns the user's state, which is `None` for an unknown user,
    /// and the log index that it reflects.
    ///
    /// # Errors
    /// Returns `NotLeader` on a follower. Also fails if the read barrier times out or the store cannot be read.
    pub async fn read(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        schema: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<(Option<CachedUserState>, u64)> {
        let (profile, log_index) = replica
            .read_at_leader(deadline, |view| UserHistoryView::read_profile(&users.machine, view, user_id, schema))
            .await?;
        let Some(profile) = profile else { return Ok((None, log_index)) };
        let UserHistoryView { consent, merged_into, blocks, attributes, attribute_features, .. } = profile;
        let restrictions = UserRestrictions { consent, merged_into, blocks, attributes };
        if !restrictions.consent.recommend {
            return Ok((Some(CachedUserState { restrictions, history: Ok(Arc::default()), active: None }), log_index));
        }

        // The state must be obtained after the read barrier, because only then has it seen every acknowledged write.
        let active_users = users.services.get::<ActiveUsers>();
        let user = active_users.register(&users.machine, user_id, schema);
        let activity = self.load_activity(replica, users, &user, deadline).await;
        let history = activity.and_then(|activity| {
            self.current_summary(active_users, user_id, &user, &activity, attribute_features, schema)
        });
        Ok((Some(CachedUserState { restrictions, history, active: Some(user) }), log_index))
    }

    /// Computes something from a user's events behind the leader's read barrier. There are none for a user who is
    /// unknown, is an alias, or has opted out of recommendations.
    pub(crate) async fn read_events<T>(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        deadline: Deadline,
        compute: impl FnOnce(&UserActivity, EventInterpretation<'_>) -> Result<T>,
    ) -> Result<T> {
        let schema = self.schema();
        let (record, _) = replica.read_at_leader(deadline, |view| users.machine.user_record(view, user_id)).await?;
        let mut activity: Arc<UserActivity> = Arc::default();
        if record.is_some_and(|record| record.consent.recommend && record.merged_into().is_none()) {
            let user = users.services.get::<ActiveUsers>().register(&users.machine, user_id, &schema);
            activity = self.load_activity(replica, users, &user, deadline).await?;
        }
        let is_long = activity.event_count() > MAX_INLINE_LOADED_EVENTS;
        let interpretation = self.event_interpretation(&schema);
        block_in_place_if(is_long, || {
            let own_activity = activity.without_order(|| self.guest_order(user_id));
            compute(&own_activity.with_plausible_times(interpretation.now_ms), interpretation)
        })
    }

    /// Returns the pseudonym of the number of the order whose guest has this user's id. Such a guest asks for no lists,
    /// so whoever does is a session with the same id, and must not learn of the order.
    fn guest_order(&self, user_id: &UserId) -> Option<String> {
        let scope_key = self.data_key.for_collection(&self.collection.state().pseudonym_scope);
        let mut cipher = PseudonymKey::new(&scope_key).cipher();
        let number = guest_order_number(cipher.reveal(IdKind::User, user_id.as_str())?)?.to_owned();
        cipher.pseudonymize(IdKind::Session, &number).ok().map(str::to_owned)
    }

    /// Returns a user's activity, which is read from the store if their state is new.
    async fn load_activity(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user: &Arc<ActiveUser>,
        deadline: Deadline,
    ) -> Result<Arc<UserActivity>> {
        if let Some(activity) = users.services.get::<ActiveUsers>().current_activity(user)? {
            return Ok(activity);
        }
        let load = ActivityLoader {
            view: replica.store.view()?,
            shard: replica.shard_id,
            users: users.clone(),
            user: user.clone(),
        };
        if let Some(activity) = load.run(MAX_INLINE_EVENTS)? {
            return Ok(activity);
        }
        // Once it has started, the read fills the state even if the caller times out, so that the next query succeeds.
        let long_read = self.scan_pool.run(self.collection.id, ScanPriority::Low, move || load.run(usize::MAX));
        let activity = deadline.run_with_timeout("reading a long history", long_read).await??;
        Ok(activity.unwrap_or_default())
    }

    /// Returns the summary of a user's state if it is still valid, and otherwise builds and caches a new one.
    fn current_summary(
        &self,
        active_users: &ActiveUsers,
        user_id: &UserId,
        user: &Arc<ActiveUser>,
        activity: &Arc<UserActivity>,
        attribute_features: Vec<ContextFeature>,
        schema: &Schema,
    ) -> Result<Arc<HistorySummary>> {
        let interpretation = self.event_interpretation(schema);
        let now_ms = interpretation.now_ms;
        if let Some(summary) = user.summary(activity)
            && summary.feedback.attribute_features == attribute_features
            && summary.products_digest.is_none_or(|digest| digest == self.products_digest())
            && now_ms < summary.hidden_until_ms
            && now_ms.abs_diff(summary.built_ms) < MAX_SUMMARY_AGE_MS
        {
            return Ok(summary);
        }
        block_in_place_if(activity.event_count() > MAX_INLINE_LOADED_EVENTS, || {
            // The digest is taken first, so that a summary never claims newer products than it has used.
            let digest = self.products_digest();
            let own_activity = activity.without_order(|| self.guest_order(user_id));
            let plausible_activity = own_activity.with_plausible_times(now_ms);
            let history = UserHistoryView::from_activity(&plausible_activity, interpretation)?;
            let weighted_purchases = weigh_purchases(&plausible_activity, self.event_interpretation(schema))?;
            let products_digest = history.has_refunds.then_some(digest);
            let summary = self.summarize(UserHistoryView { attribute_features, ..history })?;
            let summary = Arc::new(HistorySummary { built_ms: now_ms, products_digest, weighted_purchases, ..summary });
            user.set_summary(activity, summary.clone());
            active_users.record_size(user);
            Ok(summary)
        })
    }

    /// Reduces a history to the part that queries use.
    pub fn summarize(&self, history: UserHistoryView) -> Result<HistorySummary> {
        let hidden = self.rows.fingerprints(&history.hidden)?;
        let hidden_until_ms = history.hidden_until_ms;

        let feedback = UserFeedback {
            attribute_features: history.attribute_features,
            ..self.build_feedback(history.positives, history.negatives)
        };
        let mut purchases = Vec::new();
        for like in &feedback.liked {
            if like.is_purchased && history.hidden.binary_search(&like.item_id).is_err() {
                purchases.push(fingerprint(like.item_id.as_str()));
            }
        }
        Ok(HistorySummary {
            earlier_purchases: (!purchases.is_empty()).then(|| Fingerprints::new(purchases)),
            weighted_purchases: Vec::new(),
            hidden,
            hidden_until_ms,
            built_ms: 0,
            products_digest: None,
            feedback_hash: hash_feedback(&feedback),
            feedback,
            ignored_items: history.ignored_items,
            exposure: history.exposure,
            encoded_exposure: Default::default(),
        })
    }

    /// Keeps the newest likes and dislikes, up to their limits.
    pub fn build_feedback(&self, positives: Vec<Interaction>, negatives: Vec<Interaction>) -> UserFeedback {
        UserFeedback::from_newest(positives, negatives, self.history_max)
    }

    /// Returns the context for interpreting events under `schema` at the current time.
    pub fn event_interpretation<'a>(&'a self, schema: &'a Schema) -> EventInterpretation<'a> {
        EventInterpretation { schema, now_ms: self.clock.now_ms(), products: self }
    }
}

/// Computes [`HistorySummary::weighted_purchases`].
fn weigh_purchases(activity: &UserActivity, interpretation: EventInterpretation<'_>) -> Result<Vec<WeightedPurchase>> {
    if interpretation.schema.product_attribute.is_none() {
        return Ok(Vec::new());
    }
    let mut purchases = Vec::new();
    for purchase in purchased_items(activity, None, interpretation)?.iter().take(MAX_WEIGHTED_PURCHASES) {
        let weight = (100.0 * purchase.score).ceil() as u16;
        purchases.push(WeightedPurchase { item: fingerprint(purchase.item_id.as_str()), weight });
    }
    Ok(purchases)
}

impl ProductLookup for HistoryReader {
    fn product_of(&self, item_id: &str) -> u64 {
        match self.product_directory() {
            Some(directory) => directory.product_fingerprint(item_id),
            None => fingerprint(item_id),
        }
    }
}

/// The read of a new state's activity, from a view that was taken after the state was registered.
struct ActivityLoader {
    view: ShardView,
    shard: ShardId,
    users: Arc<UserReplicaState>,
    user: Arc<ActiveUser>,
}

impl ActivityLoader {
    /// Returns `None` if the user has more than `max_events` events.
    fn run(&self, max_events: usize) -> Result<Option<Arc<UserActivity>>> {
        let active_users = self.users.services.get::<ActiveUsers>();
        // Another query may have loaded the same state while this one waited.
        if let Some(activity) = active_users.current_activity(&self.user)? {
            return Ok(Some(activity));
        }
        let snapshot = PositionedView {
            view: &self.view,
            applied_index: applied_index(self.view.applied()?)?,
            max_sequence: max_sequence(&self.view, self.shard)?,
        };
        active_users.load(&self.user, snapshot, max_events)
    }
}
