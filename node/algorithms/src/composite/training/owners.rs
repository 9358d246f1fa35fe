//! A user worker's client of the item owners. It sends each call to all of them and merges their responses.

use super::owner_index::{
    ChannelLists, FoundItem, OwnedFeatures, OwnerCall, ReplayQuery, candidate_numbers, merge_lists,
};
use crate::channels::CompositeQuery;
use crate::composite::similarity::fitted::PairFeatures;
use crate::part::decode_exact;
use docent_model::ranker::FeatureVector;
use docent_scoring::ItemEvidence;
use docent_scoring::terms::freshness::age_days;
use docent_train::worker::TrainingSession;
use docent_train::{TrainError, packed, wire};
use foldhash::fast::RandomState;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Queries, each with the ascending numbers of its candidates.
type QueryCandidates = Vec<(Arc<CompositeQuery>, Vec<u32>)>;

/// The items that some users refer to, by id.
pub(super) type KnownItems = HashMap<Arc<str>, FoundItem, RandomState>;
/// The ids of the items to look up.
pub(super) type ItemIds = HashSet<Arc<str>, RandomState>;

/// A query's candidates in ascending order of item number, with their features.
#[derive(Clone, Default)]
pub(super) struct ScoredCandidates {
    pub(super) numbers: Vec<u32>,
    pub(super) features: Vec<FeatureVector>,
    pub(super) evidence: Vec<ItemEvidence>,
    pub(super) fingerprints: Vec<u64>,
}

impl ScoredCandidates {
    fn with_capacity(count: usize) -> ScoredCandidates {
        ScoredCandidates {
            numbers: Vec::with_capacity(count),
            features: Vec::with_capacity(count),
            evidence: Vec::with_capacity(count),
            fingerprints: Vec::with_capacity(count),
        }
    }

    fn push(&mut self, number: u32, features: FeatureVector, evidence: ItemEvidence, fingerprint: u64) {
        self.numbers.push(number);
        self.features.push(features);
        self.evidence.push(evidence);
        self.fingerprints.push(fingerprint);
    }

    /// Returns the candidates for which `is_kept` holds, given their features and whether they have training likes.
    pub(super) fn filtered(&self, is_kept: impl Fn(&FeatureVector, bool) -> bool) -> ScoredCandidates {
        let mut kept = ScoredCandidates::with_capacity(self.numbers.len());
        for (index, (features, evidence)) in self.features.iter().zip(&self.evidence).enumerate() {
            if is_kept(features, evidence.positives > 0) {
                kept.push(self.numbers[index], *features, *evidence, self.fingerprints[index]);
            }
        }
        kept
    }

    /// Returns the candidates without the untrained items that were not available at the time of the query.
    pub(super) fn available(&self) -> Cow<'_, ScoredCandidates> {
        if self.evidence.iter().all(|evidence| evidence.positives > 0) {
            return Cow::Borrowed(self);
        }
        Cow::Owned(self.filtered(|features, is_trained| is_trained || age_days(features) >= 0.0))
    }

    /// Returns the index of the item with this number, or `None` if it is not a candidate.
    pub(super) fn index_of(&self, number: u32) -> Option<u32> {
        self.numbers.binary_search(&number).ok().map(|index| index as u32)
    }
}

/// The owners of all items of a session.
#[derive(Clone, Copy)]
pub(super) struct RemoteOwners<'a>(pub(super) &'a TrainingSession);

