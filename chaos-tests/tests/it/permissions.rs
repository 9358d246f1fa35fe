//! The permission matrix: calls every operation over every protocol with every kind of credential, and compares the
//! outcome with a table that is written by hand.

use crate::support::{eventually, must};
use docent_api::operations::{Operation, Route};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Endpoint};

const ROLES: [&str; 8] = ["ingest", "query", "catalog", "train", "operate", "metrics", "personal-data", "admin"];

/// Each row has an HTTP route or a gRPC method, and the roles that may call it besides `admin`. `any` stands for every
/// role, and `public` also admits callers without a valid key. A method without a service is one of `docent.v1.Docent`.
const MATRIX: &str = "
    POST /v1/events                                | ingest
    GET /v1/users/{id}/events                      | personal-data
    DELETE /v1/users/{id}/events                   | ingest operate personal-data
    DELETE /v1/users/{id}/events/{event_id}        | ingest operate personal-data
    IngestEvents                                   | ingest
    ListUserEvents                                 | personal-data
    DeleteUserEvents                               | ingest operate personal-data

    PUT /v1/users                                  | ingest personal-data
    POST /v1/users                                 | ingest personal-data
    GET /v1/users                                  | operate personal-data
    PUT /v1/users/{id}                             | ingest personal-data
    PATCH /v1/users/{id}                           | ingest personal-data
    GET /v1/users/{id}                             | personal-data
    DELETE /v1/users/{id}                          | personal-data
    POST /v1/users/{id}/merge                      | ingest personal-data
    GET /v1/users/{id}/consent                     | personal-data
    PUT /v1/users/{id}/consent                     | personal-data
    GET /v1/users/{id}/blocks                      | personal-data
    PUT /v1/users/{id}/blocks                      | ingest personal-data
    PutUsers                                       | ingest personal-data
    GetUser                                        | personal-data
    ListUsers                                      | operate personal-data
    ChangeUser                                     | ingest personal-data
    DeleteUser                                     | personal-data
    GET /v1/receipts/{receipt_id}                  | personal-data
    GetErasureReceipt                              | personal-data
    POST /v1/purges                                | operate personal-data
    StartPurge                                     | operate personal-data
    GET /v1/purges/latest                          | operate personal-data
    GetPurge                                       | operate personal-data
    MergeUser                                      | ingest personal-data
    SetConsent                                     | personal-data
    SetBlocks                                      | ingest personal-data

    PUT /v1/items                                  | catalog
    POST /v1/items                                 | catalog
    PATCH /v1/items                                | catalog
    GET /v1/items                                  | catalog
    PUT /v1/items/{id}                             | catalog
    PATCH /v1/items/{id}                           | catalog
    GET /v1/items/{id}                             | catalog
    DELETE /v1/items/{id}                          | catalog
    POST /v1/items/{id}:take-down                  | catalog
    POST /v1/items/{id}:restore                    | catalog
    PutItems                                       | catalog
    GetItem                                        | catalog
    ListItems                                      | catalog
    DeleteItem                                     | catalog
    TakeDownItem                                   | catalog

    POST /v1/recommend                             | query
    POST /v1/recommend:batch                       | query
    GET /v1/users/{id}/recommendations             | query
    GET /v1/items/{id}/similar                     | query
    GET /v1/onboarding                             | query
    GET /v1/popular                                | query
    GET /v1/explain/{user}/{item}                  | personal-data
    Recommend                                      | query
    RecommendBatch                                 | query
    Similar                                        | query
    Onboarding                                     | query
    Popular                                        | query
    Explain                                        | personal-data

    GET /v1/scenarios                              | catalog operate personal-data
    GET /v1/scenarios/{name}                       | catalog
    PUT /v1/scenarios/{name}                       | catalog operate
    DELETE /v1/scenarios/{name}                    | catalog operate
    GET /v1/schema                                 | ingest query catalog train operate personal-data
    PUT /v1/schema                                 | catalog operate
    ListScenarios                                  | catalog operate personal-data
    ChangeScenarios                                | catalog operate
    GetSchema                                      | ingest query catalog train operate personal-data
    ApplySchema                                    | catalog operate

    POST /v1/keys                                  |
    GET /v1/keys                                   |
    DELETE /v1/keys/{key_id}                       |
    CreateKey                                      |
    ListKeys                                       |
    RevokeKey                                      |

    GET /v1/jobs                                   | train operate
    GET /v1/jobs/{job}                             | train operate
    POST /v1/jobs                                  | train
    POST /v1/jobs/{job}:cancel                     | train
    GET /v1/schedules                              | train operate personal-data
    PUT /v1/schedules/{name}                       | train operate
    DELETE /v1/schedules/{name}                    | train
    GET /v1/studies                                | train operate personal-data
    PUT /v1/studies/{name}                         | train
    DELETE /v1/studies/{name}                      | train
    GET /v1/models                                 | train operate personal-data
    POST /v1/models/{version}:activate             | train
    POST /v1/models:rollback                       | train
    ListJobs                                       | train operate
    GetJob                                         | train operate
    StartTraining                                  | train
    CancelJob                                      | train
    ListSchedules                                  | train operate personal-data
    SetSchedule                                    | train operate
    RemoveSchedule                                 | train
    ListStudies                                    | train operate personal-data
    StartStudy                                     | train
    RemoveStudy                                    | train
    ListModels                                     | train operate personal-data
    ActivateModel                                  | train
    RollbackModel                                  | train

    PUT /v1/split                                  | train
    DELETE /v1/split                               | train
    GET /v1/outcomes                               | train
    GET /v1/users/{id}/recommendations/history     | personal-data
    SetSplit                                       | train
    EndSplit                                       | train
    GetOutcomes                                    | train
    GetRecommendationHistory                       | personal-data

    GET /v1/imports                                | ingest catalog operate
    ListImports                                    | ingest catalog operate
    RecordImport                                   | ingest catalog operate
    ImportEvents                                   | ingest
    ImportUsers                                    | ingest
    ImportUserUpdates                              | ingest
    ImportItems                                    | catalog
    ImportItemUpdates                              | catalog
    ImportErasures                                 | operate personal-data
    UndoItemImport                                 | catalog operate

    CreateSnapshot                                 | train operate personal-data
    ReleaseSnapshot                                | train operate personal-data
    ExportEvents                                   | train operate personal-data
    ExportUsers                                    | train operate personal-data
    ExportItems                                    | catalog train operate personal-data
    ExportErasures                                 | operate personal-data
    ExportVectors                                  | train operate personal-data
    ExportRecommendations                          | train operate personal-data
    DescribePlacement                              | ingest catalog train operate personal-data
    BackupShard                                    | operate
    GetRestoreStatus                               | operate
    RestoreShard                                   | operate

    GET /v1/cluster                                | operate
    POST /v1/placement                             | operate
    GetCluster                                     | operate
    ChangePlacement                                | operate
    VerifyShards                                   | operate
    InspectReplicas                                | operate
    RecoverShard                                   | operate
    GET /v1/join-tokens                            | operate
    DELETE /v1/join-tokens/{token_id}              | operate
    ListJoinTokens                                 | operate
    RevokeJoinToken                                | operate

    GET /v1/openapi.json                           | any
    GET /metrics                                   | metrics
    GET /healthz                                   | public
    GET /readyz                                    | public
    grpc.health.v1.Health/Check                    | public
    grpc.health.v1.Health/Watch                    | public
    grpc.reflection.v1.ServerReflection/ServerReflectionInfo      | any
    grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo | any

    HEAD /metrics                                  | metrics
    HEAD /v1/users/{id}                            | personal-data
    POST /healthz                                  | any
    OPTIONS /v1/users                              | any
    GET /v1/no-such-path                           | any
    NoSuchMethod                                   | any
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AccessOutcome {
    /// The request passed access control. It may still have failed, because it has no content.
    Admitted,
    Unauthenticated,
    Denied,
}

