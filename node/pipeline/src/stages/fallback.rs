//! Stage: decides whether the scenario's fallback replaces a list that has been computed.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::exposure::ExposureReport;
use crate::page::FilledPage;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use docent_types::Result;
use docent_types::list_kind::FallbackReason;
use docent_types::query::{ItemSource, QuerySubject};

/// Returns the context of the fallback, if there is one and the page has nothing but pins and backfill.
///
/// The report then forgets the page's items. It keeps its coverage, so that a fallback cannot hide a missing shard, and
/// its warnings, which say why the list was empty.
pub(crate) fn context_if_needed<'a, B: PipelineBackend>(
    context: &QueryContext<'a, B>,
    query: &PreparedQuery,
    filled: &FilledPage,
    report: &mut QueryReport,
) -> Result<Option<Box<QueryContext<'a, B>>>> {
    // While the user's blocks are unknown, every kind of list is empty.
    if !context.list.can_fall_back || !query.user.are_blocks_known() {
        return Ok(None);
    }
    let items = filled.page.items();
    let has_own_item =
        items.iter().any(|item| item.source != ItemSource::Pinned && !report.backfilled_items.contains(&item.item_id));
    let is_full_of_pins =
        filled.page.remaining_positions() == 0 && items.iter().all(|item| item.source == ItemSource::Pinned);
    if has_own_item || is_full_of_pins {
        return Ok(None);
    }

    let was_user_looked_up = query.user.model_version != 0 && report.coverage.is_complete();
    let reason = match context.request.subject {
        QuerySubject::Similar(_) if report.is_item_unknown => FallbackReason::UnknownItem,
        QuerySubject::User(_) if was_user_looked_up && !query.has_own_ranking() => FallbackReason::UnknownUser,
        _ => FallbackReason::EmptyList,
    };
    let fallback = context.with_fallback(reason)?;

    report.exposure = ExposureReport::default();
    report.backfilled_items.clear();
    for warning in std::mem::replace(&mut report.warnings, fallback.rules.warnings.clone()) {
        if !fallback.rules.warnings.contains(&warning) {
            report.warn(format!("before the fallback: {warning}"));
        }
    }
    Ok(Some(Box::new(fallback)))
}
