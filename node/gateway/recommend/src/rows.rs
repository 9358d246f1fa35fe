//! Serves the rows of one page, in which no item appears twice.
//!
//! Rows run one after another on one snapshot of the cluster metadata, and each excludes the items of those before it.

use crate::RecommendHandlers;
use crate::backend::GatewayBackend;
use docent_api::operations::Operation;
use docent_gateway::counters::count_list;
use docent_gateway::identity::browser::refuse_server_field;
use docent_pipeline::{PageModel, QueryContext, ResponseDetail};
use docent_runtime::Deadline;
use docent_types::limits::MAX_ROWS;
use docent_types::query::{RecommendRequest, RecommendResponse, RowsRequest};
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;

impl<'a> RecommendHandlers<'a> {
    /// Returns a result for each row, in order. A row that fails gives its error and does not affect the others.
    ///
    /// # Errors
    /// `Invalid` for no rows or more than 10, or for too long a deadline. `PermissionDenied` if the caller may not
    /// request one of the rows.
    pub fn recommend_rows(self, mut page: RowsRequest) -> BoxFuture<'a, Result<Vec<Result<RecommendResponse>>>> {
        Box::pin(async move {
            if !(1..=MAX_ROWS).contains(&page.rows.len()) {
                let message = format!("the page has {} rows; it must have 1 to {MAX_ROWS}", page.rows.len());
                return Err(Error::invalid("rows", message));
            }
            let rows: Vec<_> =
                std::mem::take(&mut page.rows).into_iter().map(|row| with_page_fields(row?, &page)).collect();
            refuse_server_field("deadline_ms", self.gateway.principal().is_browser() && page.deadline_ms != 0)?;
            for (index, row) in rows.iter().enumerate() {
                let Ok(row) = row else { continue };
                self.check_browser_request(row).map_err(|error| error.with_field_prefix(&format!("rows[{index}]")))?;
                self.authorize_reasons(row)?;
            }

            let deadline = self.gateway.query_deadline(page.deadline_ms);
            let decoded_rows: Vec<&RecommendRequest> = rows.iter().flatten().collect();
            self.wait_for_referenced_metadata(&decoded_rows, deadline).await;

            let mut ids = self.gateway.id_translator();
            let work = async {
                self.gateway.check_deadline_ms(page.deadline_ms)?;
                let mut rows: Vec<_> = rows.into_iter().map(|row| ids.identify_subject(row?)).collect();
                let identified_rows = rows.iter_mut().flatten().collect();
                self.replace_product_ids(identified_rows, deadline).await;
                let valid_rows: Vec<&RecommendRequest> = rows.iter().flatten().collect();
                let backend = self.current_backend()?;

                let page_model = docent_pipeline::page_model(&backend, &valid_rows, deadline).await;

                let row_count = rows.len();
                let mut results: Vec<Result<RecommendResponse>> = Vec::with_capacity(row_count);
                for row in rows {
                    // A row that waits for a shard must leave time for the rows after it.
                    let is_last = results.len() + 1 == row_count;
                    let row_deadline = if is_last { deadline } else { deadline.at_most(deadline.remaining() / 2) };
                    let result = match row {
                        Ok(row) => self.run_row(&backend, row, page_model, &results, row_deadline).await,
                        Err(error) => Err(error),
                    };
                    results.push(self.redact_for_browser(result));
                }
                let alias_row = results.iter_mut().flatten().find(|response| response.is_for_alias);
                if let Some(response) = alias_row
                    && let Some(visitor) = &page.user_id
                {
                    response.renew_visitor = self.may_renew_visitor(visitor.as_str(), deadline).await;
                }
                Ok(results)
            };
            let mut results = self.gateway.admit_within(Operation::RecommendRows, deadline, work).await?;
            for response in results.iter_mut().flatten() {
                ids.present_recommended_items(response.all_items_mut());
                count_list(Operation::RecommendRows, response);
            }
            Ok(results)
        })
    }

    async fn run_row(
        self,
        backend: &GatewayBackend<'_>,
        mut row: RecommendRequest,
        page_model: Option<PageModel>,
        earlier_rows: &[Result<RecommendResponse>],
        deadline: Deadline,
    ) -> Result<RecommendResponse> {
        let shown_items = earlier_rows.iter().flatten().flat_map(|response| &response.items);
        row.exclude_ids.extend(shown_items.map(|item| item.item_id.clone()));
        let source_items = earlier_rows.iter().flatten().flat_map(|response| &response.source_item);
        row.used_source_ids.extend(source_items.map(|item| item.item_id.clone()));

        let mut context = QueryContext::new(backend, &row, ResponseDetail::Full, deadline)?;
        if let Some(page_model) = page_model {
            context = context.on_page(page_model)?;
        }
        let _permit = self.gateway.acquire_list_permit(context.page_size(), deadline).await?;
        let result = docent_pipeline::recommend(&context).await;
        let response = self.repeat_if_split(backend, result, &row, ResponseDetail::Full, deadline).await?;

        // The version can change only if a shard split forced a new snapshot, or if the user was merged meanwhile.
        if earlier_rows.iter().flatten().any(|earlier| earlier.model != response.model) {
            let message = "the model version changed while the page was computed; request the page again";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(response)
    }
}

/// Checks a row against its page, and gives it the page's values for the fields that it leaves out.
fn with_page_fields(mut row: RecommendRequest, page: &RowsRequest) -> Result<RecommendRequest> {
    // In an experiment, the rows of different users could come from different model versions.
    if row.user_id() != page.user_id.as_ref() {
        return Err(Error::invalid("user_id", "all rows are for one user; set user_id beside rows, and not in a row"));
    }
    if row.deadline_ms != 0 {
        return Err(Error::invalid("deadline_ms", "all rows share one deadline; set deadline_ms beside rows"));
    }
    row.at_ms = row.at_ms.or(page.at_ms);
    row.session = row.session.or_else(|| page.session.clone());
    if row.context.is_empty() {
        row.context = page.context.clone();
    }
    Ok(row)
}
