//! Reads and caches users' histories in the form that queries need: the newest likes and dislikes, and the fingerprints
//! of hidden items. Events are interpreted under the newest schema.
//!
//! A cached history stays valid until the user or the schema changes, or a hidden item becomes visible again. Most
//! histories have a few dozen events and are read on the serving thread. A long one, such as a crawler's or a shared
//! account's, would delay other queries there, so long histories are read on a blocking thread, one at a time.

use crate::models::item_rows::ItemRowFetcher;
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use crate::replicas::service_state::ServiceState;
use docent_feedback::exposure::RecentExposureEvents;
use docent_feedback::fatigue::IgnoredItems;
use docent_feedback::history::{read_bounded_history, read_history};
use docent_feedback::{EventInterpretation, Interaction, ProductLookup, UserHistoryView};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_runtime::{BlockingExecutor, Clock, Deadline, FairSemaphore};
use docent_serving::algorithm::UserFeedback;
use docent_serving::cache::{CacheVersion, HeapSize, VersionedCache, hash_feedback};
use docent_serving::products::ProductDirectory;
use docent_types::ancillary::SAMPLED_ORDERS_METRIC;
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{Error, ErrorKind, ItemId, Result, SlotRange, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of events that may be read on the serving thread. Reading them takes less than half a millisecond.
pub(crate) const MAX_INLINE_EVENTS: usize = 1_000;
/// Maximum time a query waits for this node to catch up with its gateway's schema.
const MAX_SCHEMA_WAIT: Duration = Duration::from_millis(500);

/// The part of a user's history that queries use. It is what the history cache stores.
#[derive(Debug, Default)]
pub struct HistorySummary {
    /// A copy of the user's restrictions, so that a cache hit needs no read from the store.
    restrictions: UserRestrictions,
    /// The fingerprints of the items that the user's events currently hide, by the slots of each item shard.
    pub hidden: Vec<(SlotRange, Fingerprints)>,
    /// The expiry of `hidden`, in milliseconds since the Unix epoch.
    hidden_until_ms: i64,
    /// For a user with refunds, the digest of the products by which those were matched.
    products_digest: Option<u64>,
    /// The purchased items of `feedback` that are not hidden, if there are any.
    pub earlier_purchases: Option<Fingerprints>,
    /// The user's likes and dislikes.
    pub feedback: UserFeedback,
    /// The hash of `feedback`, which tells whether a cached query is still valid.
    pub feedback_hash: u64,
    /// See [`UserHistoryView::ignored_items`].
    pub ignored_items: Option<IgnoredItems>,
    /// See [`UserHistoryView::exposure`].
    pub exposure: RecentExposureEvents,
}

/// The histories of a replica's recently requested users.
pub(crate) type HistoryCache = VersionedCache<Arc<HistorySummary>>;

impl ServiceState for HistoryCache {
    fn on_users_changed(&self, _log_index: u64, user_ids: &[UserId]) {
        self.invalidate(user_ids.iter().map(UserId::as_arc));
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
    /// The attributes that filters can name. They are shared, because most queries read none of them.
    pub attributes: Arc<BTreeMap<String, String>>,
}

impl UserRestrictions {
    fn from_history(history: &UserHistoryView) -> UserRestrictions {
        let UserHistoryView { consent, merged_into, blocks, attributes, .. } = history;
        UserRestrictions {
            consent: *consent,
            merged_into: merged_into.clone(),
            blocks: blocks.clone(),
            attributes: Arc::new(attributes.clone()),
        }
    }
}

impl HeapSize for HistorySummary {
    fn heap_bytes(&self) -> usize {
        let hidden_bytes: usize =
            self.hidden.iter().map(|(_, fingerprints)| size_of_val(fingerprints.as_slice())).sum();
        let interactions = self.feedback.liked.iter().chain(&self.feedback.disliked);
        let interaction_bytes: usize = interactions.map(interaction_bytes).sum();
        let block_bytes: usize =
            self.restrictions.blocks.iter().map(|item_id| size_of::<ItemId>() + id_heap_bytes(item_id)).sum();
        let attributes = self.restrictions.attributes.iter();
        let attribute_bytes: usize =
            attributes.map(|(name, value)| 2 * size_of::<String>() + name.len() + value.len()).sum();
        size_of::<HistorySummary>()
            + attribute_bytes
            + size_of_val(&*self.feedback.attribute_features)
            + hidden_bytes
            + self.earlier_purchases.as_ref().map_or(0, |purchases| size_of_val(purchases.as_slice()))
            + interaction_bytes
            + block_bytes
            + self.exposure.heap_bytes()
            + self.ignored_items.as_ref().map_or(0, IgnoredItems::heap_bytes)
    }
}

fn interaction_bytes(interaction: &Interaction) -> usize {
    size_of::<Interaction>() + id_heap_bytes(&interaction.item_id) + size_of_val(&*interaction.earlier_likes)
}

/// Returns the size of an id's allocation: two reference counts and the text.
fn id_heap_bytes(item_id: &ItemId) -> usize {
    16 + item_id.as_str().len()
}

/// Histories do not depend on the model, so they are cached by schema revision alone.
fn history_cache_version(schema: &Schema) -> CacheVersion {
    CacheVersion { schema_revision: schema.revision, model_version: 0 }
}

/// A user's restrictions and history, as returned by [`HistoryReader::read`].
pub struct CachedUserState {
    /// Consent and blocks. They are valid even if `history` is an error.
    pub restrictions: UserRestrictions,
    /// Empty if the user opted out of recommendations, and an error if a long history could not be read in time.
    pub history: Result<Arc<HistorySummary>>,
}

/// Reads users' histories through the cache of their shard.
#[derive(Clone)]
pub struct HistoryReader {
    rows: ItemRowFetcher,
    collection: Arc<LocalCollection>,
    clock: Arc<dyn Clock>,
    history_max: usize,
    threads: BlockingExecutor,
    /// Lets only one long history be read at a time.
    long_read_permit: Arc<FairSemaphore>,
}

impl HistoryReader {
    /// Creates a reader that keeps at most the `history_max` newest likes of each user.
    pub fn new(
        rows: ItemRowFetcher,
        collection: Arc<LocalCollection>,
        clock: Arc<dyn Clock>,
        history_max: usize,
        threads: BlockingExecutor,
        long_read_permit: Arc<FairSemaphore>,
    ) -> HistoryReader {
        HistoryReader { rows, collection, clock, history_max, threads, long_read_permit }
    }

    /// Returns the newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.collection.state().schema.clone()
    }

    /// Returns true if the lists of model `version` limit earlier purchases.
    pub(crate) fn limits_repeats(&self, version: u64) -> bool {
        let state = self.collection.state();
        state.models.get(&version).is_some_and(|model| model.metrics.contains_key(SAMPLED_ORDERS_METRIC))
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

    /// Returns the cached summary of a user's history if it is still valid.
    fn cached_summary(&self, cache: &HistoryCache, user_id: &UserId, schema: &Schema) -> Option<Arc<HistorySummary>> {
        let summary = cache.get(user_id.as_arc(), history_cache_version(schema));
        summary.filter(|summary| {
            let has_same_products = summary.products_digest.is_none_or(|digest| digest == self.products_digest());
            has_same_products && self.clock.now_ms() < summary.hidden_until_ms
        })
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
        let cache = users.services.get::<HistoryCache>();
        let read_start = cache.start_read();
        let mut products_digest = 0;
        let ((cached, stored), log_index) = replica
            .read_at_leader(deadline, |view| {
                // The cache must be checked after the read barrier, because only then has every acknowledged write
                // invalidated it.
                if let Some(summary) = self.cached_summary(cache, user_id, schema) {
                    return Ok((Some(summary), None));
                }
                products_digest = self.products_digest();
                let interpretation = self.event_interpretation(schema);
                let stored = read_bounded_history(&users.machine, view, user_id, interpretation, MAX_INLINE_EVENTS)?;
                Ok((None, stored))
            })
            .await?;

        let restrictions = match &cached {
            Some(summary) => Some(summary.restrictions.clone()),
            None => stored.as_ref().map(UserRestrictions::from_history),
        };
        let Some(restrictions) = restrictions else { return Ok((None, log_index)) };

        let history = match (cached, stored) {
            _ if !restrictions.consent.recommend => Ok(Arc::default()),
            (Some(summary), _) => Ok(summary),
            (None, Some(stored)) if stored.is_complete => {
                let summary = self.summarize_for_cache(stored, products_digest);
                if let Ok(summary) = &summary {
                    cache.put(read_start, user_id.as_arc().clone(), history_cache_version(schema), summary.clone());
                }
                summary
            }
            (None, _) => self.read_long_history(replica, users, user_id, schema, deadline).await,
        };
        Ok((Some(CachedUserState { restrictions, history }), log_index))
    }

    /// Reads a long history on a blocking thread. The state is read after the caller's read barrier, so it is at least
    /// as new.
    async fn read_long_history(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        schema: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Arc<HistorySummary>> {
        let acquire = async { Ok(self.long_read_permit.acquire(self.collection.id).await) };
        let permit = deadline.run_with_timeout("waiting to read a long history", acquire).await?;
        let cache = users.services.get::<HistoryCache>();
        // Another query may have read the same history while this one waited.
        if let Some(summary) = self.cached_summary(cache, user_id, schema) {
            return Ok(summary);
        }

        let read_start = cache.start_read();
        let view = replica.view()?;
        let reader = self.clone();
        let users = users.clone();
        let user_id = user_id.clone();
        let schema = schema.clone();
        // The read finishes and fills the cache even if the caller times out, so that the next query succeeds.
        let read = async move {
            let result = self
                .threads
                .run_blocking(move || {
                    let _permit = permit;
                    let products_digest = reader.products_digest();
                    let history = read_history(&users.machine, &*view, &user_id, reader.event_interpretation(&schema))?;
                    let summary = reader.summarize_for_cache(history.unwrap_or_default(), products_digest)?;
                    users.services.get::<HistoryCache>().put(
                        read_start,
                        user_id.as_arc().clone(),
                        history_cache_version(&schema),
                        summary.clone(),
                    );
                    Ok(summary)
                })
                .await;
            result.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?
        };
        deadline.run_with_timeout("reading a long history", read).await
    }

    /// `products_digest` must have been taken before the history was read.
    fn summarize_for_cache(&self, history: UserHistoryView, products_digest: u64) -> Result<Arc<HistorySummary>> {
        let products_digest = history.has_refunds.then_some(products_digest);
        Ok(Arc::new(HistorySummary { products_digest, ..self.summarize(history)? }))
    }

    /// Reduces a history to the part that queries use.
    pub fn summarize(&self, history: UserHistoryView) -> Result<HistorySummary> {
        let hidden = self.rows.fingerprints(&history.hidden)?;
        let hidden_until_ms = history.hidden_until_ms;
        let restrictions = UserRestrictions::from_history(&history);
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
            restrictions,
            hidden,
            hidden_until_ms,
            products_digest: None,
            feedback_hash: hash_feedback(&feedback),
            feedback,
            ignored_items: history.ignored_items,
            exposure: history.exposure,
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

impl ProductLookup for HistoryReader {
    fn product_of(&self, item_id: &str) -> u64 {
        match self.product_directory() {
            Some(directory) => directory.product_fingerprint(item_id),
            None => fingerprint(item_id),
        }
    }
}
