//! Scores given items without retrieving candidates, so that the reasons for a list can be measured.

use super::CompositeIndex;
use crate::channels::CompositeQuery;
use crate::ranker::features::BuiltInFeature;

impl CompositeIndex {
    /// Returns each item's score for a personal query as a payload of one value, or `None` for an unknown item.
    pub(super) fn score_payloads(&self, ids: &[&str], query: &CompositeQuery) -> Vec<Option<Vec<f32>>> {
        let locked = self.lock();
        let search = locked.search(query);
        let numbers: Vec<Option<u32>> = ids.iter().map(|id| search.items.number(id)).collect();
        let known: Vec<u32> = numbers.iter().flatten().copied().collect();
        let mut scores = search.scores(&known).into_iter();
        numbers.iter().map(|number| number.and_then(|_| scores.next()).map(|score| vec![score])).collect()
    }

    /// Returns, for each item, the feature `orders` that each of the items with the fingerprints `sources` gives it.
    pub(super) fn order_strengths(&self, ids: &[&str], sources: &[u64]) -> Vec<Option<Vec<f32>>> {
        let locked = self.lock();
        let numbers: Vec<Option<u32>> = ids.iter().map(|id| locked.state.items.number(id)).collect();
        let known: Vec<u32> = numbers.iter().flatten().copied().collect();
        let mut payloads: Vec<Option<Vec<f32>>> = numbers.iter().map(|number| number.map(|_| Vec::new())).collect();
        for source in sources {
            let query = CompositeQuery { last_visit: vec![(*source, 1.0)], ..CompositeQuery::default() };
            let features = locked.search(&query).describe(&known).features;
            for (payload, features) in payloads.iter_mut().flatten().zip(features) {
                payload.push(features[BuiltInFeature::Orders as usize]);
            }
        }
        payloads
    }
}
