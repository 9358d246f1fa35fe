//! Tells the path of an action, such as `/v1/items/{id}:restore`, from that of its object.
//!
//! In axum a parameter extends to the end of its segment, so both have one route, which takes the methods of both.
//! Without this check, `PUT /v1/items/i7:restore` would create an item of that name. An id that does end like an
//! action is written with `%3A`.

use super::body::discard_body;
use super::error::HttpError;
use super::path_without_action;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use docent_api::operations::RouteSpec;
use docent_types::{Error, ErrorKind};
use std::sync::Arc;

/// The actions on one kind of object, and the methods of the object itself.
pub(super) struct ObjectActions {
    /// The ends of the actions' paths, such as `:restore`. Every action is a `POST`.
    suffixes: Vec<&'static str>,
    object_methods: Vec<&'static str>,
}

impl ObjectActions {
    /// Returns the actions on the object with this path, or `None` if `routes` have none.
    pub(super) fn for_path(object_path: &str, routes: &[RouteSpec]) -> Option<ObjectActions> {
        let mut actions = ObjectActions { suffixes: Vec::new(), object_methods: Vec::new() };
        for spec in routes {
            if spec.path == object_path {
                actions.object_methods.push(spec.method.as_str());
            } else if path_without_action(spec.path) == object_path {
                actions.suffixes.push(&spec.path[object_path.len()..]);
            }
        }
        if actions.object_methods.contains(&"GET") {
            actions.object_methods.push("HEAD");
        }
        (!actions.suffixes.is_empty()).then_some(actions)
    }

    fn names_action(&self, request: &Request) -> bool {
        let path = request.uri().path();
        // Some clients encode the whole segment. An object takes no `POST`, so that is unambiguous.
        if request.method() == Method::POST {
            let decoded_path = path.replace("%3A", ":").replace("%3a", ":");
            return self.suffixes.iter().any(|suffix| decoded_path.ends_with(suffix));
        }
        self.suffixes.iter().any(|suffix| path.ends_with(suffix))
    }
}

/// Middleware that allows only `POST` for an action, and only the object's own methods otherwise.
pub(super) async fn check_method(State(actions): State<Arc<ObjectActions>>, request: Request, next: Next) -> Response {
    let allowed_methods = if actions.names_action(&request) { &["POST"] } else { actions.object_methods.as_slice() };
    if allowed_methods.contains(&request.method().as_str()) {
        return next.run(request).await;
    }

    discard_body(request).await;
    let hint = format!("an action is a POST to a path that ends with {}", actions.suffixes.join(" or "));
    if allowed_methods.is_empty() {
        let error = Error::new(ErrorKind::NotFound, format!("there is no such path; {hint}"));
        return HttpError::from(error).into_response();
    }
    let error = Error::invalid("method", format!("this path does not take this method; {hint}"));
    let allow = HeaderValue::try_from(allowed_methods.join(",")).expect("the names of methods are ASCII");
    ([(header::ALLOW, allow)], HttpError::with_status(error, StatusCode::METHOD_NOT_ALLOWED)).into_response()
}
