//! Handlers for the results, as JSON and as CSV.

use super::error::HttpError;
use super::query::StrictQuery;
use super::{HttpState, JsonResult};
use crate::groups::HandlerGroups;
use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use docent_api::results::{ResultsReport, ResultsRequest};
use docent_types::results::MAX_RESULT_ROWS;

pub(super) async fn json(
    State(app): State<HttpState>,
    StrictQuery(request): StrictQuery<ResultsRequest>,
) -> JsonResult<ResultsReport> {
    Ok(axum::Json(app.gateway.results().get_results(request).await?))
}

pub(super) async fn csv(
    State(app): State<HttpState>,
    StrictQuery(mut request): StrictQuery<ResultsRequest>,
) -> Result<Response, HttpError> {
    request.limit.get_or_insert(MAX_RESULT_ROWS);
    let report = app.gateway.results().get_results(request).await?;
    let headers =
        [(CONTENT_TYPE, "text/csv; charset=utf-8"), (CONTENT_DISPOSITION, "attachment; filename=results.csv")];
    Ok((headers, report.to_csv()?).into_response())
}
