//! Access control for everything on the query port: authenticates the caller, applies its rate limit, checks its roles,
//! selects its collection and writes the audit record.
//!
//! This happens before a request's body is read, unless `super::collector` had to look for the key there, and also
//! for unknown paths and methods. The HTTP handlers and the gRPC service hold no [`Gateway`] of their own. They get a
//! handle that acts for the caller from [`take_caller_gateway`], so a request that has not passed [`control_access`]
//! cannot be served.

use crate::collection_name::take_collection_name;
use crate::connection_handler::RequestResources;
use crate::forwarding::needs_key;
use crate::http::error::HttpError;
use crate::http::path_without_action;
use crate::origin::is_grpc;
use crate::{request_count, request_span};
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use docent_api::operations::{AccessKind, AuditCategory, Operation, OperationScope, Route};
use docent_gateway::Gateway;
use docent_gateway::admission::request_count::{count_request, metric_code};
use docent_gateway::audit::AuditRecord;
use docent_gateway::identity::browser::permission_denied;
use docent_gateway::identity::principal::{Principal, closed_to_browsers_error};
use docent_proto::convert::error::to_status;
use docent_proto::server::SERVICE_NAME;
use docent_security::api_key::KeyRejection;
use docent_security::oidc::Person;
use docent_types::api_key::{ApiKey, RoleSet};
use docent_types::{CollectionId, CollectionName, Error, ErrorKind, Result};
use hyper::body::Frame;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Interval, MissedTickBehavior};

/// The interval at which the key of a stream is checked while the stream has nothing to send.
const IDLE_STREAM_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The methods of the standard gRPC services, by path.
const STANDARD_GRPC_METHODS: [(&str, Operation); 4] = [
    ("/grpc.health.v1.Health/Check", Operation::CheckHealth),
    ("/grpc.health.v1.Health/Watch", Operation::CheckHealth),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Operation::Reflect),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Operation::Reflect),
];

/// The configuration of [`control_access`].
pub(crate) struct AccessPolicy {
    /// The node's own handle, from which the callers' handles are derived.
    gateway: Gateway,
    are_keys_required: bool,
    /// The operation of each HTTP method and path template.
    http_operations: BTreeMap<(&'static str, &'static str), Operation>,
    /// The operation of each gRPC path.
    grpc_operations: BTreeMap<String, Operation>,
}

/// A request that is not served.
struct Refusal {
    error: Error,
    /// The result in the audit log.
    result: &'static str,
    /// The caller's key, if it has proved that it holds one.
    key: Option<Arc<ApiKey>>,
    person: Option<Arc<Person>>,
    /// The collection of the caller's key, or the one to which a person's request is confined.
    collection: Option<CollectionId>,
}

impl Refusal {
    /// Refuses a caller who has been authenticated.
    fn new(principal: &Principal, error: Error) -> Refusal {
        Refusal {
            result: error.kind.name(),
            error,
            key: principal.key().cloned(),
            person: principal.person().cloned(),
            collection: principal.key().map_or(principal.own_collection(), |key| key.collection),
        }
    }

    /// Writes the audit record, which names the collection that `gateway` has selected. Returns the error.
    fn record(self, gateway: &Gateway, operation: Option<Operation>, peer: Option<SocketAddr>) -> Error {
        let collection = (!gateway.is_cluster_wide()).then(|| gateway.collection_label().cloned()).flatten();
        let record = AuditRecord {
            key: self.key,
            person: self.person,
            collection,
            operation,
            result: self.result,
            peer,
            target_key: None,
        };
        gateway.audit_log().record(AuditCategory::Refusals, record);
        self.error
    }
}

impl From<KeyRejection> for Refusal {
    fn from(rejection: KeyRejection) -> Refusal {
        Refusal {
            result: rejection.name(),
            key: rejection.key().cloned(),
            person: rejection.person().cloned(),
            collection: rejection.key().and_then(|key| key.collection),
            error: rejection.into(),
        }
    }
}

