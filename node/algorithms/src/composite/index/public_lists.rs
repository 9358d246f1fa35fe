//! Keeps what a single person did out of the lists that browsers get; see [`docent_types::anonymity`].

use super::IndexSearch;
use crate::channels::ChannelScores;
use crate::composite::query_encoding::{decode_query, encode_query};
use docent_proto::internal::query::EncodedQuery;

/// A personal list for up to this many items shows what goes with them almost as plainly as a list of similar items.
const MAX_REVEALING_HISTORY: u32 = 3;

/// Returns the query for a browser, or `None` if it is the same.
pub(super) fn public_query(encoded: &EncodedQuery) -> Option<EncodedQuery> {
    let mut query = decode_query(encoded).ok()?;
    query.is_public = !query.is_personal() || (1..=MAX_REVEALING_HISTORY).contains(&query.history_len);
    if !query.is_public {
        return None;
    }
    Some(encode_query(&query))
}

impl IndexSearch<'_> {
    /// Removes from an item's scores the behavior that a public list must not show.
    pub(super) fn hide_single_users(&self, number: u32, scores: &mut ChannelScores) {
        // The number of likes also covers a model whose edges have no marks.
        if self.items.entry(number).positives < 2 {
            scores.has_shared_pair = false;
            scores.orders = 0.0;
        }
        // Vectors and transitions learn from a single user too. In a personal list they stay for all other items.
        let may_rest_on_one_user = !self.query.is_personal() || (scores.graph > 0.0 && scores.past_likes.is_none());
        if may_rest_on_one_user && !scores.has_shared_pair && scores.orders <= 0.0 {
            *scores = ChannelScores {
                graph: 0.0,
                recent_graph: 0.0,
                ease: 0.0,
                transitions: [0.0; 2],
                sequence_logit: 0.0,
                inner_product: 0.0,
                cosine: 0.0,
                recent_cosines: [0.0; 2],
                content_vector_cosine: 0.0,
                ..std::mem::take(scores)
            };
        }
    }

    /// Returns true if an item may be in a public list of similar items.
    pub(super) fn is_publicly_similar(&self, number: u32) -> bool {
        let scores = self.channel_scores(number);
        scores.has_shared_pair || scores.content > 0.0 || scores.km_to_history.is_some()
    }
}
