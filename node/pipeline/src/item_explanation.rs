//! Explains why one item is or is not in a list. It computes the list with the pipeline's own stages, so an explanation
//! cannot disagree with a response.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::exclusions::ExcludedItems;
use crate::list_choice::page_and_cart;
use crate::pipeline::{fill_page, find_fallback};
use crate::report::QueryReport;
use crate::rerankers;
use crate::stages::assign::load_user_in_arm;
use crate::stages::build_query::{PreparedQuery, build_query};
use crate::stages::explain::{add_reasons, reads};
use crate::stages::load_user::load_user;
use crate::stages::retrieve::{ScanRequest, repeats, retrieve_candidates, scan_item_shards};
use docent_placement::hash::fingerprint;
use docent_proto::internal::shard::{
    PopularitySearch, RetrievalSource, ShardRequest, ShardResponse, unexpected_shard_response,
};
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_rules::page::PageBuilder;
use docent_rules::rules::CompiledRules;
use docent_runtime::traces::InSpan;
use docent_types::item::{Item, ItemState};
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::product::product_id;
use docent_types::query::{
    ExplainVerdict, HidingEvent, ItemExplanation, ItemSource, ModelRef, QuerySubject, RecommendedItem,
};
use docent_types::{Error, ErrorKind, ItemId, Result};

/// The reason why the item is or is not in the list.
struct Finding {
    verdict: ExplainVerdict,
    message: String,
    /// The filter clause that the item fails.
    clause: Option<String>,
    /// The item's position on the page, or else its rank by score. Both count from 1.
    rank: Option<u32>,
    scored: Option<RecommendedItem>,
    /// True if one of the user's events may be the cause. The message then names it.
    may_be_hidden: bool,
}

impl Finding {
    fn new(verdict: ExplainVerdict, message: impl Into<String>) -> Finding {
        Finding { verdict, message: message.into(), clause: None, rank: None, scored: None, may_be_hidden: false }
    }

    fn possibly_hidden(verdict: ExplainVerdict, message: &str) -> Finding {
        Finding { may_be_hidden: true, ..Finding::new(verdict, message) }
    }
}

/// Explains why an item is in the list that the request gives, or why it is not. Records nothing.
///
/// # Errors
/// Those of [`recommend`](crate::recommend); `NotFound` for an unknown item; `Unavailable` if the user's blocks or the
/// item's popularity are needed and cannot be read.
pub async fn explain_item(
    context: &QueryContext<'_, impl PipelineBackend>,
    item_id: &ItemId,
) -> Result<ItemExplanation> {
    let mut report = QueryReport::new(context);
    let mut state = context.backend.find_item(item_id, None, context.partial_deadline(40)).await?;
    let (mut user, corrected) = load_user_in_arm(context, &mut report).await?;
    let context = corrected.as_deref().unwrap_or(context);
    let fallback_context = Box::pin(find_fallback(context, &mut report)).await?;
    let context = fallback_context.as_deref().unwrap_or(context);
    if fallback_context.is_some() {
        user = Box::pin(load_user(context, &mut report)).await?;
    }
    let query = build_query(context, user, &mut report).in_span("build_query").await?;
    if !query.user.are_blocks_known() {
        return Err(Error::new(ErrorKind::Unavailable, "the user's blocks could not be read; try again"));
    }

    // The store is known only now, because the filter may take it from the user.
    if let Some(store_code) = query.rules(context).selected_store() {
        state = context.backend.find_item(item_id, Some(store_code), context.partial_deadline(40)).await?;
    }
    let popularity = fetch_popularity_if_filtered(context, &query, item_id, &mut report).await?;
    let mut finding = match find_exclusion(context, &query, &state, popularity) {
        Some(finding) => finding,
        None => explain_eligible_item(context, &query, &state.item, &mut report).await?,
    };
    if finding.may_be_hidden {
        name_hiding_event(context, &query, item_id, &mut finding).await;
    }
    if let Some(scored) = &mut finding.scored {
        if context.rules.formula.is_some() {
            // An item that is not on the page has not been hydrated, and its factor needs its values.
            scored.item.get_or_insert_with(|| state.item.clone());
        }
        finding.message.extend(query.personal_search.as_ref().and_then(|search| search.note(item_id)));
        finding.message.extend(reserve_note(&query, query.rules(context), &state.item, popularity));
        finding.message.extend(rerank_note(context, &query, item_id));
    }
    add_reasons(context, &query, finding.scored.as_mut_slice(), &mut report).in_span("reasons").await;
    if let Some(factor) = finding.scored.as_ref().and_then(|scored| scored.formula_factor) {
        finding.message.push_str(&format!("; the boost formula multiplies its odds by {factor}"));
    }
    let mut features = match reads::features(context, &query, std::slice::from_ref(item_id)).await {
        Ok(mut by_item) => by_item.remove(item_id).unwrap_or_default(),
        Err(error) => {
            tracing::debug!(%error, "could not read an item's ranking features; the explanation has none");
            Vec::new()
        }
    };

    report.exposure.explain(item_id, &mut features);
    Ok(ItemExplanation {
        verdict: finding.verdict,
        message: finding.message,
        clause: finding.clause,
        rank: finding.rank,
        scored: finding.scored,
        features,
        model: ModelRef { version: query.user.model_version },
        coverage: report.coverage.finish(),
    })
}

