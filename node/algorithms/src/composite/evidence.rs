//! Collects what the terms of a scoring plan need to know about a query and its candidates.

use super::parameters::ModelParameters;
use super::query::LikedItem;
use crate::channels::{ChannelScores, CompositeQuery, PreferredTerms};
use crate::items::ItemEntry;
use docent_model::content::SparseVector;
use docent_model::ended_searches::OneTimePurchaseKind;
use docent_model::term_priors::strongest_match;
use docent_scoring::terms::cold_start::MAX_FEW_LIKES;
use docent_scoring::terms::shared_term::ESTABLISHED_HISTORY_LEN;
use docent_scoring::{ItemEvidence, QueryEvidence};
use docent_types::context::ContextFeature;

impl ModelParameters {
    /// Finds the content terms that a new user is expected to want. An established user has none.
    pub(super) fn preferred_terms(&self, attributes: &[ContextFeature], liked: &[LikedItem<'_>]) -> PreferredTerms {
        let is_new_user = liked.len() < ESTABLISHED_HISTORY_LEN as usize;
        let Some(priors) = self.term_priors.as_ref().filter(|_| is_new_user) else { return PreferredTerms::default() };
        let liked_terms: Vec<&SparseVector> = liked.iter().map(|like| &like.content.terms).collect();
        PreferredTerms { by_attribute: priors.attribute_terms(attributes), shared: priors.shared_terms(&liked_terms) }
    }

    pub(super) fn query_evidence(&self, query: &CompositeQuery) -> QueryEvidence {
        let has_just_bought = query.past_likes.iter().any(|item| item.likes_since == 0 && item.is_purchased);
        let catalog = self.similarity.as_ref().map(|similarity| &similarity.catalog);
        QueryEvidence {
            history_len: query.history_len,
            is_visit_start: query.is_visit_start(),
            has_trained_item: query.has_trained_item,
            has_imported_vector: query.imported.is_some(),
            ends_with_purchase: catalog.is_some_and(|catalog| has_just_bought || catalog.are_likes_purchases),
        }
    }

    pub(super) fn item_evidence(
        &self,
        query: &CompositeQuery,
        item: &ItemEntry,
        scores: &ChannelScores,
    ) -> ItemEvidence {
        let PreferredTerms { by_attribute, shared } = &query.preferred_terms;
        let km_to_request = scores.km_to_request.unwrap_or(f32::INFINITY);
        ItemEvidence {
            positives: item.positives,
            is_new: item.positives <= MAX_FEW_LIKES
                && self.similarity.as_ref().is_some_and(|similarity| similarity.catalog.is_new(item)),
            attribute_match: by_attribute.iter().map(|terms| strongest_match(terms, &item.terms)).sum(),
            shared_term_match: strongest_match(shared, &item.terms),
            ended_search: self.ended_search(query, item),
            distance_km: scores.km_to_history.map(|km| km.min(km_to_request)),
            predicted_rating: self.predicted_rating(query, item),
        }
    }

    fn ended_search(&self, query: &CompositeQuery, item: &ItemEntry) -> f32 {
        if self.one_time_kinds.is_empty() {
            return 0.0;
        }
        let kinds = item.terms.iter().filter_map(|(term, _)| self.one_time_kinds.get(term));
        kinds.filter(|kind| is_search_over(query, kind)).map(|kind| kind.certainty).fold(0.0, f32::max)
    }

    /// It is 0 for an item that the user already likes, so that other people's ratings do not affect buying again.
    fn predicted_rating(&self, query: &CompositeQuery, item: &ItemEntry) -> f32 {
        let (Some(ratings), Some(user)) = (&self.ratings, &query.rating_vector) else { return 0.0 };
        let is_liked = query.history.sources().liked.binary_search(&item.fingerprint).is_ok();
        if is_liked { 0.0 } else { ratings.predict(user, item.fingerprint) }
    }
}

/// Returns true if the user's newest item of a kind is one that they bought. Looking at another one reopens the search.
fn is_search_over(query: &CompositeQuery, kind: &OneTimePurchaseKind) -> bool {
    let own_items = query.own_fingerprints().iter().zip(&query.past_likes);
    let of_kind = own_items.filter(|(item, _)| kind.items.binary_search(item).is_ok()).map(|(_, past)| past);
    of_kind.min_by_key(|past| (past.likes_since, !past.is_purchased)).is_some_and(|past| past.is_purchased)
}
