//! Handlers for lists of items, the rows of a page, and explanations.

use super::body::StrictJson;
use super::error::HttpError;
use super::query::{RecommendParams, parse_user_or_visitor};
use super::{HttpState, JsonResult, PathSegment, decode_segment, short_deadline};
use crate::groups::HandlerGroups;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::recommendations;
use docent_api::rules::Scenario;
use docent_proto::convert::{parse_item_ids, query};
use docent_runtime::threads::block_in_place_if;
use docent_types::list_kind::{ListKind, SubjectFields};
use docent_types::query::{PopularityScope, QuerySubject, RecommendRequest, RecommendResponse, RowsRequest};
use docent_types::rules::BusinessRules;
use docent_types::{ItemId, UserId};

/// Responses with more items are encoded off the async threads, because encoding them would delay other requests.
const MAX_INLINE_ENCODED_ITEMS: usize = 64;

fn to_json_response(app: &HttpState, response: RecommendResponse) -> Response {
    let schema = app.gateway.current_schema();
    block_in_place_if(response.items.len() > MAX_INLINE_ENCODED_ITEMS, || {
        let list = recommendations::RecommendResponse::new(response, &schema.attributes.items);
        // `axum::Json` writes to a `BytesMut`, which costs a call for every quote and comma.
        match serde_json::to_vec(&list) {
            Ok(body) => ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], body).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    })
}

async fn serve_list(app: &HttpState, request: RecommendRequest) -> Result<Response, HttpError> {
    let response =
        short_deadline::run(app, request.deadline_ms, app.gateway.recommendations().recommend(request)).await?;
    Ok(to_json_response(app, response))
}

pub fn to_recommend_request(body: recommendations::RecommendRequest) -> docent_types::Result<RecommendRequest> {
    to_request_with_draft(body, None)
}

/// Converts a request. The `draft` of a preview takes the place of the scenario that it names.
fn to_request_with_draft(
    mut body: recommendations::RecommendRequest,
    draft: Option<Scenario>,
) -> docent_types::Result<RecommendRequest> {
    if let Some(field) = body.reserved_field() {
        return Err(query::reserved_field_error(field));
    }
    let rules = body.take_rules();
    let page_item_id = body.item_id.map(ItemId::new).transpose()?;
    let subject_fields = SubjectFields {
        list: body.list.unwrap_or_default(),
        has_scenario: body.scenario.is_some() || draft.is_some(),
        user_id: parse_user_or_visitor(body.user_id, body.session_id.as_deref())?,
        item_id: page_item_id.clone(),
        item_ids: body.item_ids.map(|ids| parse_item_ids("item_ids", ids)).transpose()?,
        events: body.events.map(|events| events.into_iter().map(Into::into).collect()),
        user_vector: body.user_vector.map(Into::into),
        event_types: body.event_types,
        category: body.category.map(query::validate_category).transpose()?,
        text: body.text,
        values: body.values.map(Into::into),
    };
    let RecommendRequest { subject, values, viewer, user_vector, .. } = subject_fields.into_request()?;

    Ok(RecommendRequest {
        subject,
        values,
        viewer,
        pending_events: body.pending_events.into_iter().flatten().map(Into::into).collect(),
        page_item_id,
        product_stand_ins: Vec::new(),
        used_source_ids: Vec::new(),
        user_vector,
        at_ms: body.at.map(|time| time.0),
        scenario: if draft.is_some() { None } else { body.scenario },
        draft_scenario: draft.map(BusinessRules::from).map(Box::new),
        rules,
        context: body.context,
        candidates: body.candidates.map(|ids| parse_item_ids("candidates", ids)).transpose()?,
        candidate_scores: body.candidate_scores,
        exclude_ids: query::parse_exclude_ids(body.exclude_ids)?,
        cursor: body.cursor,
        explain: body.explain,
        features: body.features,
        profile: body.profile,
        deadline_ms: body.deadline_ms,
        session: body.session,
    })
}

pub(super) async fn recommend(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<recommendations::RecommendRequest>,
) -> Result<Response, HttpError> {
    serve_list(&app, to_recommend_request(body)?).await
}

pub(super) async fn recommend_batch(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<recommendations::RecommendBatchRequest>,
) -> Result<Response, HttpError> {
    let results = app
        .gateway
        .recommendations()
        .recommend_batch(body.queries.into_iter().map(to_recommend_request).collect())
        .await?;
    Ok(results_to_json_response(&app, results))
}

