//! The repeats channel, which proposes the user's own items.
//!
//! The other channels propose only items that are new to the user. The ranker therefore sees both kinds in every
//! example, and learns how much these users repeat, from never to nearly always.

use super::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, CompositeQuery,
    PastLikes,
};
use crate::items::IndexedItems;
use docent_types::Result;

/// Proposes the items that the user has liked most often and most recently.
pub struct RepeatsChannel;

impl Channel for RepeatsChannel {
    fn name(&self) -> &'static str {
        "repeats"
    }

    fn build_index(&self, _: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(RepeatsIndex))
    }
}

#[derive(Debug)]
struct RepeatsIndex;

impl ChannelIndex for RepeatsIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        let mut own_items = Vec::new();
        for (fingerprint, past) in query.own_fingerprints().iter().zip(&query.past_likes) {
            own_items.extend(items.number_by_fingerprint(*fingerprint).map(|number| (number, *past)));
        }
        own_items.sort_unstable_by_key(|(number, _)| *number);
        Box::new(RepeatsSearch(own_items))
    }
}

/// The user's items on this shard, by ascending number.
struct RepeatsSearch(Vec<(u32, PastLikes)>);

impl ChannelSearch for RepeatsSearch {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        // No other channel can fill a response that consists of the user's own items.
        let mut list = CandidateList::new(request.limit.max(2 * request.depth));
        for (number, past) in &self.0 {
            let recency = 1.0 / (1.0 + f32::from(past.likes_since));
            request.offer(&mut list, *number, f32::from(past.count).sqrt() + past.visit_share + recency);
        }
        Ok(vec![list])
    }

    fn proposes_own_items(&self) -> bool {
        true
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let found = self.0.binary_search_by_key(&number, |(number, _)| *number);
        scores.past_likes = found.ok().map(|index| self.0[index].1);
    }
}
