//! Tests the tokens of an OpenID Connect provider on a paused clock. `make test-oidc` uses a real provider.

use crate::fake_cluster::*;
use axum::Router;
use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_gateway::GatewaySettings;
use docent_gateway::identity::provider::{ProviderClient, ProviderDocuments, ProviderMetadata};
use docent_security::oidc::ProviderKeys;
use docent_transport::ListenScope;
use docent_types::collection::CollectionState;
use docent_types::{CollectionId, CollectionName};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, pending};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};
use std::time::Duration;
use tower::ServiceExt;

const ISSUER: &str = "https://id.example/";
const FAR_FUTURE_S: u64 = 1 << 40;
const BOOKS_REQUESTS_PER_SECOND: u8 = 10;

/// A provider that publishes one key.
#[derive(Clone, Default)]
struct FakeProvider {
    key_number: Arc<AtomicU8>,
    is_hanging: Arc<AtomicBool>,
    fetch_count: Arc<AtomicUsize>,
}

impl ProviderClient for FakeProvider {
    fn fetch(&mut self) -> BoxFuture<'_, Result<ProviderDocuments, String>> {
        self.fetch_count.fetch_add(1, SeqCst);
        if self.is_hanging.load(SeqCst) {
            return pending().boxed();
        }
        let number = self.key_number.load(SeqCst);
        let x = URL_SAFE_NO_PAD.encode(key_pair(number).public_key());
        let jwk = json!({ "kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x });
        let keys = ProviderKeys::new(ISSUER, &[jwk]);
        async { Ok(ProviderDocuments { metadata: ProviderMetadata::default(), keys }) }.boxed()
    }
}

fn key_pair(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

/// Returns a valid token of the group `support`, with `changes` to its claims.
fn sign(key_number: u8, changes: &Value) -> String {
    let mut claims = json!({ "iss": ISSUER, "aud": "docent", "sub": "1", "exp": FAR_FUTURE_S, "groups": ["support"] });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let header = json!({ "alg": "EdDSA", "kid": key_number.to_string() });
    let text = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(key_pair(key_number).sign(text.as_bytes())))
}

async fn with_port(test: impl AsyncFnOnce(&Router, &FakeProvider)) {
    let grants = json!([
        { "group": "support", "roles": ["personal-data"], "collections": ["default"] },
        { "group": "owners", "roles": ["admin"], "collections": ["default"] },
        { "group": "shop", "roles": ["admin"], "collections": ["shop"] },
        { "group": "monitors", "roles": ["metrics"] },
        { "group": "operators", "roles": ["operate"] },
        { "group": "books", "roles": ["admin"], "collections": ["books"] },
    ]);
    let oidc = serde_json::from_value(json!({ "issuer": ISSUER, "client_id": "docent", "grants": grants })).unwrap();
    let cluster = FakeCluster::new();
    let mut books =
        CollectionState { id: CollectionId(1), name: CollectionName::new("books").unwrap(), ..Default::default() };
    books.limits.requests_per_second = Some(BOOKS_REQUESTS_PER_SECOND.into());
    for mut shard in cluster.state().metadata.collections.default_collection().shards.values().cloned() {
        shard.id.collection = books.id;
        books.shards.insert(shard.id, shard);
    }
    cluster.state().metadata.collections.insert(Arc::new(books));
    let gateway = cluster.gateway_with(GatewaySettings { oidc, ..settings() });
    let provider = FakeProvider::default();
    let refresh = gateway.authenticator().provider().unwrap().clone().refresh(provider.clone());
    let port = docent_transport::service(gateway, Arc::new(String::new), ListenScope::Loopback);
    tokio::select! {
        () = test(&port, &provider) => {}
        result = refresh => panic!("the refresh ended: {result:?}"),
    }
}

async fn status(port: &Router, token: &str, request_line: &str) -> u16 {
    let (method, path) = request_line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path).header("authorization", format!("Bearer {token}"));
    port.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status().as_u16()
}

async fn status_with_key(port: &Router, key_number: u8) -> u16 {
    status(port, &sign(key_number, &json!({})), "GET /v1/caller").await
}

