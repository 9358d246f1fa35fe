//! HTTP/JSON under `/v1`: decode, call the gateway, encode. What is read and written are the types of `docent-api`.
//!
//! | module | owns |
//! |---|---|
//! | [`body`] | request bodies: limits, strict JSON |
//! | [`problem`] | errors as JSON with their status |
//! | [`query`] | query strings |
//! | [`json`] | the gateway's answers as types of `docent-api` |
//! | [`data`] | handlers of events, users, items |
//! | [`ask`] | handlers of queries |
//! | [`admin`] | handlers of cluster, models, jobs, health |
//! | `experiments` | handlers of splits, stored recommendations, outcomes |
//! | [`schema`], [`scenario`], [`schedule`], [`study`] | handlers of these |

mod admin;
pub(crate) mod body;
mod data;
pub(crate) mod error;
mod experiments;
mod json;
mod preconditions;
mod query;
mod recommend;
mod scenario;
mod schedule;
mod schema;
mod study;

use crate::gateway::Gateway;
use crate::transport::origin::is_grpc;
use axum::Router;
use axum::extract::Request;
use axum::extract::rejection::PathRejection;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use docent_types::{Error, ErrorKind};
use error::HttpError;
use std::sync::Arc;

/// Gives the process's metrics in Prometheus' text form.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// State shared by the handlers.
#[derive(Clone)]
struct HttpState {
    gateway: Gateway,
    render_metrics: RenderMetrics,
}

type JsonResult<T> = Result<axum::Json<T>, HttpError>;
type PathSegment<T = String> = Result<axum::extract::Path<T>, PathRejection>;

const GET: MethodFilter = MethodFilter::GET;
const PUT: MethodFilter = MethodFilter::PUT;
const POST: MethodFilter = MethodFilter::POST;
const PATCH: MethodFilter = MethodFilter::PATCH;
const DELETE: MethodFilter = MethodFilter::DELETE;

/// A method of a path, and its handler.
type HttpRoute = (MethodFilter, &'static str, MethodRouter<HttpState>);

fn route<H: Handler<T, HttpState>, T: 'static>(method: MethodFilter, path: &'static str, handler: H) -> HttpRoute {
    (method, path, on(method, handler))
}

/// Routes whose handlers read a query string.
fn routes_with_query_string() -> Vec<HttpRoute> {
    vec![
        route(GET, "/v1/users/{id}/recommendations", recommend::recommendations),
        route(GET, "/v1/users/{id}/recommendations/history", experiments::history),
        route(GET, "/v1/users/{id}/events", data::get_events),
        route(DELETE, "/v1/users/{id}/events", data::delete_events_of_item),
        route(GET, "/v1/items/{id}/similar", recommend::similar),
        route(GET, "/v1/popular", recommend::popular),
        route(GET, "/v1/onboarding", recommend::onboarding),
        route(GET, "/v1/explain/{user}/{item}", recommend::explain),
        route(POST, "/v1/models/{version}", admin::model_action),
        route(GET, "/healthz", admin::healthz),
        route(GET, "/readyz", admin::readyz),
        route(GET, "/metrics", admin::metrics),
    ]
}

/// All others. `?dry_run=true` where nobody looks would be a real run, so a query string is refused.
fn routes_without_query_string() -> Vec<HttpRoute> {
    vec![
        route(POST, "/v1/events", data::post_events),
        route(PUT, "/v1/users", data::put_users),
        route(POST, "/v1/users", data::put_users),
        route(PUT, "/v1/users/{id}", data::put_user),
        route(PATCH, "/v1/users/{id}", data::patch_user),
        route(GET, "/v1/users/{id}", data::get_user),
        route(DELETE, "/v1/users/{id}", data::delete_user),
        route(POST, "/v1/users/{id}/merge", data::merge_user),
        route(PUT, "/v1/users/{id}/consent", data::put_consent),
        route(GET, "/v1/users/{id}/consent", data::get_consent),
        route(PUT, "/v1/users/{id}/blocks", data::put_blocks),
        route(GET, "/v1/users/{id}/blocks", data::get_blocks),
        route(DELETE, "/v1/users/{id}/events/{event_id}", data::delete_event),
        route(PUT, "/v1/items", data::put_items),
        route(POST, "/v1/items", data::put_items),
        route(PATCH, "/v1/items", data::patch_items),
        route(PUT, "/v1/items/{id}", data::put_item),
        route(PATCH, "/v1/items/{id}", data::patch_item),
        route(GET, "/v1/items/{id}", data::get_item),
        route(DELETE, "/v1/items/{id}", data::delete_item),
        route(POST, "/v1/items/{id}", data::item_action),
        route(POST, "/v1/recommend", recommend::recommend),
        route(POST, "/v1/recommend:batch", recommend::recommend_batch),
        route(GET, "/v1/scenarios", scenario::list),
        route(GET, "/v1/scenarios/{name}", scenario::get),
        route(PUT, "/v1/scenarios/{name}", scenario::set),
        route(DELETE, "/v1/scenarios/{name}", scenario::remove),
        route(GET, "/v1/cluster", admin::cluster),
        route(POST, "/v1/placement", admin::change_placement),
        route(GET, "/v1/models", admin::models),
        route(POST, "/v1/models:rollback", admin::rollback),
        route(PUT, "/v1/split", experiments::set_split),
        route(DELETE, "/v1/split", experiments::end_split),
        route(GET, "/v1/outcomes", experiments::outcomes),
        route(GET, "/v1/jobs", admin::jobs),
        route(POST, "/v1/jobs", admin::start_training),
        route(POST, "/v1/jobs/{job}", admin::job_action),
        route(GET, "/v1/imports", admin::imports),
        route(GET, "/v1/schedules", schedule::list),
        route(PUT, "/v1/schedules/{name}", schedule::set),
        route(DELETE, "/v1/schedules/{name}", schedule::remove),
        route(GET, "/v1/schema", schema::get),
        route(PUT, "/v1/schema", schema::put),
        route(GET, "/v1/studies", study::list),
        route(PUT, "/v1/studies/{name}", study::start),
        route(DELETE, "/v1/studies/{name}", study::remove),
        route(GET, "/v1/openapi.json", admin::openapi),
    ]
}

