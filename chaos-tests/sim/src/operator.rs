//! The simulated operator, a client that polls the nodes for readiness and sends administrative requests.

use crate::http::{self, HttpClient};
use docent_checker::collections::DEFAULT_COLLECTION;
use docent_checker::{Fault, MemberName};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);
/// The maximum number of attempts for a request. Each attempt goes to the next gateway.
const MAX_ATTEMPTS: usize = 3;

/// An administrative POST request, which may be sent to any gateway.
#[derive(Clone, Debug)]
pub struct OperatorRequest {
    /// The fault that this request injects. It is `None` for requests that every run makes, and for faults that count
    /// as injected as soon as the request is queued.
    pub fault: Option<Fault>,
    pub collection: &'static str,
    /// The HTTP request path.
    pub path: String,
    /// The JSON body. It names nodes by internal address, which is replaced by the node id before sending.
    pub body: Value,
}

impl OperatorRequest {
    /// Returns a request that names no collection, and whose outcome is not recorded as a fault.
    pub fn new(path: &str, body: Value) -> OperatorRequest {
        OperatorRequest { fault: None, collection: DEFAULT_COLLECTION, path: path.to_owned(), body }
    }
}

/// The outcome of an operator request.
#[derive(Clone, Debug)]
pub struct OperatorResult {
    pub request: OperatorRequest,
    /// The simulated time at which the request was sent.
    pub sent_at: Duration,
    /// The last error, if no attempt succeeded. The request may still have taken effect.
    pub error: Option<String>,
}

/// The operator's request queue, results and readiness counts. Clones share it.
#[derive(Clone, Default)]
pub struct OperatorQueue {
    requests: Rc<RefCell<VecDeque<OperatorRequest>>>,
    /// The number of nodes that were ready at the last poll.
    ready_count: Rc<Cell<usize>>,
    /// The number of completed readiness polls.
    poll_count: Rc<Cell<u64>>,
    results: Rc<RefCell<Vec<OperatorResult>>>,
}

impl OperatorQueue {
    /// Queues a request, which is sent after the next readiness poll.
    pub fn submit(&self, request: OperatorRequest) {
        self.requests.borrow_mut().push_back(request);
    }

    /// Returns the number of nodes that were ready at the last poll.
    pub fn ready_count(&self) -> usize {
        self.ready_count.get()
    }

    /// Returns the number of completed readiness polls.
    pub fn poll_count(&self) -> u64 {
        self.poll_count.get()
    }

    /// Takes the outcomes of the requests that finished since the last call.
    pub fn take_results(&self) -> Vec<OperatorResult> {
        std::mem::take(&mut self.results.borrow_mut())
    }

    /// Polls readiness and sends queued requests in a loop. Never returns.
    pub async fn run(self, client: HttpClient, gateways: Vec<(MemberName, String)>) {
        loop {
            let probes = gateways
                .iter()
                .map(|(_, addr)| http::send_request(&client, addr, "GET", "/readyz", None, REQUEST_TIMEOUT));
            let responses = futures::future::join_all(probes).await;
            let is_ready = |response: &Result<http::HttpResponse, _>| {
                response.as_ref().is_ok_and(|response| response.status == 200)
            };
            self.ready_count.set(responses.iter().filter(|response| is_ready(response)).count());
            self.poll_count.set(self.poll_count.get() + 1);
            loop {
                let next = self.requests.borrow_mut().pop_front();
                let Some(request) = next else { break };
                let sent_at = turmoil::sim_elapsed().unwrap_or_default();
                let client = HttpClient { collection: request.collection, ..client.clone() };
                let error = execute_request(&client, &gateways, &request).await.err();
                self.results.borrow_mut().push(OperatorResult { request, sent_at, error });
            }
            tokio::time::sleep(POLL_INTERVAL).await; // simulated: the readiness polling interval
        }
    }
}

/// Sends a request to one gateway after another until it succeeds or the attempts run out.
async fn execute_request(
    client: &HttpClient,
    gateways: &[(MemberName, String)],
    request: &OperatorRequest,
) -> Result<(), String> {
    let mut last_error = "no gateway responded".to_owned();
    for (_, addr) in gateways.iter().cycle().take(MAX_ATTEMPTS) {
        let Some(node_ids) = node_ids_by_address(client, addr).await else { continue };
        let mut body = request.body.clone();
        for key in ["node", "from", "to"] {
            let Some(node_addr) = body[key].as_str() else { continue };
            let Some(&node_id) = node_ids.get(node_addr) else {
                return Err(format!("node {node_addr} is not in the cluster metadata"));
            };
            body[key] = node_id.into();
        }
        match http::send_request(client, addr, "POST", &request.path, Some(&body), REQUEST_TIMEOUT).await {
            Ok(response) if response.status == 200 => return Ok(()),
            Ok(response) => last_error = format!("{} {}", response.status, response.body["error"]["message"]),
            Err(failure) => last_error = failure.kind.to_owned(),
        }
    }
    Err(last_error)
}

/// Returns the id of every node in the cluster metadata, keyed by internal address.
async fn node_ids_by_address(client: &HttpClient, addr: &str) -> Option<BTreeMap<String, u64>> {
    let response = http::send_request(client, addr, "GET", "/v1/cluster", None, REQUEST_TIMEOUT).await.ok()?;
    let nodes = response.body["nodes"].as_array()?;
    nodes.iter().map(|node| Some((node["internal_addr"].as_str()?.to_owned(), node["id"].as_u64()?))).collect()
}
