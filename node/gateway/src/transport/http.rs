//! The HTTP/JSON API. Each handler decodes a request into the types of `docent-api`, calls the gateway and encodes the
//! result.
//!
//! The router is built from the table in [`docent_api::operations`]. This module only assigns a handler to each route.
//!
//! | module | responsibility |
//! |---|---|
//! | `body`, `query`, `preconditions` | extractors for strict JSON bodies, query strings and `If-Match` |
//! | `actions`, `json_types` | the methods of actions, and the objects and integers of JSON Schema |
//! | `error`, `json` | conversion of errors and results into responses |
//! | `short_deadline` | the status of a list that misses a very short deadline |
//! | `data` | handlers for events, users and items |
//! | `collector` | handlers for Segment's and RudderStack's SDKs |
//! | `listing` | handlers for pages of items, users and jobs |
//! | `imports` | handlers for imports, uploads and data quality |
//! | `recommend` | handlers for recommendations |
//! | `admin` | handlers for the cluster, models, jobs and health |
//! | `audience`, `experiments`, `keys`, `scenario`, `schedule`, `schema`, `study` | handlers for those resources |

mod actions;
mod admin;
mod audience;
pub(crate) mod body;
mod collector;
mod data;
pub(crate) mod error;
mod experiments;
mod imports;
mod join_tokens;
mod json;
mod json_types;
mod keys;
mod listing;
mod preconditions;
mod query;
mod recommend;
#[cfg(test)]
mod request_option_tests;
mod scenario;
mod schedule;
mod schema;
mod short_deadline;
mod study;
mod user_export;

use crate::collector::BodyKind;
use crate::gateway::Gateway;
use crate::transport::access::take_caller_gateway;
use crate::transport::origin::is_grpc;
use actions::ObjectActions;
use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter};
use body::discard_body;
use docent_api::operations::{HttpMethod, Route, RouteSpec};
use docent_types::{Error, ErrorKind};
use error::HttpError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Renders the process's metrics in the Prometheus text format.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// The response header with the milliseconds since the coordinators last confirmed this node's cluster metadata.
const METADATA_AGE_HEADER: &str = "docent-metadata-age-ms";

/// The state of a handler, which is built for each request.
#[derive(Clone)]
struct HttpState {
    /// The handle that acts for the caller.
    gateway: Gateway,
    render_metrics: RenderMetrics,
}

type JsonResult<T> = Result<axum::Json<T>, HttpError>;
type PathSegment<T = String> = Result<axum::extract::Path<T>, PathRejection>;

/// Builds the router for all routes in the table of operations.
pub(crate) fn router(render_metrics: RenderMetrics) -> Router {
    let mut services: BTreeMap<&str, MethodRouter<RenderMetrics>> = BTreeMap::new();
    let mut registered = BTreeSet::new();
    let specs: Vec<RouteSpec> = Route::ALL.iter().map(|route| route.spec()).collect();
    for (route, spec) in Route::ALL.iter().zip(&specs) {
        let path = path_without_action(spec.path);
        // Actions on the same object, such as `:take-down` and `:restore`, share one handler.
        if !registered.insert((spec.method, path)) {
            continue;
        }

        let mut service = handler(*route, method_filter(spec.method));
        if !spec.accepts_query_string() {
            service = service.route_layer(middleware::from_fn(reject_query_string));
        }
        if spec.accepts_if_match {
            service = service.route_layer(middleware::from_fn(preconditions::check_if_match));
        } else {
            service = service.route_layer(middleware::from_fn(preconditions::reject_if_match));
        }
        let other_methods = services.remove(path).unwrap_or_default();
        services.insert(path, other_methods.merge(service));
    }

    let mut router = Router::new();
    for (path, service) in services {
        let mut service = service.fallback(method_not_allowed);
        if let Some(actions) = ObjectActions::for_path(path, &specs) {
            service = service.layer(middleware::from_fn_with_state(Arc::new(actions), actions::check_method));
        }
        router = router.route(path, service);
    }
    router.fallback(not_found).with_state(render_metrics)
}

/// Routes `method` to `handler`, whose state acts for the caller of each request.
fn on<T: 'static>(method: MethodFilter, handler: impl Handler<T, HttpState>) -> MethodRouter<RenderMetrics> {
    axum::routing::on(method, move |State(render_metrics): State<RenderMetrics>, mut request: Request| async move {
        match take_caller_gateway(&mut request) {
            Ok(gateway) => handler.call(request, HttpState { gateway, render_metrics }).await,
            Err(error) => HttpError::from(error).into_response(),
        }
    })
}

