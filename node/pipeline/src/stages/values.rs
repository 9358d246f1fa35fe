//! Stage: ranks the values of a field, such as categories or authors, for whatever a request is about.
//!
//! A value gets a vote from each of the subject's best candidates that has it, and from each of the items that the
//! subject consists of: a user's recent likes, a basket, or the most popular items of a related value. Both kinds of
//! item pass the request's rules, so no value is listed for an item that the caller may not see.

use crate::backend::{PipelineBackend, ReplicaRead, group_by_shard};
use crate::basket;
use crate::context::QueryContext;
use crate::exclusions::ExcludedItems;
use crate::report::QueryReport;
use crate::stages::build_query::{PreparedQuery, history_lists};
use crate::stages::retrieve::{ScanRequest, retrieve_candidates, scan_item_shards};
use docent_proto::internal::shard::{
    ItemReadRequest, PopularitySearch, ReadKind, RetrievalSource, ShardRequest, ShardResponse,
};
use docent_rules::field::{FieldOperand, ItemField};
use docent_rules::filter::{ItemFilter, Predicate, ScanFilter};
use docent_types::history_list::HistoryList;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::{BasketEvent, QuerySubject, RecommendRequest};
use docent_types::schema::attribute::AttributeType;
use docent_types::value_list::{RecommendedValue, ValuesRequest};
use docent_types::{Error, ErrorKind, ItemId, Result, ShardId};
use std::collections::BTreeMap;

/// The number of candidates that vote, unless many values are wanted.
const MIN_VOTING_CANDIDATES: u32 = 50;
const CANDIDATES_PER_VALUE: u32 = 5;
/// The number of the subject's own items that vote.
const MAX_OWN_ITEMS: usize = 50;
/// The number of a value's most popular items from which its related values are found.
const MAX_SEED_ITEMS: u32 = 20;
/// The vote of the item at this rank counts half as much as that of the first.
const HALF_VOTE_RANK: f32 = 20.0;
/// What all candidates together count, in votes of the newest own item.
const CANDIDATES_WEIGHT: f32 = 10.0;
/// The number of popular items that show how common each value is.
const BACKGROUND_ITEMS: u32 = 200;
/// The share of the votes at which a related value that no popular item has scores a half. Fewer votes may be chance.
const RELATED_PRIOR_SHARE: f32 = 0.05;

/// Resolves the field whose values a request asks for.
///
/// # Errors
/// `PermissionDenied` for an attribute that the caller may not see, and `Conflict` for one that holds user ids.
pub(crate) fn resolve_field(
    context: &QueryContext<'_, impl PipelineBackend>,
    wanted: &ValuesRequest,
) -> Result<FieldOperand> {
    let attribute_types = &context.schema().attributes.items;
    let operand = FieldOperand::from_name(&wanted.by, attribute_types);
    if matches!(&operand.field, ItemField::Attribute(name) if !context.backend.may_show_attribute(name)) {
        let message = "a browser may list only the values of the attributes that its key lists";
        return Err(Error::new(ErrorKind::PermissionDenied, message).with_field_prefix("values.by"));
    }
    if operand.field.value_type(attribute_types) == Some(AttributeType::User) {
        let message = format!("{} holds user ids; list an attribute of the type text, such as a name", wanted.by);
        return Err(Error::new(ErrorKind::Conflict, message).with_field_prefix("values.by"));
    }
    Ok(operand)
}

/// Returns the filter for the items that have `value`.
pub(crate) fn has_value(operand: &FieldOperand, value: &str) -> ItemFilter {
    ItemFilter::new(operand.clone(), Predicate::TextIn([value.to_owned()].into()))
}

/// Returns the request for a basket of the most popular items that have `value`.
pub(crate) async fn request_for_related(
    context: &QueryContext<'_, impl PipelineBackend>,
    operand: &FieldOperand,
    value: &str,
    report: &mut QueryReport,
) -> RecommendRequest {
    let seeds = popular_items(context, has_value(operand, value), MAX_SEED_ITEMS, report).await;
    // The last entry of a basket counts most.
    let events = seeds.into_iter().rev().map(BasketEvent::like).collect();
    let subject = QuerySubject::Basket(events, context.request.user_id().cloned());
    RecommendRequest { subject, ..RecommendRequest::clone(&context.request) }
}

async fn popular_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    filter: ItemFilter,
    limit: u32,
    report: &mut QueryReport,
) -> Vec<ItemId> {
    let scan = ScanRequest {
        retrieval_source: &RetrievalSource::Popular(PopularitySearch::default()),
        limit,
        excluded: &ExcludedItems::default(),
        scan_filter: &ScanFilter { filter, boosts: Vec::new() },
        variant_context: None,
    };
    let hits = scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(30)).await;
    hits.into_iter().map(|hit| hit.item_id).collect()
}