/// A credential under test.
struct TestCredential {
    /// The key's only role, or what is wrong with the credential.
    name: &'static str,
    key: Option<String>,
}

impl TestCredential {
    fn expected_outcome(&self, allowed: &[&str]) -> AccessOutcome {
        if allowed == ["public"] {
            AccessOutcome::Admitted
        } else if !ROLES.contains(&self.name) {
            AccessOutcome::Unauthenticated
        } else if self.name == "admin" || allowed == ["any"] || allowed.contains(&self.name) {
            AccessOutcome::Admitted
        } else {
            AccessOutcome::Denied
        }
    }
}

/// Returns each call of the matrix with the roles that may make it.
fn matrix_rows() -> Vec<(&'static str, Vec<&'static str>)> {
    let rows = MATRIX.lines().filter_map(|line| line.split_once('|'));
    rows.map(|(call, roles)| (call.trim(), roles.split_whitespace().collect())).collect()
}

/// Creates a key for each role, and the credentials that must not work.
fn create_credentials(cluster: &TestCluster) -> Vec<TestCredential> {
    let admin = cluster.client(0);
    let secret_of = |created: &Value| created["secret"].as_str().map(str::to_owned);
    let expired = must(admin.post("/v1/keys", &json!({ "roles": ["admin"], "expires_in": "1s" })));
    let revoked = must(admin.post("/v1/keys", &json!({ "roles": ["admin"] })));
    must(admin.delete(&format!("/v1/keys/{}", revoked["key"]["id"].as_str().unwrap())));
    let (admin_key_without_secret, _) = cluster.admin_key().unwrap().rsplit_once('_').unwrap();

    let mut credentials = vec![
        TestCredential { name: "no key", key: None },
        TestCredential { name: "expired", key: secret_of(&expired) },
        TestCredential { name: "revoked", key: secret_of(&revoked) },
        TestCredential { name: "wrong", key: Some(format!("{admin_key_without_secret}_{}", "0".repeat(64))) },
    ];
    for role in ROLES {
        let created = must(admin.post("/v1/keys", &json!({ "roles": [role] })));
        credentials.push(TestCredential { name: role, key: secret_of(&created) });
    }
    let expiring = admin.with_key(expired["secret"].as_str());
    eventually("the key expires", || expiring.get("/v1/cluster").unwrap().0 == 401);
    credentials
}