pub(crate) fn router(gateway: Gateway, render_metrics: RenderMetrics) -> Router {
    let of = |routes: Vec<HttpRoute>| {
        routes.into_iter().fold(Router::new(), |router, (_, path, methods)| router.route(path, methods))
    };
    of(routes_without_query_string())
        .route_layer(middleware::from_fn(reject_query_string))
        .merge(of(routes_with_query_string()))
        .route_layer(middleware::from_fn(preconditions::reject_unsupported_if_match))
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(HttpState { gateway, render_metrics })
}

/// Refuses a query string where none is read.
async fn reject_query_string(request: Request, next: Next) -> Result<Response, HttpError> {
    match request.uri().query().filter(|query| !query.is_empty()) {
        None => Ok(next.run(request).await),
        Some(query) => {
            let name = query.split(['=', '&']).next().unwrap_or_default();
            Err(Error::invalid(name, "this path takes no parameters; use the request body").into())
        }
    }
}

/// A path segment's text, percent-decoded.
fn decode_segment<T>(segment: PathSegment<T>) -> Result<T, HttpError> {
    match segment {
        Ok(axum::extract::Path(text)) => Ok(text),
        Err(_) => Err(HttpError::from(Error::invalid("path", "the path is not percent-encoded UTF-8"))),
    }
}

/// Both protocols share the port, and each wants its own kind of no.
async fn not_found(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return tonic::Status::unimplemented("docent.v1.Docent has no such method").into_http::<axum::body::Body>();
    }
    HttpError::from(Error::new(ErrorKind::NotFound, "there is no such path; see the routes under /v1")).into_response()
}

async fn method_not_allowed() -> HttpError {
    let error = Error::invalid("method", "this path does not take this method");
    HttpError::with_status(error, StatusCode::METHOD_NOT_ALLOWED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const METHODS: [(&str, MethodFilter); 5] =
        [("get", GET), ("put", PUT), ("post", POST), ("patch", PATCH), ("delete", DELETE)];

    fn names(routes: Vec<HttpRoute>) -> BTreeSet<(&'static str, String)> {
        let name = |method| METHODS.iter().find(|(_, known)| *known == method).unwrap().0;
        routes.into_iter().map(|(method, path, _)| (name(method), path.to_owned())).collect()
    }

    /// The router has no place for what follows a parameter: `/v1/items/{id}:restore` is a `POST` of `/v1/items/{id}`.
    fn without_action(path: &str) -> String {
        match path.rsplit_once(':') {
            Some((object, _)) if object.ends_with('}') => object.to_owned(),
            _ => path.to_owned(),
        }
    }

    #[test]
    fn the_document_has_every_route_and_no_other() {
        let document = serde_json::to_value(docent_api::document(&[].into_iter().collect())).unwrap();
        let (mut asking_there, mut plain_there) = (BTreeSet::new(), BTreeSet::new());
        for (path, operations) in document["paths"].as_object().unwrap() {
            for (name, operation) in operations.as_object().unwrap() {
                let (method, _) = METHODS.iter().find(|(known, _)| known == name).unwrap();
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                // Probes may say whatever they like.
                let is_asking = !path.starts_with("/v1/") || parameters.clone().any(|one| one["in"] == "query");
                let there = if is_asking { &mut asking_there } else { &mut plain_there };
                there.insert((*method, without_action(path)));
            }
        }
        assert_eq!(names(routes_without_query_string()), plain_there);
        assert_eq!(names(routes_with_query_string()), asking_there);
    }
}