/// Puts the event that hides the item into the message, or says why that event is not known.
async fn name_hiding_event(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_id: &ItemId,
    finding: &mut Finding,
) {
    match read_hiding_event(context, query, item_id).await {
        Ok(None) => {}
        Ok(Some(event)) if finding.verdict == ExplainVerdict::Seen => {
            finding.message = format!("{}; include_seen allows it", event.describe(item_id));
        }
        Ok(Some(event)) => finding.message.push_str(&format!("; {}", event.describe(item_id))),
        Err(error) => finding.message.push_str(&format!(" ({})", error.message)),
    }
}

async fn read_hiding_event(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_id: &ItemId,
) -> Result<Option<HidingEvent>> {
    let Some(user) = &query.user.resolved else { return Ok(None) };
    let request =
        ShardRequest::FindHidingEvent { shard: user.shard, user_id: user.id.clone(), item_id: item_id.clone() };
    match context.backend.read_from_leader(user.shard, &request, context.partial_deadline(50)).await? {
        ShardResponse::HidingEvent(event) => Ok(event),
        _ => Err(unexpected_shard_response(user.shard)),
    }
}

/// Returns the item's popularity if the request's filter or a reserve reads it, and otherwise 0 without calling a shard.
async fn fetch_popularity_if_filtered(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_id: &ItemId,
    report: &mut QueryReport,
) -> Result<f32> {
    let reserve_filters = query.rules(context).reserves.iter().map(|(filter, _)| filter);
    if !reserve_filters.chain([&query.rules(context).scan_filter.filter]).any(ItemFilter::reads_popularity) {
        return Ok(0.0);
    }
    let scan = ScanRequest {
        retrieval_source: &RetrievalSource::Popular(PopularitySearch::default()),
        limit: 1,
        excluded: &ExcludedItems::default(),
        scan_filter: &ScanFilter { filter: ItemFilter::from_item_ids([item_id]), boosts: Vec::new() },
        variant_context: None,
    };
    let hits = scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(40)).await;
    match hits.first() {
        Some(hit) => Ok(hit.score),
        None if report.coverage.is_complete() => Ok(0.0),
        None => Err(Error::new(ErrorKind::Unavailable, "the item's popularity could not be read; try again")),
    }
}

