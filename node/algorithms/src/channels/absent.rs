//! The stand-in for a channel that has no effect.

use super::{CandidateList, CandidateRequest, ChannelIndex, ChannelScores, ChannelSearch, CompositeQuery};
use crate::items::IndexedItems;
use docent_types::Result;

/// The index of a channel that a version lacks, and the search of a query that has nothing for a channel.
#[derive(Debug)]
pub(crate) struct AbsentChannel;

impl ChannelIndex for AbsentChannel {
    fn search<'a>(&'a self, _: &'a CompositeQuery, _: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(AbsentChannel)
    }
}

impl ChannelSearch for AbsentChannel {
    fn propose(&self, _: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        Ok(Vec::new())
    }

    fn score(&self, _: u32, _: &mut ChannelScores) {}
}
