//! An HTTP/JSON client for one node's query port. It uses only the public API, as an application would.
//!
//! Each request is a single attempt. Load that needs failover uses [`crate::grpc`].

use crate::credentials::{self, ClientCredentials, TlsTrust};
use anyhow::{Context, Result, ensure};
use docent_types::collection::COLLECTION_HEADER;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// A blocking HTTP client for one node. The generic request methods return error statuses instead of failing.
#[derive(Clone, Debug)]
pub struct NodeClient {
    base: String,
    agent: ureq::Agent,
    key: Option<String>,
    collection: Option<String>,
}

/// The number of idle connections that a client keeps open by default, which is as many as a load test uses. Opening
/// one per request would exhaust the machine's ports.
pub(crate) const MAX_IDLE_CONNECTIONS: usize = 256;

/// An HTTP status code and the response body. A body that is not JSON is returned as a JSON string.
pub type HttpResponse = (u16, Value);

impl NodeClient {
    /// Creates a client for `addr` (`host:port`) whose timeout is longer than any deadline of a node.
    pub fn new(addr: &str) -> NodeClient {
        NodeClient::with_timeout(addr, Duration::from_secs(30))
    }

    /// Creates a client whose requests fail after `timeout`. A request that timed out may still have been applied.
    pub fn with_timeout(addr: &str, timeout: Duration) -> NodeClient {
        NodeClient::with_credentials(addr, &credentials::for_address(addr), timeout)
    }

    /// Creates a client like [`NodeClient::with_timeout`], with other credentials than those registered for `addr`.
    pub fn with_credentials(addr: &str, credentials: &ClientCredentials, timeout: Duration) -> NodeClient {
        NodeClient::with_limits(addr, credentials, timeout, MAX_IDLE_CONNECTIONS)
    }

    pub(crate) fn with_limits(
        addr: &str,
        credentials: &ClientCredentials,
        timeout: Duration,
        max_idle_connections: usize,
    ) -> NodeClient {
        let config = ureq::Agent::config_builder()
            .tls_config(credentials.trust.as_ref().map(tls_config).unwrap_or_default())
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            .max_idle_connections(max_idle_connections)
            .max_idle_connections_per_host(max_idle_connections)
            .build();
        NodeClient {
            base: credentials.url(addr),
            agent: config.into(),
            key: credentials.key.clone(),
            collection: credentials.collection.clone(),
        }
    }

    /// Returns a client that shares this one's connections, and presents another key or none.
    #[must_use]
    pub fn with_key(&self, key: Option<&str>) -> NodeClient {
        NodeClient { key: key.map(str::to_owned), ..self.clone() }
    }