/// Like [`on`], for a handler that reads this node's copy of the cluster metadata. Its responses state the copy's age.
fn on_metadata_read<T: 'static>(
    method: MethodFilter,
    handler: impl Handler<T, HttpState>,
) -> MethodRouter<RenderMetrics> {
    on(method, move |State(app): State<HttpState>, request: Request| async move {
        let age_ms = app.gateway.metadata_age_ms();
        let mut response = handler.call(request, app).await;
        if let Some(age_ms) = age_ms {
            response.headers_mut().insert(METADATA_AGE_HEADER, age_ms.into());
        }
        response
    })
}

/// Returns the handler of a route.
fn handler(route: Route, method: MethodFilter) -> MethodRouter<RenderMetrics> {
    match route {
        Route::PostEvents => on(method, data::post_events),
        Route::GetUserExport => on(method, user_export::get),
        Route::GetUserEvents => on(method, data::get_events),
        Route::DeleteItemEvents => on(method, data::delete_events_of_item),
        Route::DeleteEvent => on(method, data::delete_event),

        Route::CollectBatch | Route::CollectBatchShort => collector::route(method, BodyKind::Batch),
        Route::CollectTrack | Route::CollectTrackShort => collector::route(method, BodyKind::Call("track")),
        Route::CollectIdentify | Route::CollectIdentifyShort => collector::route(method, BodyKind::Call("identify")),
        Route::CollectAlias | Route::CollectAliasShort => collector::route(method, BodyKind::Call("alias")),
        Route::CollectPage | Route::CollectPageShort => collector::route(method, BodyKind::Call("page")),
        Route::CollectScreen | Route::CollectScreenShort => collector::route(method, BodyKind::Call("screen")),
        Route::CollectGroup | Route::CollectGroupShort => collector::route(method, BodyKind::Call("group")),
        Route::GetBrowserSdkSettings => on(method, collector::browser_sdk_settings),

        Route::PutUsers | Route::PostUsers => on(method, data::put_users),
        Route::PutUser => on(method, data::put_user),
        Route::GetUser => on(method, data::get_user),
        Route::ListUsers => on(method, listing::users),
        Route::PatchUser => on(method, data::patch_user),
        Route::DeleteUser => on(method, data::delete_user),
        Route::GetErasureReceipt => on(method, data::get_erasure_receipt),
        Route::GetPurge => on(method, data::get_purge),
        Route::StartPurge => on(method, data::start_purge),
        Route::MergeUser => on(method, data::merge_user),
        Route::GetConsent => on(method, data::get_consent),
        Route::PutConsent => on(method, data::put_consent),
        Route::GetBlocks => on(method, data::get_blocks),
        Route::PutBlocks => on(method, data::put_blocks),

        Route::PutItems | Route::PostItems => on(method, data::put_items),
        Route::PutItem => on(method, data::put_item),
        Route::PatchItems => on(method, data::patch_items),
        Route::PatchItem => on(method, data::patch_item),
        Route::GetItem => on(method, data::get_item),
        Route::ListItems => on(method, listing::items),
        Route::DeleteItem => on(method, data::delete_item),
        Route::TakeDownItem | Route::RestoreItem => on(method, data::item_action),

        Route::Recommend => on(method, recommend::recommend),
        Route::RecommendBatch => on(method, recommend::recommend_batch),
        Route::RecommendRows => on(method, recommend::recommend_rows),
        Route::GetBoughtTogetherItems => on(method, recommend::bought_together),
        Route::GetBuyAgainItems => on(method, recommend::buy_again),
        Route::GetRecommendations => on(method, recommend::recommendations),
        Route::Explain => on(method, recommend::explain),
        Route::ExplainPreview => on(method, recommend::explain_preview),
        Route::PreviewRecommendations => on(method, recommend::preview),
        Route::GetSimilarItems => on(method, recommend::similar),
        Route::GetOnboardingItems => on(method, recommend::onboarding),
        Route::GetPopularItems => on(method, recommend::popular),
        Route::GetTrendingItems => on(method, recommend::trending),

        Route::GetAudience => on(method, audience::get),
        Route::CheckAudience => on(method, audience::check),

        Route::ListScenarios => on(method, scenario::list),
        Route::GetScenario => on(method, scenario::get),
        Route::PutScenario => on(method, scenario::set),
        Route::DeleteScenario => on(method, scenario::remove),
        Route::GetSchema => on(method, schema::get),
        Route::PutSchema => on(method, schema::put),

        Route::GetCaller => on(method, keys::caller),
        Route::CreateKey => on(method, keys::create),
        Route::ListKeys => on(method, keys::list),
        Route::RevokeKey => on(method, keys::revoke),

        Route::GetJobs => on_metadata_read(method, listing::jobs),
        Route::GetJob => on_metadata_read(method, admin::job),
        Route::StartTraining => on(method, admin::start_training),
        Route::CancelJob => on(method, admin::cancel_job),
        Route::GetJoinTokens => on(method, join_tokens::list),
        Route::DeleteJoinToken => on(method, join_tokens::revoke),
        Route::GetSchedules => on(method, schedule::list),
        Route::PutSchedule => on(method, schedule::set),
        Route::DeleteSchedule => on(method, schedule::remove),
        Route::GetStudies => on(method, study::list),
        Route::StartStudy => on(method, study::start),
        Route::DeleteStudy => on(method, study::remove),

        Route::GetModels => on_metadata_read(method, admin::models),
        Route::ActivateModel => on(method, admin::activate_model),
        Route::RollbackModel => on(method, admin::rollback),
        Route::PostExperiments => on(method, experiments::start),
        Route::GetExperiments => on(method, experiments::list),
        Route::GetExperiment => on(method, experiments::get),
        Route::EndExperiment => on(method, experiments::end),
        Route::DeleteExperiment => on(method, experiments::remove),
        Route::GetRecommendationHistory => on(method, experiments::history),

        Route::GetImports => on(method, imports::list),
        Route::PreviewImport => on(method, imports::preview),
        Route::StartUpload => on(method, imports::start_upload),
        Route::UploadChunk => on(method, imports::upload_chunk),
        Route::GetDataQuality => on(method, imports::data_quality),

        Route::FinalizeUpgrade => on(method, admin::finalize_upgrade),
        Route::GetCluster => on_metadata_read(method, admin::cluster),
        Route::GetOverview => on(method, admin::overview),
        Route::ChangePlacement => on(method, admin::change_placement),
        Route::GetOpenApi => on(method, admin::openapi),
        Route::GetHealth => on(method, admin::healthz),
        Route::GetReadiness => on(method, admin::readyz),
        Route::GetMetrics => on(method, admin::metrics),
    }
}

