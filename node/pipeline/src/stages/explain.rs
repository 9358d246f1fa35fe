//! Stage: gives each item its main reason, and the history items that raised its score. It runs only if the request
//! sets `explain`. With `features`, it adds the ranker's features. See `docs/design/serving.md#reasons`.
//!
//! | module | contents |
//! |---|---|
//! | `reads` | the reads from shards |
//! | `choice` | chooses and words the reasons of one row |
//! | `shared_label` | finds what two items have in common and most others lack |
//! | `without_history` | finds the items that a list would have without any history |

mod choice;
pub(crate) mod reads;
mod shared_label;
mod without_history;

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use crate::stages::hydrate::is_visible;
use choice::{ListEvidence, RowEvidence};
use docent_proto::internal::reasons::MAX_TESTED_LIKES;
use docent_rules::field::ItemField;
use docent_runtime::threads::block_in_place_if;
use docent_types::item::{Item, ItemState};
use docent_types::query::{ItemSource, QuerySubject, RecommendedItem};
use docent_types::reason::ReasonKind;
use docent_types::{ItemId, Result};
use shared_label::LabelCounts;
use std::collections::{BTreeMap, BTreeSet};

/// The number of likes on the shortlist beyond one for each row.
const EXTRA_SHORTLISTED_LIKES: usize = 5;
/// The number of a list's first rows whose ranking features are read. Each costs about as much as a search.
const MAX_ROWS_WITH_FEATURES: usize = 50;
/// The number of rows for which a boost formula is evaluated on an async thread.
const MAX_INLINE_FORMULA_ROWS: usize = 50;
/// The number of first rows that get their features in a request with `features`.
const MAX_ROWS_WITH_REQUESTED_FEATURES: usize = 100;
const INCOMPLETE_WARNING: &str = "some reasons are missing or unverified, because they could not be computed in time";

/// Adds reasons to `items`. A failure makes them less specific and adds a warning, but does not fail the request.
pub(crate) async fn add_reasons(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &mut [RecommendedItem],
    report: &mut QueryReport,
) {
    if items.is_empty() {
        return;
    }
    add_formula_factors(context, query, items, report).await;
    let subject = &context.request.subject;
    let mut rows = read_row_evidence(context, query, items, report).await;
    let list = read_list_evidence(context, query, items, &rows, report).await;

    let mut has_specific_reason = false;
    for item in items {
        let mut row = rows.remove(&item.item_id).unwrap_or_default();
        row.is_backfilled = report.backfilled_items.contains(&item.item_id);
        item.reasons = list.named_items(item, &row);
        let main_reason = list.main_reason(item, &row);
        has_specific_reason |= match main_reason.kind {
            ReasonKind::Unspecific => false,
            ReasonKind::Popular => matches!(subject, QuerySubject::Popular(_) | QuerySubject::Onboarding(_)),
            _ => true,
        };
        item.main_reason = Some(Box::new(main_reason));
    }
    if !has_specific_reason {
        report.warn("no item of this list has a specific reason");
    }
}

/// Gives each item the factor of the request's boost formula, computed as on its shard.
async fn add_formula_factors(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &mut [RecommendedItem],
    report: &mut QueryReport,
) {
    let Some(formula) = &query.rules(context).formula else { return };
    let item_ids: Vec<ItemId> = items.iter().map(|item| item.item_id.clone()).collect();
    let popularities = if formula.fields().contains(&ItemField::Popularity) {
        reads::popularities(context, &item_ids).await
    } else {
        item_ids.into_iter().map(|item_id| (item_id, 0.0)).collect()
    };
    block_in_place_if(items.len() > MAX_INLINE_FORMULA_ROWS, || {
        for row in items {
            let (Some(item), Some(popularity)) = (&row.item, popularities.get(&row.item_id)) else {
                report.warn_once(INCOMPLETE_WARNING);
                continue;
            };
            row.formula_factor = Some(formula.factor(item, *popularity, context.request_time_ms()).unwrap_or(1.0));
        }
    });
}

/// Adds the ranker's features to `items`, and warns if some get none. A failure does not fail the request.
pub(crate) async fn add_features(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &mut [RecommendedItem],
    report: &mut QueryReport,
) {
    if items.len() > MAX_ROWS_WITH_REQUESTED_FEATURES {
        report.warn(format!("only the first {MAX_ROWS_WITH_REQUESTED_FEATURES} items of a page get their features"));
    }
    let item_ids = Vec::from_iter(items.iter().take(MAX_ROWS_WITH_REQUESTED_FEATURES).map(|item| item.item_id.clone()));
    let mut by_item = match reads::features(context, query, &item_ids).await {
        Ok(by_item) => by_item,
        Err(error) => {
            report.warn(format!("the features could not be read: {}", error.message));
            return;
        }
    };
    for item in &mut items[..item_ids.len()] {
        item.features = by_item.remove(&item.item_id).unwrap_or_default();
        if item.features.is_empty() {
            report.warn_once("some items have no features, because no learned ranker has scored them");
        }
        report.exposure.explain(&item.item_id, &mut item.features);
    }
}

/// Returns true if a reason may show an item to the user.
fn may_name(context: &QueryContext<'_, impl PipelineBackend>, query: &PreparedQuery, state: &ItemState) -> bool {
    is_visible(state, context.now_ms)
        && !query.user.is_blocked(&state.item.item_id)
        && !context.is_ancillary(&state.item)
}

