//! A blocking interface to `docent-client`, for load generators that use one thread for each request in flight.

use crate::credentials;
use anyhow::{Context, Result, anyhow};
use docent_client::{AddressError, ClientOptions, ClusterClient, GrpcClient, GrpcMethod, v1};
use docent_types::CollectionName;
use std::fmt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

/// A node allows 128 concurrent calls on one connection, and a load generator has up to 640 in flight. With fewer
/// connections, writes that wait for an election would delay all other requests.
const CONNECTIONS_PER_NODE: usize = 5;

/// The runtime that drives the connections of all clients in this process.
static RUNTIME: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build());

/// A gRPC client that fails over between the given nodes.
///
/// A client with one address makes exactly one attempt for each call, so its caller sees the outcome of every attempt.
pub struct BlockingClient {
    /// The underlying clients. Each has its own connection to every node.
    clients: Result<Vec<ClusterClient>, AddressError>,
    call_count: AtomicUsize,
}

impl BlockingClient {
    /// Creates a client whose attempts time out after `timeout`. If an address is malformed, every call fails.
    pub fn new(addresses: &[String], timeout: Duration) -> BlockingClient {
        let credentials = addresses.first().map(|addr| credentials::for_address(addr)).unwrap_or_default();
        let urls: Vec<String> = addresses.iter().map(|addr| credentials.url(addr)).collect();
        let options = ClientOptions::new(timeout)
            .with_ca(credentials.trust.map(|trust| trust.certificates))
            .with_key(credentials.key.and_then(|key| key.parse().ok()))
            .with_collection(credentials.collection.and_then(|name| CollectionName::new(name).ok()));
        let clients = (0..CONNECTIONS_PER_NODE).map(|_| ClusterClient::with_options(&urls, options.clone())).collect();
        BlockingClient { clients, call_count: AtomicUsize::new(0) }
    }

    /// Requests `n` recommendations for a user. Consecutive calls start at different nodes.
    pub fn recommend(&self, user: &str, n: u32) -> Result<v1::RecommendResponse> {
        let request = v1::RecommendRequest { user_id: user.to_owned(), n, ..Default::default() };
        self.call(GrpcClient::recommend, request)
    }

    /// Sends events and returns their outcomes in the same order. The events need ids, because they may be resent to
    /// another node.
    pub fn ingest(&self, events: &[v1::Event]) -> Result<Vec<String>> {
        let request = v1::IngestEventsRequest { events: events.to_vec(), ..Default::default() };
        let response = self.call(GrpcClient::ingest_events, request)?;
        Ok(response.results.into_iter().map(|result| result.outcome).collect())
    }

    fn call<R, T>(&self, method: GrpcMethod<R, T>, request: R) -> Result<T> {
        let runtime = RUNTIME.as_ref().map_err(|error| anyhow!("cannot start the clients' runtime: {error}"))?;
        let clients = self.clients.as_ref().map_err(AddressError::clone).context("cannot create the client")?;
        let number = self.call_count.fetch_add(1, Ordering::Relaxed);
        let client = &clients[number % clients.len()];
        Ok(runtime.block_on(client.call_idempotent_at(number, method, request))?)
    }
}

impl fmt::Debug for BlockingClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("BlockingClient").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_to_a_malformed_or_unreachable_address_fails_and_names_it() {
        for address in ["no-port", "127.0.0.1:1"] {
            let client = BlockingClient::new(&[address.to_owned()], Duration::from_secs(30));
            let error = client.recommend("u1", 1).unwrap_err();
            assert!(format!("{error:#}").contains(address), "{error:#}");
        }
    }
}