impl AccessPolicy {
    /// Creates the policy of a port. Unless `are_keys_required`, a request without a key has the roles of `gateway`,
    /// if no proxy has forwarded it.
    pub(crate) fn new(gateway: Gateway, are_keys_required: bool) -> AccessPolicy {
        let mut http_operations = BTreeMap::new();
        for route in Route::ALL {
            let spec = route.spec();
            let earlier =
                http_operations.insert((spec.method.as_str(), path_without_action(spec.path)), route.operation());
            assert!(
                earlier.is_none_or(|earlier| earlier.permission() == route.operation().permission()),
                "actions on the same object share one handler, so they must have the same permission: {route:?}"
            );
        }

        let mut grpc_operations = BTreeMap::new();
        for (path, operation) in STANDARD_GRPC_METHODS {
            grpc_operations.insert(path.to_owned(), operation);
        }
        for operation in Operation::ALL {
            for method in operation.rpcs() {
                grpc_operations.insert(format!("/{SERVICE_NAME}/{method}"), *operation);
            }
        }
        AccessPolicy { gateway, are_keys_required, http_operations, grpc_operations }
    }

    /// Returns the operation that the router has chosen, or `None` for an unknown path or method.
    fn find_operation(&self, request: &Request) -> Option<Operation> {
        if let Some(operation) = self.grpc_operations.get(request.uri().path()) {
            return Some(*operation);
        }
        let template = request.extensions().get::<MatchedPath>()?.as_str();
        // The router serves `HEAD` with the handler of `GET`.
        let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
        self.http_operations.get(&(method, template)).copied()
    }

    /// Returns the handle that acts for the caller in the request's collection, if it may use `operation` now.
    async fn admit_caller(&self, request: &mut Request, operation: Option<Operation>) -> Result<Gateway, Refusal> {
        let named = take_collection_name(request);
        let headers = request.headers();
        let caller = self.gateway.for_request(self.identify_caller(headers, &named, operation).await?);
        let Some(operation) = operation.filter(|operation| acts_in_collection(*operation)) else { return Ok(caller) };
        let selected = async {
            let selected = caller.clone().select_collection(named?.as_ref()).await?;
            selected.check_not_dropped(operation)?;
            Ok(selected)
        };
        let selected = selected.await.map_err(|error| Refusal::new(caller.principal(), error))?;
        if let Err(error) = selected.check_request_rate(operation).await {
            return Err(Refusal { result: "rate_limited", ..Refusal::new(caller.principal(), error) });
        }
        Ok(selected)
    }

    /// Audits and counts a refusal, under the collection of its key if that has one. Returns its error.
    fn record_refusal(&self, refusal: Refusal, operation: Option<Operation>, peer: Option<SocketAddr>) -> Error {
        let own_collection = refusal.collection.and_then(|id| self.gateway.in_collection(id).ok());
        let error = refusal.record(own_collection.as_ref().unwrap_or(&self.gateway), operation, peer);
        match (operation, own_collection) {
            (Some(operation), Some(gateway)) => gateway.count_refusal(operation, &error),
            (Some(operation), None) => count_request(operation.name(), metric_code(&error)),
            (None, _) => {}
        }
        error
    }

    /// Identifies the caller, and checks its origin, rate limit and roles.
    async fn identify_caller(
        &self,
        headers: &HeaderMap,
        named: &Result<Option<CollectionName>>,
        operation: Option<Operation>,
    ) -> Result<Principal, Refusal> {
        let authenticator = self.gateway.authenticator();
        let is_public = operation.is_some_and(|operation| operation.permission().roles.is_none());
        let authorization = headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes);

        let mut authenticated = authenticator.authenticate(authorization);
        if !is_public && authenticated.as_ref().is_err_and(KeyRejection::may_be_new_key) {
            // The future is boxed, so that it does not enlarge that of every other request.
            authenticated = Box::pin(authenticator.wait_for_new_key(authorization)).await;
        } else if !is_public && authenticated.as_ref().is_err_and(KeyRejection::may_be_new_provider_key) {
            authenticated = Box::pin(authenticator.wait_for_provider_key(authorization)).await;
        }
        let mut principal = match authenticated {
            Ok(principal) => principal,
            Err(KeyRejection::Missing) if !needs_key(self.are_keys_required, headers) => {
                Principal::new(self.gateway.principal().roles)
            }
            // A health check must not fail because the key of its client has expired.
            Err(_) if is_public => Principal::new(RoleSet::default()),
            Err(rejection) => return Err(rejection.into()),
        };
        if is_public {
            return Ok(principal);
        }

