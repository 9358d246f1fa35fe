//! Stage: retrieves and ranks candidates.
//!
//! Each item shard applies the filter and the boosts, scores its items with the model (including the model's ranker) or
//! by popularity, and returns its best. This stage scatters those scans and merges the results into one ranking.

mod merge;
pub(crate) mod repeats;

use crate::backend::{PipelineBackend, ReplicaRead};
use crate::context::QueryContext;
use crate::coverage::CoverageTracker;
use crate::exclusions::ExcludedItems;
use crate::page::item_ids;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use docent_proto::internal::clicks::{ClickResults, ClickSearch};
use docent_proto::internal::products::ProductGrouping;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{FormulaSearch, RetrievalSource, SearchRequest, ShardRequest, ShardResponse};
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_runtime::Deadline;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::{ItemSource, RecommendedItem, ScoredItem};
use docent_types::variant_fit::VariantContext;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result};

/// Candidates to retrieve beyond the open positions, so that a few taken-down or capped items cost no further round.
const EXTRA_CANDIDATES: usize = 8;
/// The number of items that a boost formula rescores on all shards together. The default model scores about as many
/// for any list.
const MIN_FORMULA_POOL: usize = 200;
/// For a long list, a formula rescores this many items for each one that is wanted.
const FORMULA_POOL_PER_HIT: usize = 4;

/// Returns the number of candidates to retrieve in fetch round `round`, which counts from 0.
pub(crate) fn candidate_limit(
    context: &QueryContext<'_, impl PipelineBackend>,
    open_positions: usize,
    round: u32,
) -> u32 {
    match context.rerank_requirements {
        Some(requirements) => requirements.pool_size(open_positions),
        None => limit_without_reranking(open_positions, round, context.needs_metadata()),
    }
}

fn limit_without_reranking(open_positions: usize, round: u32, is_hydrated: bool) -> u32 {
    // Without metadata, no candidate is dropped or capped.
    let extra_candidates = if is_hydrated { EXTRA_CANDIDATES << round.min(3) } else { 0 };
    ((open_positions + extra_candidates) as u32).min(MAX_RESPONSE_ITEMS)
}

/// Returns the best `limit` eligible items that pass `filter` and are not among `skipped_ids`, best first.
/// Up to `trial_count` candidates for trials from each shard go into the report.
///
/// Fatigued items come after all others. They are demoted and not removed, so they never make a list shorter.
pub(crate) async fn retrieve_candidates(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    filter: ItemFilter,
    skipped_ids: &[ItemId],
    limit: u32,
    trial_count: u32,
    report: &mut QueryReport,
) -> Result<Vec<RecommendedItem>> {
    let fatigued_ids = fatigued_items(context, query);
    if fatigued_ids.is_empty() {
        return repeats::scan(context, query, filter, skipped_ids, limit, trial_count, report).await;
    }

    let skipped_or_fatigued = [skipped_ids, &fatigued_ids].concat();
    let mut candidates =
        repeats::scan(context, query, filter.clone(), &skipped_or_fatigued, limit, trial_count, report).await?;
    let missing_count = limit.saturating_sub(candidates.len() as u32);
    if missing_count > 0 {
        let only_fatigued = filter & ItemFilter::from_item_ids(&fatigued_ids);
        candidates.extend(scan_channels(context, query, only_fatigued, skipped_ids, missing_count, 0, report).await?);
    }
    Ok(candidates)
}