/// Returns the first rule that makes the item ineligible, if any.
fn find_exclusion(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    state: &ItemState,
    popularity: f32,
) -> Option<Finding> {
    let item = &state.item;
    let item_id = &item.item_id;
    let item_fingerprint = fingerprint(item_id.as_str());
    let request = &*context.request;

    let finding = if state.is_taken_down {
        Finding::new(ExplainVerdict::TakenDown, "it is taken down")
    } else if !item.is_available(context.now_ms) {
        Finding::new(ExplainVerdict::Unavailable, "it is not available yet, or has expired")
    } else if query.user.is_blocked(item_id) {
        Finding::new(ExplainVerdict::Blocked, "the user has blocked it")
    } else if context.is_ancillary(item) {
        let message = "it is an ancillary item, as postage is; the schema's ancillary_items can allow it";
        Finding::new(ExplainVerdict::Excluded, message)
    } else if context.list.is_empty {
        Finding::new(ExplainVerdict::Excluded, "the scenario's list is none, or the request lacks its item or user")
    } else if request.page_item_id.as_ref() == Some(item_id) {
        Finding::new(ExplainVerdict::Excluded, "it is the item of the page")
    } else if is_excluded_as_cart_item(context, query, item_id) {
        Finding::new(ExplainVerdict::Excluded, "it is in the cart that the list is for")
    } else if request.exclude_ids.contains(item_id) {
        Finding::new(ExplainVerdict::Excluded, "it is in exclude_ids")
    } else if request.candidates.as_ref().is_some_and(|candidates| !candidates.contains(item_id)) {
        Finding::new(ExplainVerdict::Excluded, "it is not a candidate")
    } else if !query.subject_filter.allows(item, popularity) {
        match request.subject {
            QuerySubject::BuyAgain(..) => Finding::possibly_hidden(
                ExplainVerdict::Excluded,
                "the user has not bought it, or has rejected it since",
            ),
            QuerySubject::History(_) => {
                Finding::new(ExplainVerdict::Excluded, "it is not among the user's recent items of this kind")
            }
            QuerySubject::Latest { .. } => Finding::new(ExplainVerdict::Excluded, "it is in another category"),
            _ => Finding::new(ExplainVerdict::Excluded, "the user has not reached this part of its series"),
        }
    } else if matches!(&request.subject, QuerySubject::Similar(viewed_id) if viewed_id == item_id)
        || query.source_item.as_ref().is_some_and(|source| source.item_id == *item_id)
    {
        Finding::new(ExplainVerdict::Excluded, "it is the item that the list is about")
    } else if context.cursor.delivered().any(|delivered| delivered == item_fingerprint) {
        Finding::new(ExplainVerdict::Excluded, "it was on an earlier page")
    } else if query.excluded.contains(item_id) {
        Finding::possibly_hidden(ExplainVerdict::Seen, "the user has already seen it; include_seen allows it")
    } else if !query.user.exclude_own_filter.allows(item, popularity) {
        Finding::new(ExplainVerdict::Own, "it is the user's own")
    } else {
        let failed =
            query.rules(context).conjuncts.iter().find(|conjunct| !conjunct.filter.allows(item, popularity))?;
        let message = format!("it fails {}", failed.text);
        Finding { clause: Some(failed.text.clone()), ..Finding::new(ExplainVerdict::Filtered, message) }
    };
    Some(finding)
}

/// Returns true if the request has the item in its cart, and the list therefore leaves it out. The only item of a list
/// of similar items is no cart.
fn is_excluded_as_cart_item(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_id: &ItemId,
) -> bool {
    !matches!(&context.request.subject, QuerySubject::Similar(viewed_id) if viewed_id == item_id)
        && query.excluded.contains(item_id)
        && page_and_cart(context.sent_request, context.schema()).contains(item_id)
}

/// Computes the page and looks for the item on it. If it is not there, looks for it further down the ranking.
async fn explain_eligible_item(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item: &Item,
    report: &mut QueryReport,
) -> Result<Finding> {
    let page = fill_page(context, query, report).await?.page;
    if let Some((position, scored)) = find_with_rank(context, page.items(), &item.item_id) {
        return Ok(explain_recommended_item(query, scored, position));
    }

    if let Some(finding) = explain_by_other_variant(context, query, &page, item, report).await {
        return Ok(finding);
    }

    let ranking = retrieve_candidates(context, query, ItemFilter::default(), &[], MAX_RESPONSE_ITEMS, 0, report)
        .in_span("retrieve")
        .await?;
    let (rank, scored) = match find_with_rank(context, &ranking, &item.item_id) {
        Some((rank, scored)) => (Some(rank), Some(scored)),
        None => {
            // The item ranks below the longest list that a scan returns, so it is scored by itself.
            let only_this_item = ItemFilter::from_item_ids([&item.item_id]);
            (
                None,
                retrieve_candidates(context, query, only_this_item, &[], 1, 0, report).in_span("retrieve").await?.pop(),
            )
        }
    };
    let finding = match &scored {
        Some(scored) => explain_unselected_item(context, query, &page, item, scored, rank, report),
        None if query.personal_search.is_some() && report.coverage.is_complete() => {
            Finding::new(ExplainVerdict::Outranked, "another variant of its product matches the search better")
        }
        None => Finding::new(ExplainVerdict::Unscored, "the model has no score for it, and back-fill did not offer it"),
    };
    Ok(Finding { rank, scored, ..finding })
}