/// Returns the best values, without their rows.
pub(crate) async fn rank_values(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    wanted: &ValuesRequest,
    operand: &FieldOperand,
    report: &mut QueryReport,
) -> Result<Vec<RecommendedValue>> {
    if context.list.is_empty || !query.user.are_blocks_known() {
        return Ok(Vec::new());
    }
    // The basket's model query would otherwise fill the candidates with further items of the same value.
    let filter = wanted.related_to.as_ref().map(|value| !has_value(operand, value)).unwrap_or_default();
    let limit = (CANDIDATES_PER_VALUE * context.page_size).clamp(MIN_VOTING_CANDIDATES, MAX_RESPONSE_ITEMS);
    let candidates = retrieve_candidates(context, query, filter, &[], limit, 0, report).await?;
    let mut candidate_ids = Vec::from_iter(candidates.into_iter().map(|candidate| candidate.item_id));
    let mut background_ids = Vec::new();
    if wanted.related_to.is_some() {
        // What is merely popular is related to nothing.
        candidate_ids.retain(|item_id| !report.backfilled_items.contains(item_id));
        background_ids = popular_items(context, ItemFilter::default(), BACKGROUND_ITEMS, report).await;
    }
    let own_ids = eligible_own_items(context, query, report).await?;

    let all_ids = own_ids.iter().chain(&candidate_ids).chain(&background_ids).cloned();
    let values_by_item = read_values(context, &wanted.by, operand, all_ids, report).await?;
    let mut ranking = count_votes(&own_ids, &candidate_ids, &values_by_item);
    if let Some(related_to) = &wanted.related_to {
        ranking.retain(|entry| entry.value != *related_to);
        rank_by_lift(&mut ranking, &count_votes(&[], &background_ids, &values_by_item));
    }
    if wanted.related_to.is_none() && ranking.len() < context.page_size as usize {
        let further_ids = backfill_items(context, query, operand, &ranking, limit, report).await;
        let values_by_item = read_values(context, &wanted.by, operand, further_ids.iter().cloned(), report).await?;
        let further = count_votes(&[], &further_ids, &values_by_item);
        ranking.extend(further.into_iter().map(|entry| RecommendedValue { score: 0.0, ..entry }));
    }
    ranking.truncate(context.page_size as usize);
    if ranking.is_empty() {
        report.warn(format!("no values: none of the list's items has a value for {}", wanted.by));
    }
    Ok(ranking)
}

/// Returns the best items of the query's backfill that have none of the `found` values. All of a user's best candidates
/// may be from one category.
async fn backfill_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    operand: &FieldOperand,
    found: &[RecommendedValue],
    limit: u32,
    report: &mut QueryReport,
) -> Vec<ItemId> {
    let Some(channel) = query.channels.iter().find(|channel| channel.is_backfill) else { return Vec::new() };
    let is_found = Predicate::TextIn(found.iter().map(|entry| entry.value.clone()).collect());
    let scan = ScanRequest {
        retrieval_source: &channel.retrieval_source,
        limit,
        excluded: &query.excluded,
        scan_filter: &query.scan_filter(context, !ItemFilter::new(operand.clone(), is_found)),
        variant_context: query.variant_context.as_deref(),
    };
    let hits = scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(40)).await;
    hits.into_iter().map(|hit| hit.item_id).collect()
}

/// Returns the user's recent likes or the basket's items, newest first, as far as the request's rules allow them.
async fn eligible_own_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    report: &mut QueryReport,
) -> Result<Vec<ItemId>> {
    let own_ids = match &context.request.subject {
        QuerySubject::User(_) => {
            let likes = history_lists::read_recent(context, &query.user, HistoryList::Liked, None, report).await?;
            likes.into_iter().take(MAX_OWN_ITEMS).map(|like| like.item_id).collect()
        }
        QuerySubject::Basket(events, _) => basket::newest_likes(events, context.schema(), MAX_OWN_ITEMS),
        _ => Vec::new(),
    };
    if own_ids.is_empty() {
        return Ok(own_ids);
    }
    let mut excluded = ExcludedItems::default();
    excluded.add(context.backend, query.user.blocks.iter().flatten().cloned())?;
    excluded.add(context.backend, context.backend.collection().ancillary_ids(query.user.model_version))?;
    let scan = ScanRequest {
        retrieval_source: &history_lists::in_given_order(own_ids.iter()),
        limit: own_ids.len() as u32,
        excluded: &excluded,
        scan_filter: &ScanFilter { boosts: Vec::new(), ..query.scan_filter(context, ItemFilter::default()) },
        variant_context: None,
    };
    let hits = scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(40)).await;
    Ok(hits.into_iter().map(|hit| hit.item_id).collect())
}