/// Takes candidates from one channel after the other until there are `limit` of them.
async fn scan_channels(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    filter: ItemFilter,
    skipped_ids: &[ItemId],
    limit: u32,
    trial_count: u32,
    report: &mut QueryReport,
) -> Result<Vec<RecommendedItem>> {
    let scan_filter = query.scan_filter(context, filter);
    let mut candidates = Vec::new();
    for (index, channel) in query.channels.iter().enumerate() {
        let missing_count = limit - candidates.len() as u32;
        if missing_count == 0 {
            break;
        }
        let excluded = query.excluded.with_items(skipped_ids.iter().chain(item_ids(&candidates)));
        let formula = formula_search(context, query, &channel.retrieval_source, missing_count);
        let has_boosts = formula.is_some() || !scan_filter.boosts.is_empty();
        // A boost can move a score across 0, so the scan itself must then leave out the items without likes.
        let only_liked = (channel.requires_positive_score && has_boosts)
            .then(|| scan_filter.with_additional_filter(ItemFilter::positive_popularity()));
        let click_source = query
            .click_search
            .as_ref()
            .filter(|_| index == 0)
            .map(|search| RetrievalSource::Clicks(ClickSearch { trial_count, ..search.clone() }));
        let scan = ScanRequest {
            retrieval_source: click_source.as_ref().unwrap_or(&channel.retrieval_source),
            limit: missing_count,
            excluded: &excluded,
            scan_filter: only_liked.as_ref().unwrap_or(&scan_filter),
            variant_context: query.variant_context.as_deref(),
        };
        // A model's scan gets an earlier deadline, because a scan for backfill may have to follow it.
        let deadline = context.partial_deadline(if channel.item_source == ItemSource::Model { 70 } else { 80 });
        let ScanResults { mut hits, clicks, .. } =
            run_scan(context.backend, scan, formula, &mut report.coverage, deadline).await;
        if click_source.is_some() {
            report.exposure.record(clicks);
        }
        if channel.requires_positive_score && only_liked.is_none() {
            hits.retain(|hit| hit.score > 0.0);
        }

        if channel.is_backfill {
            report.backfilled_items.extend(hits.iter().map(|hit| hit.item_id.clone()));
        }
        candidates.extend(hits.into_iter().map(|hit| to_candidate(hit, channel.item_source)));
    }
    if let Some(search) = &query.personal_search {
        search.set_sources(&mut candidates);
    }
    report.record_stage_time(context, "retrieval");

    if report.coverage.has_no_responses() {
        let message = "no item shard answered in time; try again or ask another node";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    Ok(candidates)
}

/// Returns the request's boost formula, if it has one, for a scan that wants `limit` items of `source`.
pub(crate) fn formula_search(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    source: &RetrievalSource,
    limit: u32,
) -> Option<Box<FormulaSearch>> {
    let rules = query.rules(context);
    let formula = rules.formula.as_ref()?;
    let pool_size = match (source, &context.request.candidates) {
        (RetrievalSource::Scored(items), _) => items.len(),
        (_, Some(candidates)) => candidates.len(),
        (_, None) => {
            let shard_count = context.backend.collection().shards_in_keyspace(Keyspace::Items).count();
            MIN_FORMULA_POOL.max(FORMULA_POOL_PER_HIT * limit as usize).div_ceil(shard_count.max(1))
        }
    };
    Some(Box::new(FormulaSearch {
        formula: EncodedQuery::new(formula),
        store_code: rules.selected_store().map(str::to_owned),
        // A browser that chose the time could weigh an age against a private value.
        request_ms: if context.backend.is_browser() { context.now_ms } else { context.request_time_ms() },
        pool_size: pool_size as u32,
    }))
}

/// Appends to a pool of `candidates` a uniform sample of the other eligible items that have no likes, pass `filter` and
/// are not among `skipped_ids`, so that exploration can choose them. Returns the number of items that it was drawn from.
///
/// The sample is empty for a list without backfill, because such a list may hold only items of its own ranking.
pub(crate) async fn add_unliked_sample(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    mut filter: ItemFilter,
    skipped_ids: &[ItemId],
    open_positions: usize,
    candidates: &mut Vec<RecommendedItem>,
    report: &mut QueryReport,
) -> u64 {
    let Some(backfill) = query.channels.iter().find(|channel| channel.is_backfill) else { return 0 };
    if let RetrievalSource::Popular(scope) = &backfill.retrieval_source
        && let Some(category) = &scope.category
    {
        filter = filter & ItemFilter::from_category(category);
    }
    let fatigued_ids = fatigued_items(context, query);
    let excluded = query.excluded.with_items(skipped_ids.iter().chain(&fatigued_ids).chain(item_ids(candidates)));
    let scan = ScanRequest {
        retrieval_source: &RetrievalSource::Unliked { seed: context.backend.next_seed() },
        limit: limit_without_reranking(open_positions, 0, true),
        excluded: &excluded,
        scan_filter: &ScanFilter { boosts: Vec::new(), ..query.scan_filter(context, filter) },
        variant_context: query.variant_context.as_deref(),
    };
    let ScanResults { hits, item_count, .. } =
        run_scan(context.backend, scan, None, &mut report.coverage, context.partial_deadline(50)).await;
    report.record_stage_time(context, "retrieval");
    candidates.extend(hits.into_iter().map(|hit| to_candidate(ScoredItem { score: 0.0, ..hit }, ItemSource::Explored)));
    item_count
}

pub(crate) fn to_candidate(hit: ScoredItem, source: ItemSource) -> RecommendedItem {
    RecommendedItem {
        item_id: hit.item_id,
        score: hit.score,
        source,
        item: None,
        reasons: Vec::new(),
        main_reason: None,
        features: Vec::new(),
        formula_factor: None,
        probability: None,
        progress: None,
    }
}

/// One search of all item shards.
#[derive(Clone, Copy)]
pub(crate) struct ScanRequest<'a> {
    pub(crate) retrieval_source: &'a RetrievalSource,
    pub(crate) limit: u32,
    pub(crate) excluded: &'a ExcludedItems,
    pub(crate) scan_filter: &'a ScanFilter,
    pub(crate) variant_context: Option<&'a VariantContext>,
}

