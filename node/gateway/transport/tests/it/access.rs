//! Tests access control where timing or the content of a request matters. The permission matrix, which covers every
//! operation, runs on real processes.

use crate::fake_cluster::*;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::Request;
use docent_gateway::identity::principal::Principal;
use docent_security::api_key::ApiKeySecret;
use docent_transport::{HandlerGroups, ListenScope};
use docent_types::api_key::{ApiKeySpec, Role, RoleSet};
use docent_types::metadata::ClusterMetadata;
use docent_types::user::{Consent, User};
use docent_types::{ErrorKind, UserId};
use futures::{FutureExt, stream};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tower::ServiceExt;

/// A query port that knows one key.
struct PortWithKey {
    router: Router,
    authorization: String,
    metadata: watch::Sender<Arc<ClusterMetadata>>,
}

impl PortWithKey {
    fn new(scope: ListenScope, roles: &[Role]) -> PortWithKey {
        let fake = FakeCluster::new();
        let secret = ApiKeySecret::generate().unwrap();
        let spec = ApiKeySpec { roles: RoleSet::of(roles), ..ApiKeySpec::default() };
        let key = spec.into_key(secret.id(), secret.hash(), 0).unwrap();
        fake.state().metadata.api_keys.insert(key.id, Arc::new(key));

        let (metadata, receiver) = watch::channel(Arc::new(fake.state().metadata.clone()));
        let gateway = fake.gateway_watching(settings(), receiver);
        gateway.drain();
        let router = docent_transport::service(gateway, Arc::new(String::new), scope);
        PortWithKey { router, authorization: format!("Bearer {}", secret.reveal()), metadata }
    }

    fn revoke_key(&self) {
        self.metadata.send_modify(|metadata| {
            for key in Arc::make_mut(metadata).api_keys.values_mut() {
                Arc::make_mut(key).revoked_ms = Some(0);
            }
        });
    }

    /// Sends a request, and returns the status and the body. `request_line` is a method and a path.
    async fn send(&self, authorization: Option<&str>, request_line: &str, body: impl Into<Body>) -> (u16, Bytes) {
        let (method, path) = request_line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path);
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization);
        }
        let response = self.router.clone().oneshot(request.body(body.into()).unwrap()).await.unwrap();
        (response.status().as_u16(), axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap())
    }

    async fn status_with_key(&self, request_line: &str, body: impl Into<Body>) -> u16 {
        self.send(Some(&self.authorization), request_line, body).await.0
    }
}

fn endless_body() -> Body {
    Body::from_stream(stream::pending::<Result<Bytes, Infallible>>())
}

#[tokio::test]
async fn a_network_port_refuses_a_request_without_reading_its_body() {
    let port = PortWithKey::new(ListenScope::Network, &[Role::Query]);
    assert_eq!(port.send(None, "POST /v1/events", endless_body()).now_or_never().unwrap().0, 401);
    assert_eq!(port.status_with_key("POST /v1/events", endless_body()).now_or_never(), Some(403));
}

#[tokio::test]
async fn a_loopback_port_requires_a_key_by_default() {
    let gateway = FakeCluster::new().gateway_with(docent_gateway::GatewaySettings::default());
    let router = docent_transport::service(gateway, Arc::new(String::new), ListenScope::Loopback);
    let request = Request::get("/v1/users/ann").body(Body::empty()).unwrap();
    assert_eq!(router.oneshot(request).await.unwrap().status(), 401);
}

#[tokio::test]
async fn a_forwarded_request_needs_a_key_on_a_port_without_keys() {
    let port = PortWithKey::new(ListenScope::Loopback, &[Role::Admin]);
    for name in ["Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "CF-Connecting-IP"] {
        let forwarded = |path: &str| Request::get(path).header(name, "203.0.113.7");
        let cases = [
            (forwarded("/v1/users/ann"), 401),
            (forwarded("/v1/users/ann").header("authorization", &port.authorization), 200),
            (forwarded("/healthz"), 200),
        ];
        for (request, status) in cases {
            let response = port.router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status(), status, "{name}");
        }
    }
}

#[tokio::test]
async fn a_loopback_port_without_keys_checks_a_presented_one() {
    let port = PortWithKey::new(ListenScope::Loopback, &[Role::Query]);
    assert_eq!(port.send(None, "GET /v1/users/ann", "").await.0, 200);
    assert_eq!(port.status_with_key("GET /v1/users/ann", "").await, 403);
    assert_eq!(port.send(Some("Bearer wrong"), "GET /v1/popular", "").await.0, 401);
}

