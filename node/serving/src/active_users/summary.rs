//! What queries derive from an active user's events, and reuse while those stay the same.

use crate::algorithm::UserFeedback;
use crate::cache::HeapSize;
use docent_feedback::Interaction;
use docent_feedback::exposure::RecentExposureEvents;
use docent_feedback::fatigue::IgnoredItems;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_types::SlotRange;
use docent_types::variant_fit::WeightedPurchase;
use parking_lot::Mutex;

/// The part of a user's history that queries use.
#[derive(Debug, Default)]
pub struct HistorySummary {
    /// The fingerprints of the items that the user's events currently hide, by the slots of each item shard.
    pub hidden: Vec<(SlotRange, Fingerprints)>,
    /// The expiry of `hidden`, in milliseconds since the Unix epoch.
    pub hidden_until_ms: i64,
    /// When a cached summary was built, in the same unit.
    pub built_ms: i64,
    /// For a user with refunds, the digest of the products by which those were matched.
    pub products_digest: Option<u64>,
    /// The purchased items of `feedback` that are not hidden, if there are any.
    pub earlier_purchases: Option<Fingerprints>,
    /// The purchases by which variants are chosen, by descending weight. Empty without a product attribute.
    pub weighted_purchases: Vec<WeightedPurchase>,
    /// The user's likes and dislikes.
    pub feedback: UserFeedback,
    /// The [hash](crate::cache::hash_feedback) of `feedback`.
    pub feedback_hash: u64,
    /// See [`docent_feedback::UserHistoryView::ignored_items`].
    pub ignored_items: Option<IgnoredItems>,
    /// See [`docent_feedback::UserHistoryView::exposure`].
    pub exposure: RecentExposureEvents,
    /// What the latest query has built from `exposure`.
    pub encoded_exposure: Mutex<Option<CachedExposure>>,
}

/// A user's input to the click model. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct CachedExposure {
    /// `None` if the user was shown nothing.
    pub encoded: Option<EncodedQuery>,
    pub built_ms: i64,
    /// The time for which the request ranked.
    pub request_ms: i64,
}

/// A user's retrieval query. It outlives new events, and is valid as long as they leave the user's feedback as it was.
#[derive(Clone, Debug)]
pub struct CachedQuery {
    pub model_version: u64,
    /// The [hash](crate::cache::hash_feedback) of the feedback from which the query was built.
    pub feedback_hash: u64,
    /// `None` records that the user has no query.
    pub query: Option<EncodedQuery>,
}

impl HeapSize for HistorySummary {
    fn heap_bytes(&self) -> usize {
        let hidden_bytes: usize =
            self.hidden.iter().map(|(_, fingerprints)| size_of_val(fingerprints.as_slice())).sum();
        let interactions = self.feedback.liked.iter().chain(&self.feedback.disliked);
        let interaction_bytes: usize = interactions.map(interaction_bytes).sum();
        size_of::<HistorySummary>()
            + size_of_val(&*self.feedback.attribute_features)
            + hidden_bytes
            + size_of_val(&*self.weighted_purchases)
            + self.earlier_purchases.as_ref().map_or(0, |purchases| size_of_val(purchases.as_slice()))
            + interaction_bytes
            + self.exposure.heap_bytes()
            + self.encoded_exposure.lock().as_ref().map_or(0, |cached| cached.encoded.heap_bytes())
            + self.ignored_items.as_ref().map_or(0, IgnoredItems::heap_bytes)
    }
}

fn interaction_bytes(interaction: &Interaction) -> usize {
    // An id's allocation has two reference counts and the text.
    let id_bytes = 2 * size_of::<usize>() + interaction.item_id.as_str().len();
    size_of::<Interaction>() + id_bytes + size_of_val(&*interaction.earlier_likes)
}