        // This precedes the rate limit, so that a foreign page cannot use up the limit through its visitors.
        if let Some(key) = principal.browser_key()
            && let Err(error) = check_browser_call(key, headers, operation)
        {
            return Err(Refusal::new(&principal, error));
        }
        if let Some(key) = principal.key()
            && let Err(error) = authenticator.record_request(key, operation)
        {
            return Err(Refusal { result: "rate_limited", ..Refusal::new(&principal, error) });
        }
        if principal.person().is_some()
            && let Some(operation) = operation
        {
            let named = named.clone().map_err(|error| Refusal::new(&principal, error))?;
            let metadata = self.gateway.newest_metadata();
            if let Err(error) = principal.apply_collection_roles(&metadata.collections, named.as_ref(), operation) {
                return Err(Refusal::new(&principal, error));
            }
        }
        if let Some(operation) = operation
            && let Err(error) = principal.check_roles(operation)
        {
            return Err(Refusal::new(&principal, error));
        }
        Ok(principal)
    }
}

/// Returns false for the operations that ignore the name of a collection.
fn acts_in_collection(operation: Operation) -> bool {
    let permission = operation.permission();
    permission.roles.is_some() && permission.scope != OperationScope::Cluster
}

/// Checks that a call with the credential of a browser comes from one of its key's origins, and has a known route.
fn check_browser_call(key: &ApiKey, headers: &HeaderMap, operation: Option<Operation>) -> Result<()> {
    if operation.is_none() {
        return Err(closed_to_browsers_error());
    }
    let origins = &key.scope.origins;
    let is_allowed_origin = match headers.get(header::ORIGIN) {
        Some(origin) => origins.iter().any(|allowed| allowed == origin),
        // Browsers send no `Origin` with a `GET` to the page's own origin, where a proxy may serve Docent.
        None => headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin"),
    };
    if origins.is_empty() || is_allowed_origin {
        return Ok(());
    }
    let message = format!("key {} is limited to certain origins, and the Origin header names none of them", key.id);
    Err(permission_denied("origin", message))
}

/// The extension that carries the caller's handle to the handler of its request.
#[derive(Clone)]
struct CallerGateway(Gateway);

/// The extension that tells a handler whether its port refuses requests without a key.
#[derive(Clone, Copy)]
pub(crate) struct AreKeysRequired(pub(crate) bool);

/// Returns the handle that acts for the caller of `request`.
///
/// # Errors
/// `Internal` if the request has not passed [`control_access`].
pub(crate) fn take_caller_gateway(request: &mut Request) -> Result<Gateway> {
    match request.extensions_mut().remove::<CallerGateway>() {
        Some(CallerGateway(gateway)) => Ok(gateway),
        None => Err(Error::new(ErrorKind::Internal, "the request reached its handler without access control")),
    }
}

/// Middleware that serves a request only if its caller may make it.
pub(crate) async fn control_access(
    State(policy): State<Arc<AccessPolicy>>,
    mut request: Request,
    next: Next,
) -> Response {
    let operation = policy.find_operation(&request);
    let peer = request.extensions().get::<Arc<RequestResources>>().map(|resources| resources.peer_addr);
    let caller = match policy.admit_caller(&mut request, operation).await {
        Ok(caller) => caller,
        Err(refusal) => return refusal_response(&request, policy.record_refusal(refusal, operation, peer)),
    };

    request.extensions_mut().insert(CallerGateway(caller.clone()));
    if matches!(operation, Some(Operation::GetCaller | Operation::GetOpenApi)) {
        let are_keys_required = needs_key(policy.are_keys_required, request.headers());
        request.extensions_mut().insert(AreKeysRequired(are_keys_required));
    }
    let is_stream = operation.is_some_and(|operation| operation.permission().kind == AccessKind::Stream);
    let mut call = AuditedCall { caller: &caller, operation, peer, outcome: CallOutcome::Abandoned };
    let span = request_span::start(&caller, operation, request.headers());
    let response = span.scope(next.run(request)).await;
    request_span::finish(span, &response);
    call.outcome = request_count::error_kind(&response).map_or(CallOutcome::Succeeded, CallOutcome::Failed);
    drop(call);

    let can_lose_access = caller.principal().has_credential() || !caller.collection_id().is_default();
    if is_stream && can_lose_access && is_grpc(response.headers()) {
        let mut idle_checks = tokio::time::interval(IDLE_STREAM_CHECK_INTERVAL);
        idle_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        return response.map(|body| Body::new(KeyCheckedStream { body, caller, operation, peer, idle_checks }));
    }
    response
}

