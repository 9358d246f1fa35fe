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
//! | `data`, `orders` | handlers for events, users, items and orders |
//! | `collector` | handlers for Segment's and RudderStack's SDKs |
//! | `collections` | handlers that create, describe and drop collections |
//! | `comparisons` | handlers for offline comparisons |
//! | `listing` | handlers for pages of items, users and jobs |
//! | `imports` | handlers for imports, uploads and data quality |
//! | `model_uploads` | handlers that import item vectors and rankers, or set the text encoder |
//! | `recommend` | handlers for recommendations |
//! | `results` | handlers for what lists have earned |
//! | `admin` | handlers for the cluster, models, jobs and health |
//! | `audience`, `experiments`, `keys`, `scenario`, `schedule`, `schema`, `study` | handlers for those resources |

mod actions;
mod admin;
mod audience;
pub mod body;
mod collections;
mod collector;
mod comparisons;
mod data;
pub mod error;
mod examples;
mod experiments;
mod idempotency_key;
mod imports;
mod join_tokens;
mod json_types;
mod keys;
mod listing;
mod model_uploads;
mod orders;
mod preconditions;
pub mod query;
pub mod recommend;
mod results;
mod scenario;
mod schedule;
mod schema;
pub mod short_deadline;
mod study;
mod user_export;

use crate::access::take_caller_gateway;
use crate::origin::is_grpc;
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
use docent_gateway::{Gateway, RenderMetrics};
use docent_handlers::collector::body::BodyKind;
use docent_types::{Error, ErrorKind};
use error::HttpError;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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

        let mut service = on(method_filter(spec.method), handler(*route));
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

/// The handler of any route. With one type for all of them, axum's routing code is compiled once.
type RouteHandler = Box<dyn Fn(Request, HttpState) -> BoxFuture<'static, Response> + Send + Sync>;

fn boxed<T: 'static>(handler: impl Handler<T, HttpState, Future = BoxFuture<'static, Response>>) -> RouteHandler {
    Box::new(move |request, state| handler.clone().call(request, state))
}

/// Routes `method` to `handler`, whose state acts for the caller of each request.
fn on(method: MethodFilter, handler: RouteHandler) -> MethodRouter<RenderMetrics> {
    let handler = Arc::new(handler);
    axum::routing::on(method, move |State(render_metrics): State<RenderMetrics>, mut request: Request| async move {
        match take_caller_gateway(&mut request) {
            Ok(gateway) => handler(request, HttpState { gateway, render_metrics }).await,
            Err(error) => HttpError::from(error).into_response(),
        }
    })
}

/// Wraps a handler that reads this node's copy of the cluster metadata, so that its responses state the copy's age.
fn with_metadata_age(handler: RouteHandler) -> RouteHandler {
    Box::new(move |request, app| {
        let age_ms = app.gateway.metadata_age_ms();
        let response = handler(request, app);
        Box::pin(async move {
            let mut response = response.await;
            if let Some(age_ms) = age_ms {
                response.headers_mut().insert(METADATA_AGE_HEADER, age_ms.into());
            }
            response
        })
    })
}

