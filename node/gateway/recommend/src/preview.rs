//! Previews: lists and explanations from a chosen model version, which leave no trace.
//!
//! A preview is not stored and takes no part in experiments, so looking at a user's list does not count as showing it.

use crate::RecommendHandlers;
use crate::backend::GatewayBackend;
use docent_api::operations::Operation;
use docent_gateway::gateway::metadata::check_version_is_loaded;
use docent_pipeline::{PipelineBackend, QueryContext, ResponseDetail};
use docent_runtime::Deadline;
use docent_types::query::{ItemExplanation, RecommendRequest, RecommendResponse};
use docent_types::{ItemId, Result, limits};
use futures::future::BoxFuture;

impl<'a> RecommendHandlers<'a> {
    /// Returns the list that model `version` gives for a request. The default is the live version. With
    /// `as_browser`, it is the list that a publishable key would get.
    ///
    /// # Errors
    /// Those of [`RecommendHandlers::recommend`]; `NotFound` for an unknown version; `Conflict` for one that is not
    /// loaded; `PermissionDenied` for a user or a version without the role `train`, `operate` or `reasons`.
    pub fn preview(
        self,
        request: RecommendRequest,
        version: Option<u64>,
        as_browser: bool,
    ) -> BoxFuture<'a, Result<RecommendResponse>> {
        Box::pin(async move {
            self.authorize_reasons(&request)?;
            let mut ids = self.gateway.id_translator();
            let work = async {
                // The role `catalog` knows the pseudonyms of items' owners, and must not see their lists.
                if request.user_id().is_some() || version.is_some() {
                    self.gateway.principal().authorize(Operation::PreviewUserOrVersion)?;
                }
                let mut request = ids.identify_subject(request)?;
                self.gateway.check_deadline_ms(request.deadline_ms)?;
                let deadline = self.gateway.query_deadline(request.deadline_ms);
                self.replace_product_ids(vec![&mut request], deadline).await;
                loop {
                    let backend = self.backend_for_requests(&[&request], deadline).await?.for_preview(as_browser);
                    let context = preview_context(&backend, &request, version, deadline)?;
                    let _permit = self.gateway.acquire_list_permit(context.page_size(), deadline).await?;
                    let result = docent_pipeline::recommend(&context).await;
                    if !backend.has_met_split() {
                        return result;
                    }
                }
            };
            let mut response = self.gateway.admit(Operation::PreviewRecommendations, work).await?;
            ids.present_recommended_items(response.all_items_mut());
            Ok(response)
        })
    }

    /// Explains why an item is or is not in the list that [`RecommendHandlers::preview`] returns for the same
    /// arguments.
    ///
    /// # Errors
    /// Those of [`RecommendHandlers::preview`]; `NotFound` for an unknown item.
    pub fn explain_preview(
        self,
        request: RecommendRequest,
        version: Option<u64>,
        as_browser: bool,
        item_id: ItemId,
    ) -> BoxFuture<'a, Result<ItemExplanation>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::Explain)?;
            if version.is_some() {
                self.gateway.principal().authorize(Operation::PreviewUserOrVersion)?;
            }
            let mut ids = self.gateway.id_translator();
            let work = async {
                let mut request = ids.identify_subject(request)?;
                self.gateway.check_deadline_ms(request.deadline_ms)?;
                let deadline = self.gateway.query_deadline(request.deadline_ms);
                self.replace_product_ids(vec![&mut request], deadline).await;
                loop {
                    let backend = self.backend_for_requests(&[&request], deadline).await?.for_preview(as_browser);
                    let context = preview_context(&backend, &request, version, deadline)?;
                    // Finding the item's rank may require a list of the maximum length.
                    let _permit = self.gateway.acquire_list_permit(limits::MAX_RESPONSE_ITEMS, deadline).await?;
                    let result = docent_pipeline::explain_item(&context, &item_id).await;
                    if !backend.has_met_split() {
                        return result;
                    }
                }
            };
            let mut explanation = self.gateway.admit(Operation::Explain, work).await?;
            ids.present_recommended_items(&mut explanation.scored);
            Ok(explanation)
        })
    }
}

fn preview_context<'a, 'g>(
    backend: &'a GatewayBackend<'g>,
    request: &'a RecommendRequest,
    version: Option<u64>,
    deadline: Deadline,
) -> Result<QueryContext<'a, GatewayBackend<'g>>> {
    if let Some(version) = version {
        check_version_is_loaded(backend.metadata(), backend.collection(), version)?;
    }
    let live_version = backend.collection().live.map_or(0, |live| live.version);
    let context = QueryContext::new(backend, request, ResponseDetail::Full, deadline)?;
    context.into_preview(version.unwrap_or(live_version))
}