impl RemoteOwners<'_> {
    /// Returns every owner's response to a call, as a list of entries.
    async fn call<T: DeserializeOwned + Send + 'static>(self, call: OwnerCall) -> Result<Vec<Vec<T>>, TrainError> {
        let responses = self.0.pull_from_owners(call).await?;
        let decode = move || {
            let mut decoded = Vec::with_capacity(responses.len());
            for (node, bytes) in responses {
                let entries = packed::with_shared_buffer(&bytes, decode_exact);
                decoded.push(entries.map_err(|error| TrainError::Malformed { node, reason: error.to_string() })?);
            }
            Ok(decoded)
        };
        self.0.compute(decode).await?
    }

    /// Returns those of the items that the model has.
    pub(super) async fn look_up(self, ids: impl IntoIterator<Item = Arc<str>>) -> Result<KnownItems, TrainError> {
        let found: Vec<Vec<FoundItem>> = self.call(OwnerCall::LookUp(Vec::from_iter(ids))).await?;
        Ok(found.into_iter().flatten().map(|item| (item.id.clone(), item)).collect())
    }

    /// Like [`Self::look_up`], but also returns the items that serving knows only from their metadata.
    pub(super) async fn look_up_in_catalog(self, ids: ItemIds) -> Result<KnownItems, TrainError> {
        let mut known = self.look_up(ids.clone()).await?;
        let missing: Vec<Arc<str>> = ids.into_iter().filter(|id| !known.contains_key(id)).collect();
        if !missing.is_empty() {
            let found: Vec<Vec<FoundItem>> = self.call(OwnerCall::LookUpUnindexed(missing)).await?;
            known.extend(found.into_iter().flatten().map(|item| (item.id.clone(), item)));
        }
        Ok(known)
    }

    /// Returns the ids of the items with these numbers.
    pub(super) async fn item_ids(self, numbers: BTreeSet<u32>) -> Result<BTreeMap<u32, String>, TrainError> {
        let found: Vec<Vec<(u32, String)>> = self.call(OwnerCall::ListIds(numbers.into_iter().collect())).await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Returns each query's lists of candidates for a response of `limit` items.
    pub(super) async fn propose(
        self,
        queries: Vec<ReplayQuery>,
        limit: usize,
        is_exhaustive: bool,
    ) -> Result<Vec<ChannelLists>, TrainError> {
        let mut merged = vec![ChannelLists::new(); queries.len()];
        for response in self.call(OwnerCall::Propose { queries, limit, is_exhaustive }).await? {
            for (merged, lists) in merged.iter_mut().zip(response) {
                merge_lists(merged, lists);
            }
        }
        Ok(merged)
    }

    /// Returns each query's candidates for a response of `limit` items, with their features.
    pub(super) async fn retrieve(
        self,
        queries: Vec<ReplayQuery>,
        limit: usize,
    ) -> Result<Vec<ScoredCandidates>, TrainError> {
        // Several owners must wait until their lists are merged, and then search again to score the survivors.
        if self.0.request.assignment.item_nodes().len() == 1 {
            return self.call_for_features(queries.len(), OwnerCall::Retrieve { queries, limit }).await;
        }
        let proposed = self.propose(queries.clone(), limit, false).await?;
        let to_score = queries.into_iter().zip(&proposed).map(|(query, lists)| (query.query, candidate_numbers(lists)));
        self.compute_features(to_score.collect()).await
    }

    /// Returns the fingerprints and scores of each query's candidates for a response of `limit` items, in any order.
    pub(super) async fn score_candidates(
        self,
        queries: Vec<ReplayQuery>,
        limit: usize,
    ) -> Result<Vec<Vec<(u64, f32)>>, TrainError> {
        self.call_for_candidates(queries, limit, OwnerCall::Score).await
    }

    /// Returns the candidates of each query for similar items, ordered by fingerprint.
    pub(super) async fn describe_pairs(
        self,
        queries: Vec<ReplayQuery>,
        limit: usize,
    ) -> Result<Vec<Vec<PairFeatures>>, TrainError> {
        let mut lists: Vec<Vec<PairFeatures>> =
            self.call_for_candidates(queries, limit, OwnerCall::DescribePairs).await?;
        for pairs in &mut lists {
            pairs.sort_unstable_by_key(|pair| pair.fingerprint);
        }
        Ok(lists)
    }

    /// Retrieves each query's candidates, and makes a call to which the owners respond with an entry for each.
    async fn call_for_candidates<T: Clone + DeserializeOwned + Send + 'static>(
        self,
        queries: Vec<ReplayQuery>,
        limit: usize,
        call: fn(QueryCandidates) -> OwnerCall,
    ) -> Result<Vec<Vec<T>>, TrainError> {
        let proposed = self.propose(queries.clone(), limit, false).await?;
        let to_score: Vec<_> =
            queries.into_iter().zip(&proposed).map(|(query, lists)| (query.query, candidate_numbers(lists))).collect();
        let mut merged = vec![Vec::new(); to_score.len()];
        for response in self.call::<Vec<T>>(call(to_score)).await? {
            for (merged, mut scored) in merged.iter_mut().zip(response) {
                merged.append(&mut scored);
            }
        }
        Ok(merged)
    }

    /// Computes the features of each query's items, whose numbers must be ascending.
    pub(super) async fn compute_features(
        self,
        queries: Vec<(Arc<CompositeQuery>, Vec<u32>)>,
    ) -> Result<Vec<ScoredCandidates>, TrainError> {
        self.call_for_features(queries.len(), OwnerCall::ComputeFeatures(queries)).await
    }

    /// Makes a call to which each owner responds with the features of its items for each of `query_count` queries.
    async fn call_for_features(self, query_count: usize, call: OwnerCall) -> Result<Vec<ScoredCandidates>, TrainError> {
        if query_count == 0 {
            return Ok(Vec::new());
        }
        let mut by_query: Vec<Vec<OwnedFeatures>> = (0..query_count).map(|_| Vec::new()).collect();
        for response in self.call(call).await? {
            for (by_owner, owned) in by_query.iter_mut().zip(response) {
                by_owner.push(owned);
            }
        }
        self.0.compute(move || by_query.iter().map(|by_owner| merge_features(by_owner)).collect()).await
    }
}

/// Merges the owners' features for one query.
fn merge_features(by_owner: &[OwnedFeatures]) -> ScoredCandidates {
    let mut numbered = Vec::new();
    for owned in by_owner {
        let details = owned.evidence.iter().zip(&owned.fingerprints);
        numbered.extend(
            owned.numbers.iter().zip(owned.features.as_chunks::<{ size_of::<FeatureVector>() }>().0).zip(details),
        );
    }
    numbered.sort_by_key(|((number, _), _)| **number);
    let mut merged = ScoredCandidates::with_capacity(numbered.len());
    for ((number, bytes), (evidence, fingerprint)) in numbered {
        let mut features = [0.0; _];
        wire::read_floats(bytes, &mut features);
        merged.push(*number, features, *evidence, *fingerprint);
    }
    merged
}