/// Explains an item that is not on the page because of another variant of its product, if that is so.
async fn explain_by_other_variant(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    page: &PageBuilder,
    item: &Item,
    report: &mut QueryReport,
) -> Option<Finding> {
    let attribute = context.backend.collection().served_product_attribute(Some(query.user.model_version))?;
    let product = product_id(item, attribute)?;
    let mut shown_items = page.items().iter().flat_map(|shown| &shown.item);
    if let Some(shown) = shown_items.find(|shown| product_id(shown, attribute).as_ref() == Some(&product)) {
        let message = format!("its product is in the list as the variant {}", shown.item_id);
        return Some(Finding::new(ExplainVerdict::Outranked, message));
    }

    // The item itself is visible and not excluded, so only its product can keep this scan from finding it.
    let scan = ScanRequest {
        retrieval_source: &RetrievalSource::Popular(PopularitySearch::default()),
        limit: 1,
        excluded: &query.excluded,
        scan_filter: &ScanFilter { filter: ItemFilter::from_item_ids([&item.item_id]), boosts: Vec::new() },
        variant_context: None,
    };
    let hits = scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(40)).await;
    let message = "another variant of its product is blocked, seen, excluded or on an earlier page";
    let may_be_hidden = context.rules.options.include_seen != Some(true);
    let finding = Finding { may_be_hidden, ..Finding::new(ExplainVerdict::Excluded, message) };
    (hits.is_empty() && report.coverage.is_complete()).then_some(finding)
}

/// Finds an item in a list that follows the earlier pages. Returns its rank, which counts from 1 on the first page.
fn find_with_rank(
    context: &QueryContext<'_, impl PipelineBackend>,
    items: &[RecommendedItem],
    item_id: &ItemId,
) -> Option<(u32, RecommendedItem)> {
    let index = items.iter().position(|item| item.item_id == *item_id)?;
    let rank = context.page_offset() + index + 1;
    Some((rank as u32, items[index].clone()))
}

fn explain_recommended_item(query: &PreparedQuery, scored: RecommendedItem, position: u32) -> Finding {
    let cause = match scored.source {
        ItemSource::Pinned => "by a pin",
        ItemSource::Explored => "by exploration",
        ItemSource::Trial => "as a trial, because its click rate is still uncertain",
        ItemSource::Search if query.personal_search.is_none() => "by how well it matches the text",
        ItemSource::Search => "by its search score",
        ItemSource::Model if query.personal_search.is_some() => "by its search score and the model's score",
        ItemSource::Popular if query.personal_search.is_some() => "by its search score and its popularity",
        ItemSource::Popular => "by its popularity",
        ItemSource::Latest => "by the time of its publication",
        ItemSource::History => "by the user's own events on it",
        ItemSource::Model | ItemSource::Similar | ItemSource::BoughtTogether => "by the model's score",
    };
    let mut message = format!("it is in position {position}, {cause}");
    if scored.source != ItemSource::Pinned
        && let Some(fatigue) = fatigue_message(query, &scored.item_id)
    {
        message = format!("{message}; {fatigue}");
    }
    Finding { rank: Some(position), scored: Some(scored), ..Finding::new(ExplainVerdict::Recommended, message) }
}

