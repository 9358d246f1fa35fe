//! The permission matrix: calls every operation over every protocol with every kind of credential, and compares the
//! outcome with a table that is written by hand.

use crate::browsers::{now_ms, sign_token};
use crate::support::{eventually, must};
use docent_api::operations::{Operation, Route};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_security::user_token::SigningKey;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Endpoint};

const ROLES: [&str; 9] =
    ["ingest", "query", "catalog", "train", "operate", "metrics", "reasons", "personal-data", "admin"];
const BROWSER_CREDENTIALS: [&str; 2] = ["publishable", "token"];

/// Each row has an HTTP route or a gRPC method, and the roles and browser credentials that may call it besides `admin`.
/// `any` stands for every role, and `public` also admits browsers and callers without a valid key.
///
/// A method without a service is one of `docent.v1.Docent`. Paths name the user by a plain id, with which `operate` may
/// not delete an event.
const MATRIX: &str = "
    POST /v1/events                                | ingest publishable token
    GET /v1/users/{id}/events                      | personal-data
    DELETE /v1/users/{id}/events                   | ingest operate personal-data
    DELETE /v1/users/{id}/events/{event_id}        | ingest personal-data
    IngestEvents                                   | ingest publishable token
    IngestEventColumns                             | ingest
    POST /v1/orders                                | ingest
    IngestOrders                                   | ingest
    GET /v1/users/{id}/orders/{order_id}           | personal-data
    ListUserEvents                                 | personal-data
    GET /v1/users/{id}/export                      | personal-data
    ExportUser                                     | personal-data
    DeleteUserEvents                               | ingest operate personal-data

    POST /v1/batch                                 | ingest publishable token
    POST /v1/track                                 | ingest publishable token
    POST /v1/identify                              | ingest publishable token
    POST /v1/alias                                 | ingest publishable token
    POST /v1/page                                  | ingest publishable token
    POST /v1/screen                                | ingest publishable token
    POST /v1/group                                 | ingest publishable token
    POST /v1/b                                     | ingest publishable token
    POST /v1/t                                     | ingest publishable token
    POST /v1/i                                     | ingest publishable token
    POST /v1/a                                     | ingest publishable token
    POST /v1/p                                     | ingest publishable token
    POST /v1/s                                     | ingest publishable token
    POST /v1/g                                     | ingest publishable token
    GET /v1/projects/{write_key}/settings          | public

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
    POST /v1/user-vectors                          | train
    PutUserVectors                                 | train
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
    ListItemsByTitle                               | catalog
    GET /v1/item-fields                            | catalog
    ListItems                                      | catalog
    DeleteItem                                     | catalog
    TakeDownItem                                   | catalog

    POST /v1/recommend                             | query publishable token
    POST /v1/recommend:batch                       | query publishable token
    GET /v1/users/{id}/recommendations             | query publishable token
    POST /v1/recommend:rows                        | query publishable token
    GET /v1/users/{id}/buy-again                   | query publishable token
    GET /v1/items/{id}/bought-together             | query publishable token
    GET /v1/items/{id}/similar                     | query publishable token
    GET /v1/onboarding                             | query publishable token
    GET /v1/popular                                | query publishable token
    GET /v1/trending                               | query publishable token
    GET /v1/explain/{user}/{item}                  | personal-data reasons
    POST /v1/explain                               | personal-data reasons
    POST /v1/recommend:preview                     | catalog train operate reasons
    Recommend                                      | query publishable token
    RecommendBatch                                 | query publishable token
    RecommendRows                                  | query publishable token
    BoughtTogether                                 | query publishable token
    BuyAgain                                       | query publishable token
    Similar                                        | query publishable token
    Onboarding                                     | query publishable token
    Popular                                        | query publishable token
    Trending                                       | query publishable token
    Explain                                        | personal-data reasons

    GET /v1/items/{id}/users                       | personal-data
    POST /v1/items/{id}/users:check                | personal-data
    GetAudience                                    | personal-data
    CheckAudience                                  | personal-data

    GET /v1/scenarios                              | catalog operate reasons personal-data
    GET /v1/scenarios/{name}                       | catalog operate
    GET /v1/scenarios/{name}/history               | catalog operate
    PUT /v1/scenarios/{name}                       | catalog operate
    DELETE /v1/scenarios/{name}                    | catalog operate
    GET /v1/schema                                 | ingest query catalog train operate reasons personal-data
    PUT /v1/schema                                 | catalog operate
    ListScenarios                                  | catalog operate reasons personal-data
    ChangeScenarios                                | catalog operate
    GetSchema                                      | ingest query catalog train operate reasons personal-data
    ApplySchema                                    | catalog operate

    POST /v1/collections                           | operate
    GET /v1/collections                            | any
    GET /v1/collections/{name}                     | any
    PATCH /v1/collections/{name}                   | operate
    DELETE /v1/collections/{name}                  |
    POST /v1/collections/{name}:undrop             |
    CreateCollection                               | operate
    ListCollections                                | any
    GetCollection                                  | any
    SetCollectionLimits                            | operate
    DropCollection                                 |
    UndropCollection                               |

    POST /v1/keys                                  |
    GET /v1/keys                                   |
    DELETE /v1/keys/{key_id}                       |
    CreateKey                                      |
    ListKeys                                       |
    RevokeKey                                      |

    GET /v1/jobs                                   | train operate
    GET /v1/jobs/{job}                             | train operate
    POST /v1/jobs                                  | train
    GET /v1/jobs/{job}/examples                    | train operate personal-data
    POST /v1/jobs/{job}:cancel                     | train
    GET /v1/schedules                              | train operate personal-data
    PUT /v1/schedules/{name}                       | train operate
    DELETE /v1/schedules/{name}                    | train
    POST /v1/comparisons                           | train
    GET /v1/jobs/{job}/compared-users              | train operate personal-data
    GET /v1/studies                                | train operate personal-data
    PUT /v1/studies/{name}                         | train
    DELETE /v1/studies/{name}                      | train
    GET /v1/models                                 | train operate personal-data
    POST /v1/models/{version}:activate             | train
    POST /v1/models:rollback                       | train
    POST /v1/model-uploads                         | train
    POST /v1/model-uploads/{upload}/chunks         | train
    POST /v1/model-uploads/{upload}:import         | train
    GET /v1/encoder                                | train operate
    PUT /v1/encoder                                |
    DELETE /v1/encoder                             |
    ListJobs                                       | train operate
    GetJob                                         | train operate
    StartTraining                                  | train
    ExportExamples                                 | train operate personal-data
    StartComparison                                | train
    ListComparedUsers                              | train operate personal-data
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
    StartModelUpload                               | train
    PutModelChunk                                  | train
    ImportModel                                    | train
    GetEncoder                                     | train operate
    SetEncoder                                     |
    RemoveEncoder                                  |

    POST /v1/experiments                           | train
    GET /v1/experiments                            | train operate personal-data
    GET /v1/experiments/{name}                     | train operate personal-data
    POST /v1/experiments/{name}/end                | train
    POST /v1/experiments/{name}/roll-out           | train
    POST /v1/experiments:plan                      | train
    DELETE /v1/experiments/{name}                  | train
    GET /v1/users/{id}/recommendations/history     | personal-data
    StartExperiment                                | train
    ListExperiments                                | train operate personal-data
    GetExperiment                                  | train operate personal-data
    EndExperiment                                  | train
    RollOutExperiment                              | train
    PlanExperiment                                 | train
    RemoveExperiment                               | train
    GetRecommendationHistory                       | personal-data

    GET /v1/imports                                | ingest catalog operate
    POST /v1/imports:preview                       | ingest catalog
    POST /v1/imports:start                         | ingest catalog
    POST /v1/imports:upload                        | ingest catalog
    POST /v1/imports:undo                          | catalog operate
    UndoImport                                     | catalog operate
    GET /v1/data-quality                           | train operate
    GetDataQuality                                 | train operate
    GET /v1/results                                | catalog train operate
    GET /v1/results.csv                            | catalog train operate
    GetResults                                     | catalog train operate
    ListImports                                    | ingest catalog operate
    RecordImport                                   | ingest catalog operate
    UpdateConnector                                | ingest catalog operate
    PrepareOrderImport                             | ingest
    ScanConnectorLines                             | ingest
    ImportEvents                                   |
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
    ExportStoredRecommendations                    | train operate personal-data
    DescribePlacement                              | ingest catalog train operate personal-data
    BackupShard                                    | operate
    GetRestoreStatus                               | operate
    RestoreShard                                   | operate
    SealBackupSettings                             | operate
    OpenBackupSettings                             | operate
    ExportErasureList                              | operate personal-data
    VerifyErasureList                              | operate
    RestoreErasureList                             | operate
    BackupServingState                             | operate
    BackupModelPart                                | operate
    RestoreModelPart                               | operate
    RestoreServingState                            | operate
    RecordBackup                                   | operate

    GET /v1/cluster                                | operate
    GET /v1/overview                               | operate
    POST /v1/placement                             | operate
    GetCluster                                     | operate
    POST /v1/upgrade:finalize                      | operate
    FinalizeUpgrade                                | operate
    ChangePlacement                                | operate
    VerifyShards                                   | operate
    InspectReplicas                                | operate
    RecoverShard                                   | operate
    GET /v1/join-tokens                            | operate
    DELETE /v1/join-tokens/{token_id}              | operate
    ListJoinTokens                                 | operate
    RevokeJoinToken                                | operate

    GET /v1/caller                                 | any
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
    /// The key's only role, the kind of a browser's credential, or what is wrong with the credential.
    name: &'static str,
    key: Option<String>,
}

