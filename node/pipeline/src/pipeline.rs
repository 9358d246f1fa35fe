//! The order of the stages of a recommendation request.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::page::{FillOutcome, FilledPage, FinishedPage, PageFetchState, item_ids};
use crate::report::QueryReport;
use crate::stages::build_query::{self, PreparedQuery};
use crate::stages::load_user::LoadedUser;
use crate::stages::trials::TrialPlan;
use crate::stages::{
    assign, business_rules, explain, fallback, hydrate, load_user, public_basket, record, rerank, reserves, respond,
    retrieve, values,
};
use docent_rules::filter::ItemFilter;
use docent_rules::page::{FillProgress, PageBuilder};
use docent_runtime::traces::InSpan;
use docent_types::limits::MAX_ROWS;
use docent_types::query::RecommendResponse;
use docent_types::value_list::ValuesRequest;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::BTreeMap;

/// The maximum number of fetch rounds for one page. Every round makes progress, because it fills a position or finds a
/// value that has reached its cap.
const MAX_FETCH_ROUNDS: u32 = 128;

/// Runs a request through all stages.
///
/// # Errors
/// `NotFound` for items similar to an unknown item; `Unavailable` if no item shard responds, or if a later page cannot
/// be read at all. Lesser failures degrade the response, and its coverage reports them.
pub async fn recommend(context: &QueryContext<'_, impl PipelineBackend>) -> Result<RecommendResponse> {
    let mut report = QueryReport::new(context);
    report.record_stage_time(context, "admission");

    let (user, corrected) = assign::load_user_in_arm(context, &mut report).await?;
    let context = corrected.as_deref().unwrap_or(context);
    assign::enroll(context, &user.context, &mut report).in_span("enroll").await;

    if let Some(wanted) = &context.request.values {
        return Box::pin(recommend_values(context, user, wanted, report)).await;
    }
    let mut list = compute_list(context, user, &mut report).await?;
    let fallback_context = fallback::context_if_needed(context, &list.query, &list.filled, &mut report)?;
    let context = fallback_context.as_deref().unwrap_or(context);
    if fallback_context.is_some() {
        // What is read about a user depends on the kind of list. Boxing keeps every request's future small.
        let user = Box::pin(load_user::load_user(context, &mut report)).in_span("load_user").await?;
        list = Box::pin(compute_list(context, user, &mut report)).await?;
    }
    let ComputedList { public_context, query, filled } = list;
    let context = public_context.as_deref().unwrap_or(context);
    let page = filled.finish(context)?;
    Ok(explain_and_respond(context, &query, page, report).await)
}

/// Ranks the values that a request asks for, and fills a row for each of the first. No item is in two rows.
async fn recommend_values<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    user: LoadedUser,
    wanted: &ValuesRequest,
    mut report: QueryReport,
) -> Result<RecommendResponse> {
    let operand = values::resolve_field(context, wanted)?;
    let mut related_context = None;
    if let Some(value) = &wanted.related_to {
        let request = values::request_for_related(context, &operand, value, &mut report).await;
        related_context = Some(context.with_request(request)?);
    }
    let context = related_context.as_ref().unwrap_or(context);
    let public_context = public_context(context, &mut report).await?;
    let context = public_context.as_deref().unwrap_or(context);
    let mut query = build_query::build_query(context, user, &mut report).in_span("build_query").await?;
    report.record_stage_time(context, "history");
    // The click model learns from positions in one list, which several rows do not have.
    query.click_search = None;

    let ranked = values::rank_values(context, &query, wanted, &operand, &mut report).await?;
    let mut page = FinishedPage { values: ranked, ..FinishedPage::default() };
    if wanted.items_per_value > 0 {
        let row_context = context.with_page_size(wanted.items_per_value)?;
        for entry in page.values.iter_mut().take(MAX_ROWS) {
            let mut row_query = query.clone();
            row_query.subject_filter = query.subject_filter.clone() & values::has_value(&operand, &entry.value);
            row_query.excluded.add(context.backend, item_ids(&page.items).cloned())?;
            let (items, _) = fill_page(&row_context, &row_query, &mut report).await?.page.finish();
            entry.item_ids = item_ids(&items).cloned().collect();
            page.items.extend(items);
        }
        if page.values.len() > MAX_ROWS {
            report.warn(format!("only the first {MAX_ROWS} values get their items"));
        }
    }
    Ok(explain_and_respond(context, &query, page, report).await)
}

/// Runs the stages that follow the choice of the items.
async fn explain_and_respond(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    mut page: FinishedPage,
    mut report: QueryReport,
) -> RecommendResponse {
    if context.request.explain {
        // The future is boxed so that the future of a request without reasons stays small.
        Box::pin(explain::add_reasons(context, query, &mut page.items, &mut report)).in_span("reasons").await;
        report.record_stage_time(context, "reasons");
    }
    if context.request.features {
        Box::pin(explain::add_features(context, query, &mut page.items, &mut report)).await;
    }
    let recommendation_id = record::record_recommendation(context, query, &page.items, &mut report);
    respond::build_response(context, query, page, recommendation_id, report)
}