fn method_filter(method: HttpMethod) -> MethodFilter {
    match method {
        HttpMethod::Get => MethodFilter::GET,
        HttpMethod::Put => MethodFilter::PUT,
        HttpMethod::Post => MethodFilter::POST,
        HttpMethod::Patch => MethodFilter::PATCH,
        HttpMethod::Delete => MethodFilter::DELETE,
    }
}

/// Removes an action that follows a parameter, as in `/v1/items/{id}:restore`.
///
/// In axum a parameter extends to the end of its segment, so the handler receives `i7:restore` and splits it.
pub(crate) fn path_without_action(path: &str) -> &str {
    match path.rsplit_once(':') {
        Some((object_path, _action)) if object_path.ends_with('}') => object_path,
        _ => path,
    }
}

/// Middleware for routes without query parameters. Ignoring `?dry_run=true`, for example, would perform a real write.
async fn reject_query_string(request: Request, next: Next) -> Result<Response, HttpError> {
    match request.uri().query().filter(|query| !query.is_empty()) {
        None => Ok(next.run(request).await),
        Some(query) => {
            let name = query.split(['=', '&']).next().unwrap_or_default();
            let error = Error::invalid(name, "this path takes no parameters; use the request body");
            discard_body(request).await;
            Err(error.into())
        }
    }
}

/// Returns the percent-decoded value of the path's parameters.
fn decode_segment<T>(segment: PathSegment<T>) -> Result<T, HttpError> {
    match segment {
        Ok(axum::extract::Path(text)) => Ok(text),
        Err(_) => Err(HttpError::from(Error::invalid("path", "the path is not percent-encoded UTF-8"))),
    }
}

/// Responds to an unknown path in the protocol of the request, since HTTP and gRPC share the port.
async fn not_found(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return tonic::Status::unimplemented("docent.v1.Docent has no such method").into_http::<axum::body::Body>();
    }
    HttpError::from(Error::new(ErrorKind::NotFound, "there is no such path; see the routes under /v1")).into_response()
}

async fn method_not_allowed(request: Request) -> HttpError {
    discard_body(request).await;
    let error = Error::invalid("method", "this path does not take this method");
    HttpError::with_status(error, StatusCode::METHOD_NOT_ALLOWED)
}