#[tokio::test(start_paused = true)]
async fn only_a_current_token_for_this_cluster_is_accepted() {
    with_port(async |port, _| {
        for (changes, expected) in [
            (json!({ "aud": ["other", "docent"] }), 200),
            (json!({ "aud": "other" }), 401),
            (json!({ "aud": [] }), 401),
            (json!({ "aud": null }), 401),
            (json!({ "iss": "https://other.example/" }), 401),
            (json!({ "exp": 0 }), 401),
            (json!({ "exp": null }), 401),
            (json!({ "nbf": FAR_FUTURE_S }), 401),
            (json!({ "nbf": "soon" }), 401),
            (json!({ "sub": "" }), 401),
            (json!({ "groups": ["Support"] }), 403),
            (json!({ "groups": null }), 403),
        ] {
            assert_eq!(status(port, &sign(0, &changes), "GET /v1/caller").await, expected, "{changes}");
        }
        let token = sign(0, &json!({}));
        assert_eq!(status(port, &token[..=token.rfind('.').unwrap()], "GET /v1/caller").await, 401);
        let anonymous = Request::get("/v1/caller").body(Body::empty()).unwrap();
        assert_eq!(port.clone().oneshot(anonymous).await.unwrap().status(), 401);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_role_in_a_collection_reaches_neither_another_nor_the_cluster() {
    with_port(async |port, _| {
        for (groups, request_line, expected) in [
            (["support", "shop"], "GET /v1/users/ann", 200),
            (["support", "shop"], "GET /v1/keys", 403),
            (["support", "shop"], "GET /v1/keys?collection=shop", 404),
            (["support", "shop"], "GET /v1/keys?collection=other", 403),
            (["owners", "shop"], "GET /metrics", 403),
            (["owners", "monitors"], "GET /metrics", 200),
            (["owners", "monitors"], "GET /v1/keys", 200),
            (["owners", "monitors"], "POST /v1/collections?collection=default", 403),
            (["shop", "monitors"], "GET /v1/keys", 403),
        ] {
            let token = sign(0, &json!({ "groups": groups }));
            assert_eq!(status(port, &token, request_line).await, expected, "{groups:?}: {request_line}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unknown_keys_share_a_fetch_and_do_not_lock_out_a_new_key() {
    with_port(async |port, provider| {
        assert_eq!(join_all((10..60).map(|number| status_with_key(port, number))).await, [401; 50]);
        assert!(provider.fetch_count.load(SeqCst) <= 2);
        provider.key_number.store(1, SeqCst);
        assert_eq!(status_with_key(port, 1).await, 200);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_key_outlasts_an_outage_but_not_its_withdrawal() {
    with_port(async |port, provider| {
        assert_eq!(status_with_key(port, 0).await, 200);
        provider.is_hanging.store(true, SeqCst);
        tokio::time::sleep(Duration::from_secs(120)).await; // on a paused clock
        assert_eq!(status_with_key(port, 1).await, 503);
        assert_eq!(status_with_key(port, 0).now_or_never(), Some(200));

        provider.key_number.store(1, SeqCst);
        provider.is_hanging.store(false, SeqCst);
        tokio::time::sleep(Duration::from_secs(61)).await; // on a paused clock
        assert_eq!(status_with_key(port, 0).await, 401);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_with_a_role_in_a_collection_stays_exempt_from_its_rate_limit() {
    with_port(async |port, _| {
        let token = sign(0, &json!({ "groups": ["books", "operators"] }));
        for _ in 0..3 * BOOKS_REQUESTS_PER_SECOND {
            assert_eq!(status(port, &token, "GET /v1/schema?collection=books").await, 200);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_collection_is_described_with_the_roles_in_the_one_that_the_path_names() {
    with_port(async |port, _| {
        for (groups, name, expected, has_usage) in [
            (["books", "shop"], "books", 200, true),
            (["books", "support"], "books", 200, true),
            (["books", "monitors"], "books", 200, true),
            (["books", "support"], "default", 200, false),
            (["owners", "monitors"], "books", 200, false),
            (["books", "shop"], "default", 403, false),
            (["books", "shop"], "other", 403, false),
            (["books", "shop"], "shop", 404, false),
        ] {
            let bearer = format!("Bearer {}", sign(0, &json!({ "groups": groups })));
            let request = Request::get(format!("/v1/collections/{name}")).header("authorization", bearer);
            let response = port.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status().as_u16(), expected, "{groups:?}: {name}");
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            let body: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(body["usage"].is_object(), has_usage, "{groups:?}: {name}");
        }
    })
    .await;
}
