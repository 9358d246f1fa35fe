//! Builds the model's query for the items that are bought in the same order as those of a cart.

use super::{fold_in_basket, warn_about_ignored_context};
use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use docent_proto::internal::query::EncodedQuery;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::query::BasketEvent;
use docent_types::{Error, ErrorKind, ItemId, Result};

/// Returns the query for `cart`, or `None` with a warning that says why there is none.
///
/// # Errors
/// `Conflict` if the model version has not learned from orders, unless a scenario has a list or a fallback.
pub(super) async fn model_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    cart: &[ItemId],
    report: &mut QueryReport,
) -> Result<Option<EncodedQuery>> {
    let Some(first_item_id) = cart.first() else { return Ok(None) };
    if version == 0 {
        report.warn("no model is live, so no orders are known; run `docent train`");
        return Ok(None);
    }
    if context.backend.collection().similarity_evidence(version) == SimilarityEvidence::ContentOnly {
        report.warn(format!(
            "no orders are used: model version {version} was trained with a lower anonymity_threshold than the \
             schema's; train again"
        ));
        return Ok(None);
    }

    let events: Vec<BasketEvent> = cart.iter().cloned().map(BasketEvent::like).collect();
    match fold_in_basket(context, version, &events, Vec::new()).await {
        Ok(response) if response.query.is_none() => {
            report.warn("the model knows no orders with these items");
            Ok(None)
        }
        Ok(response) => {
            warn_about_ignored_context(&response.ignored_context_keys, report);
            Ok(response.query)
        }
        Err(error) if error.kind == ErrorKind::Unsupported => {
            // The original message reads like an outage, because it lists every replica that was tried.
            let message = format!(
                "model version {version} has not learned from orders; import purchases with their times, and run \
                 `docent train` without --algorithm"
            );
            if context.list.tolerates_unknown_subject() {
                report.warn(message);
                return Ok(None);
            }
            Err(Error::new(ErrorKind::Conflict, message))
        }
        Err(error) => {
            report.coverage.record_missing_user_state(context.backend.item_shard(first_item_id)?);
            report.warn(format!("the items were not used: {error}"));
            Ok(None)
        }
    }
}