/// A page of one kind of list.
struct ComputedList<'a, B> {
    /// The context that later stages must use, if items were removed from a browser's basket.
    public_context: Option<Box<QueryContext<'a, B>>>,
    query: PreparedQuery,
    filled: FilledPage,
}

/// Runs the stages that depend on the kind of list, which is known only once the user's arm is.
async fn compute_list<'a, B: PipelineBackend>(
    context: &QueryContext<'a, B>,
    user: LoadedUser,
    report: &mut QueryReport,
) -> Result<ComputedList<'a, B>> {
    let public_context = public_context(context, report).await?;
    let context = public_context.as_deref().unwrap_or(context);

    let query = build_query::build_query(context, user, report).in_span("build_query").await?;
    report.record_stage_time(context, "history");

    // Retrieval, business rules, re-ranking and hydration repeat until the page is full.
    let filled = fill_page(context, &query, report).await?;
    Ok(ComputedList { public_context, query, filled })
}

/// Returns the context without the items of a browser's basket that it may not know of, if there are any.
async fn public_context<'a, B: PipelineBackend>(
    context: &QueryContext<'a, B>,
    report: &mut QueryReport,
) -> Result<Option<Box<QueryContext<'a, B>>>> {
    if !public_basket::is_needed(context) {
        return Ok(None);
    }
    let request = Box::pin(public_basket::without_hidden_items(context, report)).await?;
    request.map(|request| context.with_request(*request).map(Box::new)).transpose()
}

/// Returns the context of the scenario's fallback, if [`recommend`] would serve that. Records nothing.
pub(crate) async fn find_fallback<'a, B: PipelineBackend>(
    context: &QueryContext<'a, B>,
    report: &mut QueryReport,
) -> Result<Option<Box<QueryContext<'a, B>>>> {
    if !context.list.can_fall_back {
        return Ok(None);
    }
    let user = load_user::load_user(context, report).await?;
    let list = compute_list(context, user, report).await?;
    fallback::context_if_needed(context, &list.query, &list.filled, report)
}

/// Computes a list and discards it without recording it, to find out whether it can be served in full.
///
/// # Errors
/// Those of [`recommend`], and `Unavailable` if any shard is missing.
pub async fn probe(context: &QueryContext<'_, impl PipelineBackend>) -> Result<()> {
    let mut report = QueryReport::new(context);
    let user = load_user::load_user(context, &mut report).await?;
    let query = build_query::build_query(context, user, &mut report).await?;
    fill_page(context, &query, &mut report).await?;
    if !report.coverage.is_complete() {
        return Err(Error::new(ErrorKind::Unavailable, "a shard did not answer"));
    }
    Ok(())
}