pub(super) async fn recommend_rows(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<recommendations::RecommendRowsRequest>,
) -> Result<Response, HttpError> {
    let mut rows = Vec::with_capacity(body.rows.len());
    for mut row in body.rows {
        row.user_id = row.user_id.or_else(|| body.user_id.clone());
        row.session_id = row.session_id.or_else(|| body.session_id.clone());
        rows.push(to_recommend_request(row));
    }
    let page = RowsRequest {
        user_id: parse_user_or_visitor(body.user_id, body.session_id.as_deref())?,
        rows,
        at_ms: body.at.map(|time| time.0),
        context: body.context,
        session: body.session,
        deadline_ms: body.deadline_ms,
    };
    Ok(results_to_json_response(&app, app.gateway.recommendations().recommend_rows(page).await?))
}

fn results_to_json_response(app: &HttpState, results: Vec<docent_types::Result<RecommendResponse>>) -> Response {
    let item_count: usize = results.iter().flatten().map(|response| response.items.len()).sum();
    let schema = app.gateway.current_schema();
    let results =
        results.into_iter().map(|result| recommendations::RecommendResult::new(result, &schema.attributes.items));
    block_in_place_if(item_count > MAX_INLINE_ENCODED_ITEMS, || {
        axum::Json(recommendations::RecommendBatchResponse { results: results.collect() }).into_response()
    })
}

pub(super) async fn recommendations(
    State(app): State<HttpState>,
    path: PathSegment,
    params: RecommendParams,
) -> Result<Response, HttpError> {
    let subject = QuerySubject::User(UserId::new(decode_segment(path)?)?);
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn bought_together(
    State(app): State<HttpState>,
    path: PathSegment,
    params: RecommendParams,
) -> Result<Response, HttpError> {
    let subject = QuerySubject::BoughtTogether(vec![ItemId::new(decode_segment(path)?)?]);
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn buy_again(
    State(app): State<HttpState>,
    path: PathSegment,
    params: RecommendParams,
) -> Result<Response, HttpError> {
    let subject =
        QuerySubject::for_own_items(ListKind::BuyAgain, UserId::new(decode_segment(path)?)?, params.event_types())?;
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn similar(
    State(app): State<HttpState>,
    path: PathSegment,
    params: RecommendParams,
) -> Result<Response, HttpError> {
    let subject = QuerySubject::Similar(ItemId::new(decode_segment(path)?)?);
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn popular(State(app): State<HttpState>, params: RecommendParams) -> Result<Response, HttpError> {
    let subject = QuerySubject::Popular(PopularityScope { category: params.category()?, is_trending: false });
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn trending(State(app): State<HttpState>, params: RecommendParams) -> Result<Response, HttpError> {
    let subject = QuerySubject::Popular(PopularityScope { category: params.category()?, is_trending: true });
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn onboarding(State(app): State<HttpState>, params: RecommendParams) -> Result<Response, HttpError> {
    let subject = QuerySubject::Onboarding(params.user_id().map(UserId::new).transpose()?);
    serve_list(&app, params.into_request(subject)?).await
}

pub(super) async fn explain(
    State(app): State<HttpState>,
    path: PathSegment<(String, String)>,
    params: RecommendParams,
) -> JsonResult<recommendations::Explanation> {
    let (user, item) = decode_segment(path)?;
    let request = params.into_request(QuerySubject::User(UserId::new(user)?))?;
    let item_id = ItemId::new(item)?;
    let explanation =
        short_deadline::run(&app, request.deadline_ms, app.gateway.recommendations().explain(request, item_id)).await?;
    let schema = app.gateway.current_schema();
    Ok(axum::Json(recommendations::Explanation::new(explanation, &schema.attributes.items)))
}

pub(super) async fn preview(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<recommendations::PreviewRequest>,
) -> Result<Response, HttpError> {
    let request = to_request_with_draft(body.request, body.draft)?;
    let deadline_ms = request.deadline_ms;
    let query = app.gateway.recommendations().preview(request, body.version, body.as_browser);
    let response = short_deadline::run(&app, deadline_ms, query).await?;
    Ok(to_json_response(&app, response))
}

pub(super) async fn explain_preview(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<recommendations::ExplainPreviewRequest>,
) -> JsonResult<recommendations::Explanation> {
    let request = to_request_with_draft(body.request, body.draft)?;
    let deadline_ms = request.deadline_ms;
    let query = app.gateway.recommendations().explain_preview(request, body.version, body.as_browser, body.item_id);
    let explanation = short_deadline::run(&app, deadline_ms, query).await?;
    let schema = app.gateway.current_schema();
    Ok(axum::Json(recommendations::Explanation::new(explanation, &schema.attributes.items)))
}