/// Reads the evidence for the items that the model ranked for a history or a cart.
async fn read_row_evidence(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &[RecommendedItem],
    report: &mut QueryReport,
) -> BTreeMap<ItemId, RowEvidence> {
    let is_cart = matches!(context.request.subject, QuerySubject::BoughtTogether(_));
    let candidates = ids_from_source(items, if is_cart { ItemSource::BoughtTogether } else { ItemSource::Model });
    // Nobody knows which likes are behind a vector that came with the request.
    if candidates.is_empty() || context.user_vector().is_some() {
        return BTreeMap::new();
    }
    let mut estimates = Vec::new();
    let mut features = BTreeMap::new();
    let mut listed_anyway = BTreeSet::new();
    if !is_cart {
        listed_anyway = or_warn(without_history::items_listed_anyway(context, query, items.len()).await, report);
        estimates = or_warn(reads::estimates(context, query, &candidates).await, report);
        let first_rows = &candidates[..candidates.len().min(MAX_ROWS_WITH_FEATURES)];
        features = or_warn(reads::features(context, query, first_rows).await, report);
    }
    let measured = or_warn(reads::measure(context, query, &candidates, shortlist(&estimates)).await, report);
    if measured.is_partial {
        report.warn_once(INCOMPLETE_WARNING);
    }

    let mut estimates = estimates.into_iter();
    let mut measured_rows = measured.rows.into_iter();
    let mut rows = BTreeMap::new();
    for item_id in candidates {
        let row = RowEvidence {
            estimates: estimates.next().unwrap_or_default(),
            measured: measured_rows.next().unwrap_or_default(),
            features: features.remove(&item_id).unwrap_or_default(),
            is_backfilled: false,
            is_listed_anyway: listed_anyway.contains(&item_id),
        };
        rows.insert(item_id, row);
    }
    rows
}

/// Returns the likes to test: the best estimate of every row, then the second best of every row, and so on.
fn shortlist(estimates: &[Vec<(ItemId, f32)>]) -> Vec<ItemId> {
    let limit = (estimates.len() + EXTRA_SHORTLISTED_LIKES).min(MAX_TESTED_LIKES);
    let depth = estimates.iter().map(Vec::len).max().unwrap_or(0);
    let mut shortlist = Vec::new();
    for rank in 0..depth {
        for (item_id, _) in estimates.iter().filter_map(|row| row.get(rank)) {
            if shortlist.len() < limit && !shortlist.contains(item_id) {
                shortlist.push(item_id.clone());
            }
        }
    }
    shortlist
}

/// Reads what all rows share: the items that they may name, and what is popular and common in the catalog.
async fn read_list_evidence<'a>(
    context: &'a QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &[RecommendedItem],
    rows: &BTreeMap<ItemId, RowEvidence>,
    report: &mut QueryReport,
) -> ListEvidence<'a> {
    let subject = &context.request.subject;
    let mut wanted_ids = BTreeSet::new();
    for row in rows.values() {
        wanted_ids.extend(row.estimates.iter().map(|(item_id, _)| item_id.clone()));
        wanted_ids.extend(row.measured.effects.iter().map(|effect| effect.item_id.clone()));
    }
    let similar_to = match subject {
        QuerySubject::Similar(item_id) => Some(item_id.clone()),
        _ => query.source_item.as_ref().map(|source| source.item_id.clone()),
    };
    wanted_ids.extend(similar_to.clone());
    let mut sample = reads::CatalogSample::default();
    if !rows.is_empty() || !wanted_ids.is_empty() {
        sample = reads::catalog_sample(context).await;
    }
    wanted_ids.extend(sample.item_ids.iter().cloned());
    let mut popular_ids = reads::liked_items(context, &ids_from_source(items, ItemSource::Popular)).await;
    popular_ids.extend(sample.best_seller_ids);
    popular_ids.extend(rows.iter().filter(|(_, row)| row.is_listed_anyway).map(|(item_id, _)| item_id.clone()));

    let fetched = context.backend.fetch_items(&wanted_ids, None, context.partial_deadline(80)).await;
    let states = or_warn(fetched.map(|fetched| fetched.states), report);
    if states.len() < wanted_ids.len() {
        report.warn_once(INCOMPLETE_WARNING);
    }
    let nameable = states.into_values().flatten().filter(|state| may_name(context, query, state));
    let mut nameable: BTreeMap<ItemId, Item> = nameable.map(|state| (state.item.item_id.clone(), state.item)).collect();
    // Where lists show no stubs, reasons name none either.
    if !sample.item_ids.is_empty() && !sample.item_ids.iter().filter_map(|item_id| nameable.get(item_id)).any(is_stub) {
        nameable.retain(|_, item| !is_stub(item));
    }
    // A reason must neither quote a private attribute nor show that two items share its value.
    for item in nameable.values_mut() {
        item.attributes.retain(|name, _| context.backend.may_show_attribute(name));
    }
    let sampled_items = sample.item_ids.iter().filter_map(|item_id| nameable.get(item_id));
    let label_counts = LabelCounts::new(sampled_items, &context.schema().attributes.items);
    ListEvidence {
        subject,
        similar_to,
        now_ms: context.now_ms,
        max_named: context.backend.reasons_per_item() as usize,
        evidence: context.similarity_evidence(query.user.model_version),
        nameable,
        popular_ids,
        label_counts,
    }
}

fn is_stub(item: &Item) -> bool {
    *item == Item::stub(item.item_id.clone())
}

fn ids_from_source(items: &[RecommendedItem], source: ItemSource) -> Vec<ItemId> {
    items.iter().filter(|item| item.source == source).map(|item| item.item_id.clone()).collect()
}

/// Returns the result of a read, or nothing with a warning if it has failed.
fn or_warn<T: Default>(result: Result<T>, report: &mut QueryReport) -> T {
    result.unwrap_or_else(|error| {
        tracing::debug!(%error, "could not read the evidence for a list's reasons");
        report.warn_once(INCOMPLETE_WARNING);
        T::default()
    })
}