/// Reads the items' values. The coverage reports the shards that do not respond.
async fn read_values(
    context: &QueryContext<'_, impl PipelineBackend>,
    name: &str,
    operand: &FieldOperand,
    item_ids: impl Iterator<Item = ItemId>,
    report: &mut QueryReport,
) -> Result<BTreeMap<ItemId, Vec<String>>> {
    let ids_by_shard = group_by_shard(context.backend, item_ids)?;
    let build_request = |shards: &[ShardId]| {
        ShardRequest::ReadItems(ItemReadRequest {
            kind: ReadKind::FieldValues { name: name.to_owned(), is_tags: operand.is_tags },
            shards: shards.iter().map(|shard| (*shard, ids_by_shard[shard].clone())).collect(),
        })
    };
    let read = ReplicaRead {
        shards: ids_by_shard.keys().copied().collect(),
        build_request: &build_request,
        extract_results: |response| match response {
            ShardResponse::FieldValues(results) => Some(results),
            _ => None,
        },
        model_version: None,
    };
    let results = context.backend.read_from_replicas(read, context.partial_deadline(50)).await;
    report.record_stage_time(context, "metadata");
    for shard in results.missing.keys() {
        report.coverage.record_missing(*shard);
    }
    let replies = results.replies.into_iter();
    Ok(replies.flat_map(|reply| ids_by_shard[&reply.shard].iter().cloned().zip(reply.value)).collect())
}

/// Returns all values by descending votes, and then by name. A value's score is its share of the possible votes. With
/// few own items the candidates decide, and with many the own items do.
fn count_votes(
    own_ids: &[ItemId],
    candidate_ids: &[ItemId],
    values_by_item: &BTreeMap<ItemId, Vec<String>>,
) -> Vec<RecommendedValue> {
    let vote = |rank: usize| HALF_VOTE_RANK / (HALF_VOTE_RANK + rank as f32);
    let candidate_scale = CANDIDATES_WEIGHT / (0..candidate_ids.len()).map(vote).sum::<f32>().max(1.0);
    let own_votes = own_ids.iter().enumerate().map(|(rank, id)| (id, vote(rank)));
    let candidate_votes = candidate_ids.iter().enumerate().map(|(rank, id)| (id, candidate_scale * vote(rank)));

    let mut total = 0.0;
    let mut votes: BTreeMap<&str, f32> = BTreeMap::new();
    for (item_id, weight) in own_votes.chain(candidate_votes) {
        total += weight;
        for value in values_by_item.get(item_id).into_iter().flatten() {
            *votes.entry(value).or_default() += weight;
        }
    }
    let mut ranking = Vec::from_iter(votes.into_iter().map(|(value, weight)| RecommendedValue {
        value: value.to_owned(),
        score: weight / total,
        item_ids: Vec::new(),
    }));
    ranking.sort_by(|a, b| b.score.total_cmp(&a.score));
    ranking
}

/// Scores each value by how far its share of the votes exceeds its share in the `background`. The most common values
/// would otherwise be related to all others.
fn rank_by_lift(ranking: &mut [RecommendedValue], background: &[RecommendedValue]) {
    let usual_shares = BTreeMap::from_iter(background.iter().map(|entry| (&entry.value, entry.score)));
    for entry in &mut *ranking {
        let usual_share = usual_shares.get(&entry.value).copied().unwrap_or(0.0);
        entry.score /= entry.score + usual_share + RELATED_PRIOR_SHARE;
    }
    ranking.sort_by(|a, b| b.score.total_cmp(&a.score));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn best_value(own_count: usize) -> String {
        let ids =
            |prefix: &str, count| Vec::from_iter((0..count).map(|k| ItemId::new(format!("{prefix}{k}")).unwrap()));
        let own_ids = ids("own", own_count);
        let candidate_ids = ids("candidate", 50);
        let own_values = own_ids.iter().map(|id| (id.clone(), vec!["read".to_owned()]));
        let values = own_values.chain(candidate_ids.iter().map(|id| (id.clone(), vec!["predicted".to_owned()])));
        count_votes(&own_ids, &candidate_ids, &values.collect()).swap_remove(0).value
    }

    #[test]
    fn a_long_history_outweighs_the_candidates_and_a_short_one_does_not() {
        assert_eq!(best_value(1), "predicted");
        assert_eq!(best_value(40), "read");
    }

    #[test]
    fn a_related_value_is_neither_one_that_most_items_have_nor_one_with_a_single_vote() {
        let entry = |(value, score): (&str, f32)| RecommendedValue { value: value.into(), score, item_ids: Vec::new() };
        let mut ranking = [("drama", 0.4), ("mystery", 0.2), ("western", 0.01)].map(entry);
        rank_by_lift(&mut ranking, &[("drama", 0.5), ("mystery", 0.08)].map(entry));
        assert_eq!(ranking.map(|entry| entry.value), ["mystery", "drama", "western"]);
    }
}