/// Replaces every parameter in a path template with `1`, which is a valid id, name and number.
fn example_path(template: &str) -> String {
    let segments = template.split('/').map(|segment| match segment.split_once('}') {
        Some((_parameter, action)) => format!("1{action}"),
        None => segment.to_owned(),
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Makes a call of the matrix without content: an HTTP request without a body, or a gRPC call with an empty message.
async fn send(channel: &mut Channel, call: &str, key: Option<&str>) -> AccessOutcome {
    let mut request = http::Request::builder();
    if let Some(key) = key {
        request = request.header("authorization", format!("Bearer {key}"));
    }
    let request = match call.split_once(' ') {
        Some((method, template)) => request.method(method).uri(example_path(template)).body(tonic::body::Body::empty()),
        None => {
            let path = if call.contains('/') { format!("/{call}") } else { format!("/docent.v1.Docent/{call}") };
            let empty_message = tonic::body::Body::new("\0".repeat(5));
            request.method("POST").uri(path).header("content-type", "application/grpc").body(empty_message)
        }
    };
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let response = channel.call(request.unwrap()).await.unwrap();

    let grpc_code = tonic::Status::from_header_map(response.headers()).map(|status| status.code());
    match (response.status().as_u16(), grpc_code) {
        (401, None) | (200, Some(tonic::Code::Unauthenticated)) => AccessOutcome::Unauthenticated,
        (403, None) | (200, Some(tonic::Code::PermissionDenied)) => AccessOutcome::Denied,
        _ => AccessOutcome::Admitted,
    }
}

#[test]
fn the_matrix_has_a_row_for_every_route_and_method() {
    let rows: BTreeSet<&str> = matrix_rows().into_iter().map(|(call, _)| call).collect();
    let routes = Route::ALL.iter().map(|route| format!("{} {}", route.spec().method.as_str(), route.spec().path));
    let methods = Operation::ALL.iter().flat_map(|operation| operation.rpcs()).map(|method| (*method).to_owned());
    let missing: Vec<String> = routes.chain(methods).filter(|call| !rows.contains(call.as_str())).collect();
    assert!(missing.is_empty(), "decide who may make these calls, and add them to MATRIX: {missing:#?}");
}

#[test]
fn every_call_admits_exactly_the_credentials_of_the_matrix() {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        require_keys: true,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let credentials = create_credentials(&cluster);
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.nodes[0].query_addr)).unwrap();

    let mut mismatches = Vec::new();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        for (call, allowed) in matrix_rows() {
            // HTTP/2 limits the streams that one connection may cancel, and this test reads no response to its end.
            let mut channel = endpoint.connect().await.unwrap();
            for credential in &credentials {
                let expected = credential.expected_outcome(&allowed);
                let actual = send(&mut channel, call, credential.key.as_deref()).await;
                if actual != expected {
                    mismatches.push(format!("{call} with {}: {actual:?} instead of {expected:?}", credential.name));
                }
            }
        }
    });
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