    /// Returns a client that shares this one's connections, and names a collection in every request.
    #[must_use]
    pub fn with_collection(&self, name: &str) -> NodeClient {
        NodeClient { collection: Some(name.to_owned()), ..self.clone() }
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.base)
    }

    fn authorize<B>(&self, mut request: ureq::RequestBuilder<B>) -> ureq::RequestBuilder<B> {
        if let Some(key) = &self.key {
            request = request.header("authorization", format!("Bearer {key}"));
        }
        if let Some(name) = &self.collection {
            request = request.header(COLLECTION_HEADER, name);
        }
        request
    }

    pub fn get(&self, path: &str) -> Result<HttpResponse> {
        let response = self.authorize(self.agent.get(self.url(path))).call()?;
        read_response(response)
    }

    /// Fetches the Prometheus metrics page.
    pub fn metrics(&self) -> Result<String> {
        let (status, body) = self.get("/metrics")?;
        ensure!(status == 200, "/metrics returned {status}");
        Ok(body.as_str().unwrap_or_default().to_owned())
    }

    /// Returns the value of a metric that has no labels, or 0 if the node has not reported it yet.
    pub fn metric(&self, name: &str) -> Result<f64> {
        let text = self.metrics()?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map_or(Ok(0.0), |value| value.parse().with_context(|| format!("{name} is {value}")))
    }

    /// Returns the values of a gauge of the memory budget, such as `docent_memory_used_bytes`, by part.
    pub fn memory_parts(&self, gauge: &str) -> Result<BTreeMap<String, f64>> {
        let mut parts = BTreeMap::new();
        for line in self.metrics()?.lines().filter(|line| line.starts_with(gauge)) {
            let sample = line.split_once("part=\"").and_then(|(_, rest)| rest.split_once("\"} "));
            let (part, value) = sample.with_context(|| format!("{line} names no part"))?;
            parts.insert(part.to_owned(), value.parse::<f64>()?);
        }
        Ok(parts)
    }

    pub fn delete(&self, path: &str) -> Result<HttpResponse> {
        read_response(self.authorize(self.agent.delete(self.url(path))).call()?)
    }

    /// Sends a `POST` request with a JSON body.
    pub fn post(&self, path: &str, body: &Value) -> Result<HttpResponse> {
        read_response(self.authorize(self.agent.post(self.url(path))).send_json(body)?)
    }

    /// Sends a `POST` request with arbitrary bytes, labeled as JSON.
    pub fn post_raw(&self, path: &str, body: &[u8]) -> Result<HttpResponse> {
        let request = self.authorize(self.agent.post(self.url(path))).header("content-type", "application/json");
        read_response(request.send(body)?)
    }

    /// Sends a `PUT` request with a JSON body.
    pub fn put(&self, path: &str, body: &Value) -> Result<HttpResponse> {
        read_response(self.authorize(self.agent.put(self.url(path))).send_json(body)?)
    }

    /// Sends a `PATCH` request with a JSON body.
    pub fn patch(&self, path: &str, body: &Value) -> Result<HttpResponse> {
        read_response(self.authorize(self.agent.patch(self.url(path))).send_json(body)?)
    }

    /// Fetches a resource and returns its `ETag`.
    pub fn etag(&self, path: &str) -> Result<String> {
        let response = self.authorize(self.agent.get(self.url(path))).call()?;
        let tag = response.headers().get("etag").with_context(|| format!("{path} has no ETag"))?;
        Ok(tag.to_str()?.to_owned())
    }

    /// Sends a `PUT` request that succeeds only if the resource still has the given `ETag`.
    pub fn put_if_match(&self, path: &str, etag: &str, body: &Value) -> Result<HttpResponse> {
        read_response(self.authorize(self.agent.put(self.url(path))).header("if-match", etag).send_json(body)?)
    }

    /// Returns true if the node reports on `/readyz` that it is ready.
    pub fn is_ready(&self) -> bool {
        self.get("/readyz").is_ok_and(|(status, _)| status == 200)
    }

    /// Requests `n` recommendations for a user. Fails on any status other than 200.
    pub fn recommend(&self, user: &str, n: u32) -> Result<Value> {
        self.recommend_with(json!({ "user_id": user, "n": n }))
    }

    /// Sends a recommendation request with the given body. Fails on any status other than 200.
    pub fn recommend_with(&self, request: Value) -> Result<Value> {
        let (status, body) = self.post("/v1/recommend", &request)?;
        ensure!(status == 200, "recommend returned {status}: {body}");
        Ok(body)
    }

    /// Sends events and returns their outcomes in the same order. Fails on any status other than 200.
    pub fn ingest(&self, events: &[Value]) -> Result<Vec<String>> {
        let results = self.ingest_results(events)?;
        Ok(results.iter().map(|result| result["outcome"].as_str().unwrap_or_default().to_owned()).collect())
    }

    /// Sends events like [`NodeClient::ingest`], but returns each event's complete result.
    pub fn ingest_results(&self, events: &[Value]) -> Result<Vec<Value>> {
        let (status, body) = self.post("/v1/events", &json!({ "events": events }))?;
        ensure!(status == 200, "events returned {status}: {body}");
        Ok(body["results"].as_array().context("no results")?.clone())
    }
}

fn tls_config(trust: &TlsTrust) -> TlsConfig {
    let roots = trust.certificates.der_certificates().iter().map(|der| Certificate::from_der(der).to_owned());
    TlsConfig::builder()
        .unversioned_rustls_crypto_provider(docent_security::tls_provider())
        .root_certs(RootCerts::new_with_certs(&roots.collect::<Vec<_>>()))
        .build()
}

fn read_response(mut response: ureq::http::Response<ureq::Body>) -> Result<HttpResponse> {
    let status = response.status().as_u16();
    let text = response.body_mut().with_config().limit(256 << 20).read_to_string()?;
    let value = serde_json::from_str(&text).unwrap_or(Value::String(text));
    Ok((status, value))
}

/// Returns the item ids in a response, best first.
pub fn item_ids(response: &Value) -> Vec<String> {
    let items = response["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    items.iter().map(|item| item["id"].as_str().unwrap_or_default().to_owned()).collect()
}
