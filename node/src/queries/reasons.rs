//! Measures which likes raised the rows of a list, by leaving them out of the history one at a time.

use crate::models::item_rows::ItemRowFetcher;
use docent_feedback::Interaction;
use docent_placement::hash::fingerprint;
use docent_proto::internal::reasons::{
    ExplainedHistory, LikeEffect, MAX_TESTED_LIKES, MeasureReasonsRequest, MeasuredReasons, MeasuredRow,
};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_serving::algorithm::{ItemPayloadKind, RowsByItem, ServingModel, UserFeedback};
use docent_types::{ItemId, Result};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The number of newest likes that are always tested, because the shortlist underrates recency.
const NEWEST_TESTED_LIKES: usize = 3;
/// The number of effects that are returned for each row. Some are spare, because the gateway may not name every item.
const MAX_EFFECTS_PER_ROW: usize = 4;

/// One request with the history that it refers to.
pub(super) struct ReasonMeasurement<'a> {
    pub(super) request: &'a MeasureReasonsRequest,
    pub(super) feedback: &'a UserFeedback,
    pub(super) history_rows: &'a RowsByItem,
    pub(super) model: &'a dyn ServingModel,
    pub(super) item_rows: &'a ItemRowFetcher,
    pub(super) deadline: Deadline,
}

impl ReasonMeasurement<'_> {
    /// Runs the measurement. It stops after a quarter of the time, so that the other lists of a batch are still served.
    pub(super) async fn run(&self) -> Result<MeasuredReasons> {
        let test_deadline = self.deadline.at_most(self.deadline.remaining() / 4);
        let candidates = &self.request.candidates;
        let mut measured = MeasuredReasons { rows: self.rows_with_own_likes(), is_partial: false };
        if !self.model.has_learned_ranker() {
            return Ok(measured);
        }

        let tested = self.likes_to_test();
        let tested_products = self.products(&tested);
        let candidate_products = self.products(candidates);
        let sources = tested_products.iter().map(|product| fingerprint(product.as_str())).collect();
        let order_strengths = self.fetch(&ItemPayloadKind::OrderStrengths(sources)).await?;
        // An empty history is ranked by other weights, so a score without the only like would not be comparable.
        let leaves_out = tested.len() > 1 && !self.is_cart();
        let full_scores = if leaves_out { self.scores(self.feedback).await? } else { RowsByItem::new() };

        for (index, product) in tested_products.iter().enumerate() {
            let mut reduced_scores = RowsByItem::new();
            if leaves_out {
                if test_deadline.has_passed() {
                    measured.is_partial = true;
                    break;
                }
                reduced_scores = self.scores(&self.feedback_without(product)).await?;
            }
            for (row_index, candidate) in candidates.iter().enumerate() {
                if candidate_products[row_index] == *product {
                    continue;
                }
                let scores =
                    payload_value(&full_scores, candidate, 0).zip(payload_value(&reduced_scores, candidate, 0));
                measured.rows[row_index].effects.push(LikeEffect {
                    item_id: tested[index].clone(),
                    score_drop: scores.map_or(0.0, |(full, reduced)| full - reduced),
                    order_strength: payload_value(&order_strengths, candidate, index).unwrap_or(0.0),
                });
            }
        }

        for row in &mut measured.rows {
            row.effects.sort_by(|a, b| {
                b.score_drop.total_cmp(&a.score_drop).then(b.order_strength.total_cmp(&a.order_strength))
            });
            if leaves_out {
                row.median_drop = row.effects.get(row.effects.len() / 2).map(|effect| effect.score_drop);
            }
            row.effects.truncate(MAX_EFFECTS_PER_ROW);
        }
        Ok(measured)
    }

    fn is_cart(&self) -> bool {
        matches!(self.request.history, ExplainedHistory::Cart(_))
    }

    fn products(&self, item_ids: &[ItemId]) -> Vec<ItemId> {
        item_ids.iter().map(|item_id| self.model.model_item_id(item_id)).collect()
    }

    /// Returns a row for each candidate that says whether the history has the candidate itself.
    fn rows_with_own_likes(&self) -> Vec<MeasuredRow> {
        let mut by_product: BTreeMap<ItemId, MeasuredRow> = BTreeMap::new();
        for like in &self.feedback.liked {
            let row = by_product.entry(self.model.model_item_id(&like.item_id)).or_default();
            row.is_liked = true;
            row.is_purchased |= like.is_purchased;
        }
        let products = self.products(&self.request.candidates);
        products.iter().map(|product| by_product.get(product).cloned().unwrap_or_default()).collect()
    }

    /// Returns the newest likes and those of the shortlist. Only one variant of each product has a row.
    fn likes_to_test(&self) -> Vec<ItemId> {
        let mut known: Vec<&Interaction> =
            self.feedback.liked.iter().filter(|like| self.history_rows.contains_key(&like.item_id)).collect();
        known.sort_by_key(|like| Reverse(like.last_ms));
        let newest_count = if self.is_cart() { MAX_TESTED_LIKES } else { NEWEST_TESTED_LIKES };
        let mut tested: Vec<ItemId> = known.iter().take(newest_count).map(|like| like.item_id.clone()).collect();
        for item_id in &self.request.shortlist {
            if tested.len() < MAX_TESTED_LIKES && self.history_rows.contains_key(item_id) && !tested.contains(item_id) {
                tested.push(item_id.clone());
            }
        }
        tested
    }

    /// Returns the history without any variant of a product.
    fn feedback_without(&self, product: &ItemId) -> UserFeedback {
        let mut feedback = self.feedback.clone();
        for interactions in [&mut feedback.liked, &mut feedback.disliked] {
            interactions.retain(|interaction| self.model.model_item_id(&interaction.item_id) != *product);
        }
        feedback
    }

    /// Scores the candidates for a history, at the request's time and in its context.
    async fn scores(&self, feedback: &UserFeedback) -> Result<RowsByItem> {
        // With local item shards nothing here yields, so dozens of fold-ins would hold up the thread's other tasks.
        let mut query = block_in_place_if(true, || self.model.build_query(feedback, self.history_rows))?;
        self.model.apply_context(&mut query, &self.request.context, self.request.at_ms)?;
        match query {
            Some(query) => self.fetch(&ItemPayloadKind::Score(query)).await,
            None => Ok(RowsByItem::new()),
        }
    }

    async fn fetch(&self, kind: &ItemPayloadKind) -> Result<RowsByItem> {
        let MeasureReasonsRequest { version, candidates, .. } = self.request;
        self.item_rows.fetch(*version, candidates, kind, self.deadline).await
    }
}

fn payload_value(payloads: &RowsByItem, item_id: &ItemId, index: usize) -> Option<f32> {
    payloads.get(item_id)?.get(index).copied()
}