/// Fills a page with its pinned items, its reserved items and other candidates.
pub(crate) async fn fill_page<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    report: &mut QueryReport,
) -> Result<FilledPage> {
    let will_fall_back = context.list.can_fall_back && !query.has_own_ranking() && query.user.are_blocks_known();
    if context.list.is_empty || will_fall_back {
        return Ok(FilledPage { page: business_rules::new_page(context, query, BTreeMap::new()), is_exhausted: true });
    }
    if query.channels.is_empty() && !report.coverage.is_complete() {
        let message = "the history could not be read and back-fill is off; try again";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    if !query.user.are_blocks_known() {
        // The user's blocks could not be read. Any item might be blocked, so the page stays empty.
        return Ok(FilledPage { page: business_rules::new_page(context, query, BTreeMap::new()), is_exhausted: false });
    }

    let deadline = context.partial_deadline(70);
    let pins = business_rules::fetch_pinned_items(context, query, report).in_span("pins").await?;
    let mut fetch = PageFetchState {
        deadline,
        skipped_ids: pins.values().map(|pin| pin.item_id.clone()).collect(),
        trials: TrialPlan::default(),
    };
    let mut page = business_rules::new_page(context, query, pins);

    let outcome = if query.rules(context).reserves.is_empty() {
        fetch.trials = TrialPlan::new(context, query, &page);
        fill_positions(context, query, &ItemFilter::default(), &mut page, &mut fetch, report).await?
    } else {
        // The future is boxed so that the future of a request without reserves stays small.
        Box::pin(reserves::fill_with_reserves(context, query, &mut page, &mut fetch, report))
            .in_span("reserves")
            .await?
    };
    match outcome {
        FillOutcome::Full { is_exhausted } => Ok(FilledPage { page, is_exhausted }),
        FillOutcome::OutOfCandidates => Ok(business_rules::close_short_page(context, page, report)),
        FillOutcome::OutOfTime => {
            report.warn("the page is short because too many candidates were filtered out; use the cursor to get more");
            Ok(FilledPage { page, is_exhausted: false })
        }
    }
}

/// Fills the open positions of a page, or of a section of it, with rounds of candidates that pass `filter`.
///
/// One round is nearly always enough. More are needed when caps exclude candidates, or when many candidates turn out to
/// have been taken down since the scan.
pub(crate) async fn fill_positions<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    filter: &ItemFilter,
    page: &mut PageBuilder,
    fetch: &mut PageFetchState,
    report: &mut QueryReport,
) -> Result<FillOutcome> {
    let pinned_count = fetch.skipped_ids.len();
    for round in 0..MAX_FETCH_ROUNDS {
        let is_first_round = round == 0;
        if !is_first_round && fetch.deadline.has_passed() {
            break;
        }

        // Retrieve and rank. The scans skip the items that a cap is known to exclude.
        let limit = retrieve::candidate_limit(context, page.remaining_positions(), round);
        let round_filter = filter.clone() & page.uncapped_filter();
        let scans_all_items = is_first_round && round_filter.is_empty();
        let mut used_ids: Vec<ItemId> = fetch.skipped_ids.iter().chain(item_ids(page.items())).cloned().collect();
        let mut trials = std::mem::take(&mut fetch.trials);
        let trial_count = trials.candidate_count();
        let mut candidates =
            retrieve::retrieve_candidates(context, query, round_filter.clone(), &used_ids, limit, trial_count, report)
                .in_span("retrieve")
                .await?;
        let retrieved_count = candidates.len();
        let is_last_batch = retrieved_count < limit as usize;

        // Give some positions to trials. They are hydrated with the other candidates, unless a re-ranker does that later.
        trials.choose(page, &mut candidates, &std::mem::take(&mut report.exposure.trials));
        if context.rerank_requirements.is_some() {
            let dropped_or_placed =
                Box::pin(trials.hydrate_and_place(context, query, page, &mut candidates, report)).await?;
            used_ids.extend_from_slice(&dropped_or_placed);
            fetch.skipped_ids.extend(dropped_or_placed);
        }

        report.unliked_item_count = 0;
        if context.is_randomized() && !is_last_batch {
            let open_positions = page.remaining_positions();
            let sample = retrieve::add_unliked_sample(
                context,
                query,
                round_filter,
                &used_ids,
                open_positions,
                &mut candidates,
                report,
            );
            report.unliked_item_count = Box::pin(sample).in_span("sample_unliked").await;
        }

        // Re-rank, hydrate, and place the candidates under the caps.
        let placed_before = page.items().len();
        let (progress, mut hydration) = match context.rerank_requirements {
            // The future is boxed so that the future of a request without re-ranking stays small.
            Some(requirements) => {
                Box::pin(rerank::rerank(context, query, requirements, candidates, page, report))
                    .in_span("rerank")
                    .await?
            }
            None => {
                // Caps and trials may reach any candidate, and those of the last batch decide whether the list ends.
                let needs_all = is_last_batch || trials.has_winners() || context.rules.may_have_caps();
                let needed_count = if needs_all { candidates.len() } else { page.remaining_positions() };
                let hydration = hydrate::hydrate_needed(context, query, &mut candidates, needed_count, report).await?;
                fetch.skipped_ids.extend(trials.place(page, &mut candidates));
                (business_rules::place_in_rank_order(page, candidates), hydration)
            }
        };
        hydration.retain_memory_for(context, &page.items()[placed_before..]);
        let dropped_count = hydration.dropped_ids.len();
        fetch.skipped_ids.extend(hydration.dropped_ids);

        match progress {
            FillProgress::Full => {
                let has_placed_all = retrieved_count + pinned_count <= context.page_size as usize + dropped_count;
                let is_exhausted = scans_all_items && is_last_batch && has_placed_all && report.coverage.is_complete();
                return Ok(FillOutcome::Full { is_exhausted });
            }
            FillProgress::NeedsCandidates if is_last_batch => return Ok(FillOutcome::OutOfCandidates),
            FillProgress::NeedsCandidates | FillProgress::CapExpired => {}
        }
    }
    Ok(FillOutcome::OutOfTime)
}

impl FilledPage {
    /// Takes the items and the next cursor out of the page.
    ///
    /// Fails if a later page is empty although the list has not ended. The client would get the cursor that it sent,
    /// and might loop forever.
    fn finish(self, context: &QueryContext<'_, impl PipelineBackend>) -> Result<FinishedPage> {
        let (items, next_cursor) = self.page.finish();
        if items.is_empty() && !self.is_exhausted && context.request.cursor.is_some() {
            let message = "the rest of the list could not be read in time; try again";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(FinishedPage { items, values: Vec::new(), next_cursor: (!self.is_exhausted).then_some(next_cursor) })
    }
}