/// Scans all item shards and returns the best `scan.limit` items of those that respond, best first. Records in
/// `coverage` which shards responded.
///
/// With a product attribute, the result has one variant of each product, and an excluded item excludes its product.
pub(crate) async fn scan_item_shards(
    backend: &impl PipelineBackend,
    scan: ScanRequest<'_>,
    coverage: &mut CoverageTracker,
    deadline: Deadline,
) -> Vec<ScoredItem> {
    run_scan(backend, scan, None, coverage, deadline).await.hits
}

/// The merged results of all item shards that responded.
pub(crate) struct ScanResults {
    pub(crate) hits: Vec<ScoredItem>,
    /// The sum of the item counts that the shards report.
    item_count: u64,
    pub(crate) clicks: Option<ClickResults>,
}

/// Like [`scan_item_shards`], but returns everything that the shards report.
pub(crate) async fn run_scan(
    backend: &impl PipelineBackend,
    scan: ScanRequest<'_>,
    formula: Option<Box<FormulaSearch>>,
    coverage: &mut CoverageTracker,
    deadline: Deadline,
) -> ScanResults {
    let has_filter_or_boosts = *scan.scan_filter != ScanFilter::default();
    let encoded_filter = has_filter_or_boosts.then(|| EncodedQuery::new(scan.scan_filter));
    let searched_version = scan.retrieval_source.model_version();
    let mut products =
        ProductGrouping::for_search(backend.collection(), searched_version, || scan.excluded.all_fingerprints());
    if let Some(grouping) = &mut products {
        grouping.context = scan.variant_context.cloned().map(Box::new);
    }
    let is_public = backend.needs_public_anonymity();
    let bulk = backend.bulk_search();
    let read = ReplicaRead {
        shards: backend.collection().shards_in_keyspace(Keyspace::Items).map(|shard| shard.id).collect(),
        build_request: &|shards| {
            ShardRequest::Search(SearchRequest {
                source: scan.retrieval_source.clone(),
                // Any one shard may hold all of the best items, so each must return the full number.
                n: scan.limit,
                shards: shards.iter().map(|shard| scan.excluded.for_shard(*shard)).collect(),
                scan_filter: encoded_filter.clone(),
                products: products.clone(),
                formula: formula.clone(),
                is_public,
                bulk,
            })
        },
        extract_results: |response| match response {
            ShardResponse::Hits(results) => Some(results),
            _ => None,
        },
        model_version: searched_version,
    };
    coverage.record_queried(read.shards.iter().copied());
    let mut results = backend.read_from_replicas(read, deadline).await;

    for (shard, error) in &results.missing {
        tracing::debug!(%shard, %error, "an item shard did not respond to a scan; its items are left out");
        coverage.record_missing(*shard);
    }
    if results.missing.is_empty() {
        coverage.record_absent_attributes(&results.replies);
    }
    let item_count = results.replies.iter().map(|reply| reply.value.items).sum();
    for reply in &results.replies {
        coverage.record_response(reply.shard, reply.node, &reply.value);
    }
    let mut clicks = merge::take_click_results(&mut results.replies);
    let shard_hits = results.replies.into_iter().map(|reply| reply.value);
    let hits = if products.is_some() {
        let mut no_trials = Vec::new();
        let trials = clicks.as_mut().map_or(&mut no_trials, |clicks| &mut clicks.trials);
        merge::top_products(scan.limit as usize, shard_hits.collect(), trials)
    } else {
        merge::top_n(scan.limit as usize, shard_hits.map(|result| result.hits).collect())
    };
    ScanResults { hits, item_count, clicks }
}

/// Returns the items to demote because the user was shown them too often without a positive event.
fn fatigued_items(context: &QueryContext<'_, impl PipelineBackend>, query: &PreparedQuery) -> Vec<ItemId> {
    match &query.user.resolved {
        Some(user) if context.is_recommendation() && !context.lists_own_history() => {
            user.fatigued_items.keys().cloned().collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_candidates_never_exceed_what_a_shard_returns() {
        let limits = [1, 995, 1_000].map(|positions| limit_without_reranking(positions, 0, true));
        assert_eq!(limits, [9, 1_000, 1_000]);
    }
}
