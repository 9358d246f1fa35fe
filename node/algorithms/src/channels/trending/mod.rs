//! The trending channel, which reads the live counts of likes. It is how a list follows events that came after the
//! training, including those of items that the model has never seen.

use super::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, CompositeQuery,
};
use crate::items::IndexedItems;
use crate::items::like_counts::{CountsAtRequest, LEADER_HORIZONS};
use docent_model::trend::Horizon;
use docent_types::Result;

/// Proposes the most liked items of the last hours, day and week, and measures every candidate's trend.
pub struct TrendingChannel;

impl Channel for TrendingChannel {
    fn name(&self) -> &'static str {
        "trending"
    }

    fn build_index(&self, _: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(TrendingIndex))
    }
}

#[derive(Debug)]
struct TrendingIndex;

impl ChannelIndex for TrendingIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(TrendingSearch(query.counts_time_ms.and_then(|time_ms| items.like_counts.at(time_ms))))
    }
}

/// It holds `None` if there are no counts for the request's time.
struct TrendingSearch<'a>(Option<CountsAtRequest<'a>>);

impl ChannelSearch for TrendingSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let mut lists = Vec::new();
        for (index, horizon) in LEADER_HORIZONS.into_iter().enumerate() {
            let capacity = if horizon == Horizon::Week { request.depth } else { request.depth.div_ceil(4) };
            let mut list = CandidateList::new(capacity);
            for (number, log_share) in self.0.iter().flat_map(|counts| counts.leaders(index)) {
                if log_share < list.min_score() {
                    break;
                }
                request.offer(&mut list, number, log_share);
            }
            lists.push(list);
        }
        Ok(lists)
    }

    fn prefetch(&self, number: u32) {
        if let Some(counts) = &self.0 {
            counts.prefetch(number);
        }
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        scores.trend = self.0.as_ref().map(|counts| counts.trend(number));
    }
}