/// Returns the handler of a route.
fn handler(route: Route) -> RouteHandler {
    match route {
        Route::PostEvents => boxed(data::post_events),
        Route::GetUserExport => boxed(user_export::get),
        Route::PostOrders => boxed(orders::ingest),
        Route::GetOrder => boxed(orders::get),
        Route::GetUserEvents => boxed(data::get_events),
        Route::DeleteItemEvents => boxed(data::delete_events_of_item),
        Route::DeleteEvent => boxed(data::delete_event),

        Route::CollectBatch | Route::CollectBatchShort => collector::handler(BodyKind::Batch),
        Route::CollectTrack | Route::CollectTrackShort => collector::handler(BodyKind::Call("track")),
        Route::CollectIdentify | Route::CollectIdentifyShort => collector::handler(BodyKind::Call("identify")),
        Route::CollectAlias | Route::CollectAliasShort => collector::handler(BodyKind::Call("alias")),
        Route::CollectPage | Route::CollectPageShort => collector::handler(BodyKind::Call("page")),
        Route::CollectScreen | Route::CollectScreenShort => collector::handler(BodyKind::Call("screen")),
        Route::CollectGroup | Route::CollectGroupShort => collector::handler(BodyKind::Call("group")),
        Route::GetBrowserSdkSettings => boxed(collector::browser_sdk_settings),

        Route::PutUsers | Route::PostUsers => boxed(data::put_users),
        Route::PutUserVectors => boxed(data::put_user_vectors),
        Route::PutUser => boxed(data::put_user),
        Route::GetUser => boxed(data::get_user),
        Route::ListUsers => boxed(listing::users),
        Route::PatchUser => boxed(data::patch_user),
        Route::DeleteUser => boxed(data::delete_user),
        Route::GetErasureReceipt => boxed(data::get_erasure_receipt),
        Route::GetPurge => boxed(data::get_purge),
        Route::StartPurge => boxed(data::start_purge),
        Route::MergeUser => boxed(data::merge_user),
        Route::GetConsent => boxed(data::get_consent),
        Route::PutConsent => boxed(data::put_consent),
        Route::GetBlocks => boxed(data::get_blocks),
        Route::PutBlocks => boxed(data::put_blocks),

        Route::PutItems | Route::PostItems => boxed(data::put_items),
        Route::PutItem => boxed(data::put_item),
        Route::PatchItems => boxed(data::patch_items),
        Route::PatchItem => boxed(data::patch_item),
        Route::GetItem => boxed(data::get_item),
        Route::ListItems => boxed(listing::items),
        Route::GetItemFields => boxed(listing::item_fields),
        Route::DeleteItem => boxed(data::delete_item),
        Route::TakeDownItem | Route::RestoreItem => boxed(data::item_action),

        Route::Recommend => boxed(recommend::recommend),
        Route::RecommendBatch => boxed(recommend::recommend_batch),
        Route::RecommendRows => boxed(recommend::recommend_rows),
        Route::GetBoughtTogetherItems => boxed(recommend::bought_together),
        Route::GetBuyAgainItems => boxed(recommend::buy_again),
        Route::GetRecommendations => boxed(recommend::recommendations),
        Route::Explain => boxed(recommend::explain),
        Route::ExplainPreview => boxed(recommend::explain_preview),
        Route::PreviewRecommendations => boxed(recommend::preview),
        Route::GetSimilarItems => boxed(recommend::similar),
        Route::GetOnboardingItems => boxed(recommend::onboarding),
        Route::GetPopularItems => boxed(recommend::popular),
        Route::GetTrendingItems => boxed(recommend::trending),

        Route::GetAudience => boxed(audience::get),
        Route::CheckAudience => boxed(audience::check),

        Route::ListScenarios => boxed(scenario::list),
        Route::GetScenario => boxed(scenario::get),
        Route::GetScenarioHistory => boxed(scenario::history),
        Route::PutScenario => boxed(scenario::set),
        Route::DeleteScenario => boxed(scenario::remove),
        Route::GetSchema => boxed(schema::get),
        Route::PutSchema => boxed(schema::put),

        Route::CreateCollection => boxed(collections::create),
        Route::ListCollections => boxed(collections::list),
        Route::GetCollection => boxed(collections::get),
        Route::PatchCollection => boxed(collections::change),
        Route::DropCollection => boxed(collections::drop),
        Route::UndropCollection => boxed(collections::undrop),

        Route::GetCaller => boxed(keys::caller),
        Route::CreateKey => boxed(keys::create),
        Route::ListKeys => boxed(keys::list),
        Route::RevokeKey => boxed(keys::revoke),

        Route::GetJobs => with_metadata_age(boxed(listing::jobs)),
        Route::GetJob => with_metadata_age(boxed(admin::job)),
        Route::ExportExamples => boxed(examples::export),
        Route::StartComparison => boxed(comparisons::start),
        Route::ListComparedUsers => boxed(comparisons::list_users),
        Route::StartTraining => boxed(admin::start_training),
        Route::CancelJob => boxed(admin::cancel_job),
        Route::GetJoinTokens => boxed(join_tokens::list),
        Route::DeleteJoinToken => boxed(join_tokens::revoke),
        Route::GetSchedules => boxed(schedule::list),
        Route::PutSchedule => boxed(schedule::set),
        Route::DeleteSchedule => boxed(schedule::remove),
        Route::GetStudies => boxed(study::list),
        Route::StartStudy => boxed(study::start),
        Route::DeleteStudy => boxed(study::remove),

        Route::GetModels => with_metadata_age(boxed(admin::models)),
        Route::ActivateModel => boxed(admin::activate_model),
        Route::RollbackModel => boxed(admin::rollback),
        Route::StartModelUpload => boxed(model_uploads::start),
        Route::PutModelChunk => boxed(model_uploads::put_chunk),
        Route::ImportModel => boxed(model_uploads::import),
        Route::GetEncoder => boxed(model_uploads::get_encoder),
        Route::PutEncoder => boxed(model_uploads::set_encoder),
        Route::DeleteEncoder => boxed(model_uploads::remove_encoder),
        Route::PostExperiments => boxed(experiments::start),
        Route::PlanExperiment => boxed(experiments::plan),
        Route::GetExperiments => boxed(experiments::list),
        Route::GetExperiment => boxed(experiments::get),
        Route::EndExperiment => boxed(experiments::end),
        Route::RollOutExperiment => boxed(experiments::roll_out),
        Route::DeleteExperiment => boxed(experiments::remove),
        Route::GetRecommendationHistory => boxed(experiments::history),

        Route::GetImports => boxed(imports::list),
        Route::PreviewImport => boxed(imports::preview),
        Route::StartUpload => boxed(imports::start_upload),
        Route::UploadChunk => boxed(imports::upload_chunk),
        Route::UndoImport => boxed(imports::undo),
        Route::GetDataQuality => boxed(imports::data_quality),
        Route::GetResults => boxed(results::json),
        Route::GetResultsCsv => boxed(results::csv),

        Route::FinalizeUpgrade => boxed(admin::finalize_upgrade),
        Route::GetCluster => with_metadata_age(boxed(admin::cluster)),
        Route::GetOverview => boxed(admin::overview),
        Route::ChangePlacement => boxed(admin::change_placement),
        Route::GetOpenApi => boxed(admin::openapi),
        Route::GetHealth => boxed(admin::healthz),
        Route::GetReadiness => boxed(admin::readyz),
        Route::GetMetrics => boxed(admin::metrics),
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