fn refusal_response(request: &Request, error: Error) -> Response {
    if is_grpc(request.headers()) {
        return to_status(error).into_http();
    }
    let mut response = HttpError::from(error).into_response();
    // An HTTP/1 connection cannot be reused while a body is unread, and a client's pool has to know that.
    if request.version() < Version::HTTP_2 && !request.body().is_end_stream() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// How a call ended.
#[derive(Clone, Copy)]
enum CallOutcome {
    Succeeded,
    Failed(ErrorKind),
    /// The client disconnected or cancelled the call. A write may have been applied nevertheless.
    Abandoned,
}

/// A call in progress. Its audit record is written when it is dropped, so that a client cannot avoid the record by
/// disconnecting before the response.
struct AuditedCall<'a> {
    caller: &'a Gateway,
    /// The operation of the route or gRPC method.
    operation: Option<Operation>,
    peer: Option<SocketAddr>,
    outcome: CallOutcome,
}

impl Drop for AuditedCall<'_> {
    fn drop(&mut self) {
        let principal = self.caller.principal();
        let operation = principal.audited_operation().or(self.operation);
        let category = match self.outcome {
            CallOutcome::Failed(ErrorKind::Unauthenticated | ErrorKind::PermissionDenied) => {
                Some(AuditCategory::Refusals)
            }
            _ => operation.and_then(|operation| operation.permission().audit),
        };
        let Some(category) = category else { return };

        let result = match self.outcome {
            CallOutcome::Succeeded => "ok",
            CallOutcome::Failed(kind) => kind.name(),
            CallOutcome::Abandoned => "abandoned",
        };
        let selected_collection = self.caller.collection_label().filter(|_| operation.is_some_and(acts_in_collection));
        let record = AuditRecord {
            key: principal.key().cloned(),
            person: principal.person().cloned(),
            collection: principal.audited_collection().or(selected_collection).cloned(),
            operation,
            result,
            peer: self.peer,
            target_key: principal.audited_target_key(),
        };
        self.caller.audit_log().record(category, record);
    }
}

/// The body of a gRPC stream. Once the caller's key has been revoked or has expired, or its collection has been
/// dropped, it ends with an error instead of sending or waiting for another message.
struct KeyCheckedStream {
    body: Body,
    caller: Gateway,
    operation: Option<Operation>,
    peer: Option<SocketAddr>,
    idle_checks: Interval,
}

impl KeyCheckedStream {
    fn check_access(&self) -> Result<(), Refusal> {
        self.caller.principal().check_credential()?;
        let Some(operation) = self.operation else { return Ok(()) };
        self.caller.check_not_dropped(operation).map_err(|error| Refusal::new(self.caller.principal(), error))
    }

    /// Drops the rest of the stream, and returns the trailers that tell the client why.
    fn end_with_refusal(&mut self, refusal: Refusal) -> Result<Frame<Bytes>, axum::Error> {
        self.body = Body::empty();
        let error = refusal.record(&self.caller, self.operation, self.peer);

        let mut trailers = HeaderMap::new();
        to_status(error).add_header(&mut trailers).map_err(axum::Error::new)?;
        Ok(Frame::trailers(trailers))
    }
}

impl HttpBody for KeyCheckedStream {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let will_continue = match &polled {
            Poll::Ready(Some(Ok(frame))) => frame.is_data(),
            Poll::Ready(_) => false,
            Poll::Pending => {
                // Only a tick that is still pending wakes this task for the next check.
                while self.idle_checks.poll_tick(context).is_ready() {}
                true
            }
        };
        if will_continue && let Err(refusal) = self.check_access() {
            return Poll::Ready(Some(self.end_with_refusal(refusal)));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
