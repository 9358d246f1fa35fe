//! Stage: assembles the response, and adds the warnings that can only be given once the page is complete.

use crate::backend::PipelineBackend;
use crate::context::{QueryContext, ResponseDetail};
use crate::cursor_token;
use crate::page::{FinishedPage, item_ids};
use crate::report::QueryReport;
use crate::stages::assign::{ArmAssignment, credited_arm};
use crate::stages::build_query::PreparedQuery;
use docent_placement::hash::fingerprint;
use docent_rules::rules::CompiledRules;
use docent_runtime::traces::{Attribute, TraceSpan};
use docent_types::query::{ModelRef, RecommendResponse, RecommendedItem};
use docent_types::store_row::STORE_CODE;
use std::collections::BTreeSet;

pub(crate) fn build_response(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    mut page: FinishedPage,
    recommendation_id: String,
    mut report: QueryReport,
) -> RecommendResponse {
    let span = TraceSpan::for_stage("respond");
    span.record(Attribute::ModelVersion(query.user.model_version));

    // An export has only first pages.
    if context.detail != ResponseDetail::Full {
        page.next_cursor = None;
    }
    if let (Some(cursor), Some(source)) = (&mut page.next_cursor, &query.source_item) {
        cursor.source_item = Some(fingerprint(source.item_id.as_str()));
    }
    for item in &mut page.items {
        item.progress = query.progress.get(&item.item_id).copied();
    }
    let cursor = page.next_cursor.as_ref().and_then(|cursor| cursor_token::encode(context.backend, cursor));
    if page.next_cursor.is_some() && cursor.is_none() {
        report.warn("the list is too long for another page; narrow it with a filter");
    }
    // A field that the viewed item lacks has had a warning of its own.
    report.coverage.absent_attributes.retain(|name| !context.rules.names_viewed_field(name));
    warn_about_ineffective_rules(query.rules(context), &page.items, &mut report);

    // From an item's scores with and without a formula, anybody could compute a private value such as its margin.
    if context.rules.formula.is_some() && context.backend.is_browser() {
        for item in &mut page.items {
            item.score = 0.0;
        }
    }

    let backfilled_count = item_ids(&page.items).filter(|item_id| report.backfilled_items.contains(*item_id)).count();
    let user_log_position = query.user.resolved.as_ref().map(|user| user.log_position);
    let activation_epoch = context.backend.collection().live.map_or(0, |live| live.epoch);
    let session = context.session.advance(user_log_position, activation_epoch).encode();
    let elapsed = context.backend.clock().monotonic().saturating_sub(context.started_at);

    RecommendResponse {
        recommendation_id,
        backfilled: backfilled_count as u32,
        items: page.items,
        values: page.values,
        source_item: query.source_item.clone(),
        model: ModelRef { version: query.user.model_version },
        coverage: report.coverage.finish(),
        session,
        took_ms: elapsed.as_secs_f32() * 1_000.0,
        profile: report.stage_times_ms,
        scenario: context.scenario.map(|(name, revision)| (name.to_owned(), revision)),
        list: context.list.kind,
        fallback: context.list.used_fallback,
        experiment: credited_arm(context, &query.user).map(ArmAssignment::to_ref),
        cursor,
        warnings: report.warnings,
        is_for_alias: query.user.resolved.as_ref().is_some_and(|user| user.is_alias),
        is_for_consenting_user: query
            .user
            .resolved
            .as_ref()
            .is_some_and(|user| user.is_known && user.consent.recommend),
        renew_visitor: false,
    }
}

/// Warns about rules that are valid but probably mistaken: those that name an attribute that no item has, compare
/// values of different types, or cap by a value that no item of the page has.
fn warn_about_ineffective_rules(rules: &CompiledRules, items: &[RecommendedItem], report: &mut QueryReport) {
    for name in &report.coverage.absent_attributes {
        report.warnings.push(match (name.as_str(), rules.selected_store()) {
            (STORE_CODE, Some(code)) => format!("the store {code} lists no item; is it misspelt?"),
            (STORE_CODE, None) => format!("no store is selected; set store, or require one {name} == \"CODE\""),
            ("title", _) => "no item has the attribute title; for titles, write title contains \"WORDS\"".to_owned(),
            _ => format!("no item has the attribute {name}; is it misspelt?"),
        });
    }

    let mut type_warnings = BTreeSet::new();
    for comparison in &rules.comparisons {
        if let Some(kinds) = report.coverage.value_kinds.get(&comparison.attribute) {
            type_warnings.extend(comparison.warning(*kinds));
        }
    }
    report.warnings.extend(type_warnings);

    if report.coverage.has_missing_factors {
        report.warn(
            "the boost formula has no result for some items, so their factor is 1; a value is missing or an operation \
             is undefined, for which default(VALUE, NUMBER) can stand in",
        );
    }

    for (operand, cap) in &rules.caps {
        let has_value = items.iter().flat_map(|item| &item.item).any(|item| !operand.values(item).is_empty());
        if !items.is_empty() && !has_value {
            report.warn(format!("no item of this page has a value for the cap by {}", cap.by));
        }
    }
}