/// Explains an item that is eligible and has a score, but is not on the page.
fn explain_unselected_item(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    page: &PageBuilder,
    item: &Item,
    scored: &RecommendedItem,
    rank: Option<u32>,
    report: &QueryReport,
) -> Finding {
    if let Some(pin) =
        query.rules(context).pins.iter().find(|pin| query.items_named_by(&pin.item_id).contains(&item.item_id))
    {
        let message = format!("it is pinned to position {}, on a later page", pin.position);
        return Finding::new(ExplainVerdict::Outranked, message);
    }
    if let Some(message) = fatigue_message(query, &item.item_id) {
        return Finding::new(ExplainVerdict::Fatigued, message);
    }

    // A cap is the cause only if the item would have been on the page without it.
    let item_order = RetrievalOrder::new(scored, query, report);
    let has_worse_item = page
        .items()
        .iter()
        .filter(|placed| !matches!(placed.source, ItemSource::Pinned | ItemSource::Trial))
        .any(|placed| RetrievalOrder::new(placed, query, report) > item_order);
    let was_skipped = page.remaining_positions() > 0 || has_worse_item;
    if was_skipped && let Some((cap, value)) = page.exhausted_cap(item) {
        let message = format!("the list has reached its cap of {} for {} {value:?}", cap.max, cap.by);
        return Finding::new(ExplainVerdict::Capped, message);
    }

    if was_skipped && repeats::is_limited(context, query, &item.item_id) {
        let message = "the user has bought it, and the page has its share of such items; include_seen allows more";
        return Finding::new(ExplainVerdict::Capped, message);
    }

    let is_chosen_by_score = context.rerank_requirements.is_none() && query.rules(context).reserves.is_empty();
    if was_skipped && is_chosen_by_score && context.rules.formula.is_some() {
        let message = "without the boost formula, it ranks too low to be among the items that the formula reorders";
        return Finding::new(ExplainVerdict::Outranked, message);
    }

    let rank = rank.map_or_else(|| format!("beyond {MAX_RESPONSE_ITEMS}"), |rank| rank.to_string());
    let last_position = context.page_offset() + page.items().len();
    let has_pins = page.items().iter().any(|placed| placed.source == ItemSource::Pinned);
    let pins_note = if has_pins { ", pins included" } else { "" };
    let message = format!("its rank by score is {rank}, and the page ends at position {last_position}{pins_note}");
    Finding::new(ExplainVerdict::Outranked, message)
}

/// The order in which retrieval returns candidates. Fields are compared from the top, and the smaller value comes
/// first.
#[derive(PartialEq, PartialOrd)]
struct RetrievalOrder<'a> {
    is_fatigued: bool,
    is_backfilled: bool,
    negated_score: f32,
    item_id: &'a ItemId,
}

impl<'a> RetrievalOrder<'a> {
    fn new(item: &'a RecommendedItem, query: &PreparedQuery, report: &QueryReport) -> RetrievalOrder<'a> {
        RetrievalOrder {
            is_fatigued: query.user.fatigue_visit_count(&item.item_id).is_some(),
            is_backfilled: report.backfilled_items.contains(&item.item_id),
            negated_score: -item.score,
            item_id: &item.item_id,
        }
    }
}

fn fatigue_message(query: &PreparedQuery, item_id: &ItemId) -> Option<String> {
    let visit_count = query.user.fatigue_visit_count(item_id)?;
    let visits = if visit_count == 1 { "visit" } else { "visits" };
    Some(format!("it was shown in {visit_count} {visits} without a positive event, so other items come first"))
}

/// Returns a note about the positions for which the item competes, if some are reserved.
fn reserve_note(query: &PreparedQuery, rules: &CompiledRules, item: &Item, popularity: f32) -> Option<String> {
    if rules.reserves.is_empty()
        || rules.pins.iter().any(|pin| query.items_named_by(&pin.item_id).contains(&item.item_id))
    {
        return None;
    }
    Some(match rules.reserves.iter().find(|(filter, _)| filter.allows(item, popularity)) {
        Some((_, reserve)) => format!("; it competes for the positions that are reserved for {}", reserve.filter),
        None => "; some positions are reserved for other items".to_owned(),
    })
}

/// Returns a note that the item's score was not the only criterion, if the item went through re-ranking.
fn rerank_note(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_id: &ItemId,
) -> Option<String> {
    let names = rerankers::enabled_names(context.rerank_options());
    let is_pinned = query.rules(context).pins.iter().any(|pin| query.items_named_by(&pin.item_id).contains(item_id));
    if names.is_empty() || is_pinned {
        return None;
    }
    let randomness_note = if context.is_randomized() { ", and each request is a new draw" } else { "" };
    Some(format!("; the page is chosen for {} too{randomness_note}", names.join(" and ")))
}