#[tokio::test]
async fn only_an_operator_may_change_retention_periods() {
    let schema = r#"{"revision":1,"types":{"view":{"meaning":"positive","keep_days":1}}}"#;
    for (role, is_denied) in [(Role::Catalog, true), (Role::Operate, false)] {
        let port = PortWithKey::new(ListenScope::Network, &[role]);
        assert_eq!(port.status_with_key("PUT /v1/schema", schema).await == 403, is_denied, "{role:?}");
    }
}

#[tokio::test]
async fn a_body_that_arrives_after_the_revocation_is_not_served() {
    let port = PortWithKey::new(ListenScope::Network, &[Role::Query]);
    let (sender, receiver) = futures::channel::oneshot::channel::<Bytes>();
    let mut call = Box::pin(port.status_with_key("POST /v1/recommend", Body::from_stream(stream::once(receiver))));
    assert_eq!((&mut call).now_or_never(), None);
    port.revoke_key();
    sender.send(Bytes::from_static(br#"{"user_id":"ann"}"#)).unwrap();
    assert_eq!(call.await, 401);
}

#[tokio::test(start_paused = true)]
async fn an_idle_stream_ends_when_its_key_is_revoked() {
    let port = PortWithKey::new(ListenScope::Network, &[Role::Query]);
    let mut request = tonic::Request::new(stream::pending());
    request.metadata_mut().insert("authorization", port.authorization.parse().unwrap());
    let mut client = ServerReflectionClient::new(port.router.clone());
    let mut responses = client.server_reflection_info(request).await.unwrap().into_inner();

    let revoke_later = async {
        tokio::time::sleep(Duration::from_secs(2)).await; // on a paused clock
        port.revoke_key();
    };
    let (result, ()) = tokio::join!(responses.message(), revoke_later);
    assert_eq!(result.unwrap_err().code(), tonic::Code::Unauthenticated);
}

#[tokio::test]
async fn the_role_for_reasons_neither_erases_nor_exports() {
    let port = PortWithKey::new(ListenScope::Network, &[Role::Query, Role::Reasons]);
    assert_eq!(port.status_with_key("GET /v1/users/ann/recommendations?explain=true", "").await, 200);
    assert_eq!(port.status_with_key("DELETE /v1/users/ann", "").await, 403);
    assert_eq!(port.status_with_key("GET /v1/users/ann/export", "").await, 403);
}

#[tokio::test]
async fn reasons_and_consent_need_the_role_for_personal_data_wherever_they_appear() {
    let shop = PortWithKey::new(ListenScope::Network, &[Role::Query, Role::Ingest]);
    let trusted = PortWithKey::new(ListenScope::Network, &[Role::Query, Role::PersonalData]);
    for (request_line, body) in [
        ("GET /v1/users/ann/recommendations?explain=true", ""),
        ("POST /v1/recommend", r#"{"user_id":"ann","explain":true}"#),
        ("POST /v1/recommend:batch", r#"{"queries":[{"user_id":"ann"},{"user_id":"ann","explain":true}]}"#),
    ] {
        assert_eq!(shop.status_with_key(request_line, body).await, 403, "{request_line}");
        assert_eq!(trusted.status_with_key(request_line, body).await, 200, "{request_line}");
    }
    assert_eq!(shop.status_with_key("POST /v1/recommend", r#"{"item_ids":["i1"],"explain":true}"#).await, 200);

    let consent = r#"{"consent":{"collect":true,"recommend":true,"train":true}}"#;
    assert_eq!(shop.status_with_key("PUT /v1/users/ann", consent).await, 403);
    assert_eq!(shop.status_with_key("PATCH /v1/users/ann", consent).await, 403);
}

#[tokio::test]
async fn an_import_needs_the_role_for_personal_data_to_override_an_erasure() {
    let gateway = FakeCluster::new().gateway().with_principal(Principal::with_roles(&[Role::Ingest]));
    let user = User {
        user_id: UserId::new("ann").unwrap(),
        attributes: Default::default(),
        consent: Consent::default(),
        blocks: Vec::new(),
        events: 0,
        merged_into: None,
        merged: Vec::new(),
        last_erased_ms: None,
        opt_out_periods: Default::default(),
    };
    let newer_than_any_erasure = User { last_erased_ms: Some(i64::MAX), ..user.clone() };
    for (user, restore_deleted) in [(user, true), (newer_than_any_erasure, false)] {
        let error = gateway.imports().import_users(vec![user], restore_deleted).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::PermissionDenied);
    }
}

#[tokio::test]
async fn a_stranger_learns_that_a_node_is_not_ready_but_not_why() {
    let port = PortWithKey::new(ListenScope::Network, &[Role::Operate]);
    assert_eq!(port.send(None, "GET /readyz", "").await, (503, "not ready\n".into()));
    assert_eq!(port.send(Some(&port.authorization), "GET /readyz", "").await, (503, "draining\n".into()));
}