impl TestCredential {
    fn expected_outcome(&self, allowed: &[&str]) -> AccessOutcome {
        if allowed == ["public"] {
            AccessOutcome::Admitted
        } else if BROWSER_CREDENTIALS.contains(&self.name) {
            if allowed.contains(&self.name) { AccessOutcome::Admitted } else { AccessOutcome::Denied }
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
    // These come first, so that they have expired once the expiring admin key has.
    let browser_credentials = create_browser_credentials(cluster);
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
    credentials.extend(browser_credentials);
    for role in ROLES {
        let created = must(admin.post("/v1/keys", &json!({ "roles": [role] })));
        credentials.push(TestCredential { name: role, key: secret_of(&created) });
    }
    let expiring = admin.with_key(expired["secret"].as_str());
    eventually("the key expires", || expiring.get("/v1/cluster").unwrap().0 == 401);
    credentials
}

/// Creates a publishable key, a token for the user `1`, and variants of both that must not work. Some of these expire
/// only after a second.
fn create_browser_credentials(cluster: &TestCluster) -> Vec<TestCredential> {
    let admin = cluster.client(0);
    let create = |request: Value| must(admin.post("/v1/keys", &request))["secret"].as_str().unwrap().to_owned();
    let create_revoked = |kind: &str| {
        let created = must(admin.post("/v1/keys", &json!({ "kind": kind })));
        must(admin.delete(&format!("/v1/keys/{}", created["key"]["id"].as_str().unwrap())));
        created["secret"].as_str().unwrap().to_owned()
    };
    let with_wrong_secret = |key: &str| format!("{}_{}", key.rsplit_once('_').unwrap().0, "0".repeat(64));
    let token_of = |signing_key: &str| sign_token(signing_key, "1", None);

    let publishable = create(json!({ "kind": "publishable" }));
    let signing_text = create(json!({ "kind": "signing" }));
    let signing_key = SigningKey::parse(&signing_text).unwrap();
    let sign = |alg: &str, exp: i64| {
        signing_key
            .sign_json(&json!({ "alg": alg, "kid": signing_key.id().to_string() }), &json!({ "sub": "1", "exp": exp }))
    };
    let now_s = now_ms() / 1_000;
    let unsigned = format!("{}.", sign("none", now_s + 3_600).rsplit_once('.').unwrap().0);

    let credentials = [
        ("publishable", publishable.clone()),
        ("expired publishable", create(json!({ "kind": "publishable", "expires_in": "1s" }))),
        ("revoked publishable", create_revoked("publishable")),
        ("wrong publishable", with_wrong_secret(&publishable)),
        ("publishable as secret", publishable.replace("_pk_", "_sk_")),
        ("secret as publishable", cluster.admin_key().unwrap().replace("_sk_", "_pk_")),
        ("signing key itself", signing_text.clone()),
        ("token", token_of(&signing_text)),
        ("expired token", sign("HS256", now_s - 1)),
        ("long-lived token", sign("HS256", now_s + 100_000)),
        ("token with alg none", unsigned),
        ("wrongly signed token", token_of(&with_wrong_secret(&signing_text))),
        ("token signed with publishable", token_of(&publishable.replace("_pk_", "_sig_"))),
        ("token of expired key", token_of(&create(json!({ "kind": "signing", "expires_in": "1s" })))),
        ("token of revoked key", token_of(&create_revoked("signing"))),
    ];
    credentials.into_iter().map(|(name, key)| TestCredential { name, key: Some(key) }).collect()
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
