//! The connections to a cluster's nodes and the failover between them.

use crate::address::NodeAddress;
use crate::error::{AddressError, is_transient, root_cause, server_error, tls_error, unreachable_error};
use crate::options::{ClientOptions, KeyInterceptor};
use crate::tls::{self, CONNECT_TIMEOUT, CaCertificates, TlsSetupError};
use docent_proto::client::{DocentClient, EncodedRequest, EncodedResponse, GrpcCall};
use docent_proto::convert::error::from_status;
use docent_types::collection::CollectionName;
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::{Error, ErrorKind};
use hyper_util::rt::TokioIo;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tonic::client::Grpc;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};

const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// How often [`ClusterClient::call_with_retries`] repeats a call.
const MAX_RETRIES: u32 = 15;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Names the node of [`ClusterClient::from_connection`] in requests and errors. Nothing connects to it.
const IN_PROCESS_URL: &str = "http://this-node:80";

/// The generated gRPC client for one node. It has one method for each RPC of `docent.v1`.
pub type GrpcClient = DocentClient;

/// A method of [`GrpcClient`], such as `GrpcClient::recommend`, with the request `R` and the response `T`.
pub type GrpcMethod<R, T> = fn(&mut GrpcClient, R) -> GrpcCall<T>;

/// Whether a request may be sent again when it is unknown whether a node executed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRetryPolicy {
    /// The request is a read, or a write that has the same effect when applied twice. It is sent to the next node.
    Idempotent,
    /// The request must not be applied twice. The call fails with [`ErrorKind::Unknown`].
    Never,
}

/// A client that calls any reachable node of one cluster. It can be shared between tasks, and its clones
/// share the connections.
#[derive(Clone)]
pub struct ClusterClient {
    nodes: Arc<[NodeConnection]>,
    /// The index in `nodes` of the node that last served a call successfully.
    preferred_index: Arc<AtomicUsize>,
    timeout: Duration,
    collection: Option<CollectionName>,
}

impl ClusterClient {
    /// Creates a client for addresses in the forms that [`NodeAddress`] lists. Connections are opened on first use.
    ///
    /// `timeout` limits each attempt, so a call that tries several nodes can take a multiple of it. A client
    /// with a single address makes exactly one attempt for each call.
    ///
    /// # Errors
    /// Fails if `addresses` is empty or one of them is malformed.
    pub fn new(addresses: &[String], timeout: Duration) -> Result<ClusterClient, AddressError> {
        ClusterClient::with_options(addresses, ClientOptions::new(timeout))
    }

    /// Creates a client like [`ClusterClient::new`], with options such as a CA and an API key.
    ///
    /// # Errors
    /// Fails if `addresses` is empty or one of them is malformed.
    pub fn with_options(addresses: &[String], options: ClientOptions) -> Result<ClusterClient, AddressError> {
        if addresses.is_empty() {
            return Err(AddressError::NoNodes);
        }
        let addresses = addresses.iter().map(|address| NodeAddress::parse(address, options.ca.is_some()));
        let addresses: Vec<NodeAddress> = addresses.collect::<Result<_, _>>()?;
        let tls = if addresses.iter().any(NodeAddress::uses_tls) {
            Some(options.ca.clone().unwrap_or_else(CaCertificates::from_system).grpc_connector())
        } else {
            None
        };
        let nodes = addresses.into_iter().map(|address| NodeConnection::new(address, tls.as_ref(), &options));
        let nodes = nodes.collect::<Result<_, _>>()?;
        Ok(ClusterClient {
            nodes,
            preferred_index: Arc::default(),
            timeout: options.timeout,
            collection: options.collection,
        })
    }

    /// Creates a client for the one node at the other end of `connection`, which is open already and is never reopened.
    /// A node uses this to call itself.
    ///
    /// # Errors
    /// `Unavailable` if the HTTP/2 handshake fails.
    pub async fn from_connection(connection: DuplexStream, timeout: Duration) -> Result<ClusterClient, Error> {
        let unavailable = |cause: String| Error::new(ErrorKind::Unavailable, format!("cannot call this node: {cause}"));
        let address = NodeAddress::parse(IN_PROCESS_URL, false).map_err(|error| unavailable(error.to_string()))?;
        let node = NodeConnection::new(address, None, &ClientOptions::new(timeout));
        let node = node.map_err(|error| unavailable(error.to_string()))?;

        let mut connection = Some(TokioIo::new(connection));
        let connect = tower::service_fn(move |_: Uri| {
            std::future::ready(connection.take().ok_or_else(|| std::io::Error::other("the connection is closed")))
        });
        let channel = node.endpoint.connect_with_connector(connect).await;
        let client = node.client_for(channel.map_err(|error| unavailable(error.to_string()))?);
        let nodes = Arc::from([NodeConnection { client: OnceCell::from(client), ..node }]);
        Ok(ClusterClient { nodes, preferred_index: Arc::default(), timeout, collection: None })
    }

    /// Returns a client on the same connections whose calls name a collection. A collection's own key does not need it.
    #[must_use]
    pub fn with_collection(&self, name: CollectionName) -> ClusterClient {
        ClusterClient { collection: Some(name), ..self.clone() }
    }

    /// Returns a client on the same connections whose calls name no collection.
    #[must_use]
    pub fn without_collection(&self) -> ClusterClient {
        ClusterClient { collection: None, ..self.clone() }
    }

    /// Returns a client on the same connections with another timeout for each attempt.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> ClusterClient {
        ClusterClient { timeout, ..self.clone() }
    }

    /// Returns the collection that the client's calls name.
    pub fn collection(&self) -> Option<&CollectionName> {
        self.collection.as_ref()
    }

    /// Returns the number of nodes that the client was given.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the address of the node that last served a call, or of the first node before any call.
    pub fn preferred_address(&self) -> &NodeAddress {
        &self.nodes[self.preferred_index.load(Ordering::Relaxed)].address
    }

    /// Returns the timeout of one attempt on one node.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Calls `method`, such as `GrpcClient::recommend`, with a request that is safe to send twice.
    ///
    /// # Errors
    /// See [`ClusterClient::call_starting_at`].
    pub fn call_idempotent<R, T>(
        &self,
        method: GrpcMethod<R, T>,
        request: R,
    ) -> impl Future<Output = Result<T, Error>> {
        let first_index = self.preferred_index.load(Ordering::Relaxed);
        self.send(first_index, CallRetryPolicy::Idempotent, method(&mut GrpcClient::disconnected(), request))
    }

    /// Like [`ClusterClient::call_idempotent`], but outlasts an election or a short overload. It suits one step of a
    /// long task, whose progress a failure would waste.
    ///
    /// # Errors
    /// See [`ClusterClient::call_starting_at`].
    pub async fn call_with_retries<R: Clone, T>(&self, method: GrpcMethod<R, T>, request: &R) -> Result<T, Error> {
        for _ in 0..MAX_RETRIES {
            match self.call_idempotent(method, request.clone()).await {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        self.call_idempotent(method, request.clone()).await
    }

    /// Calls `method` with a request that must not be applied twice. It fails over only when a node certainly did not
    /// execute the request.
    ///
    /// # Errors
    /// See [`ClusterClient::call_starting_at`].
    pub fn call_at_most_once<R, T>(
        &self,
        method: GrpcMethod<R, T>,
        request: R,
    ) -> impl Future<Output = Result<T, Error>> {
        let first_index = self.preferred_index.load(Ordering::Relaxed);
        self.send(first_index, CallRetryPolicy::Never, method(&mut GrpcClient::disconnected(), request))
    }

    /// Like [`ClusterClient::call_idempotent`], but tries node `first_index` first, modulo the number of nodes.
    ///
    /// # Errors
    /// See [`ClusterClient::call_starting_at`].
    pub fn call_idempotent_at<R, T>(
        &self,
        first_index: usize,
        method: GrpcMethod<R, T>,
        request: R,
    ) -> impl Future<Output = Result<T, Error>> {
        self.send(first_index, CallRetryPolicy::Idempotent, method(&mut GrpcClient::disconnected(), request))
    }

    async fn send<T>(&self, first_index: usize, retry_policy: CallRetryPolicy, call: GrpcCall<T>) -> Result<T, Error> {
        let response = self.send_encoded(first_index, retry_policy, call.request).await?;
        (call.decode)(response).map_err(|status| from_status(&status))
    }

    /// The future is boxed, so that the failover is compiled here once, and not for each method in each calling crate.
    fn send_encoded(
        &self,
        first_index: usize,
        retry_policy: CallRetryPolicy,
        request: EncodedRequest,
    ) -> Pin<Box<dyn Future<Output = Result<EncodedResponse, Error>> + Send + '_>> {
        Box::pin(self.call_starting_at(first_index, retry_policy, move |client| client.send(request.clone())))
    }

    /// Runs `attempt` on the node that responded last, and on the others in turn if that fails.
    ///
    /// # Errors
    /// See [`ClusterClient::call_starting_at`].
    pub async fn call<T, F, Fut>(&self, retry_policy: CallRetryPolicy, attempt: F) -> Result<T, Error>
    where
        F: Fn(GrpcClient) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_starting_at(self.preferred_index.load(Ordering::Relaxed), retry_policy, attempt).await
    }

    /// Runs `attempt` on node `first_index` (modulo the number of nodes), and on the following nodes if that fails.
    /// Each node is tried once. Callers vary `first_index` to spread load over the nodes.
    ///
    /// # Errors
    /// - A node's error is returned immediately if it is not retryable, or if the cluster is overloaded.
    /// - [`ErrorKind::Unknown`] means that an attempt under [`CallRetryPolicy::Never`] got no response.
    /// - When all nodes have failed, the result is the last error response. If there was none, it is an error for
    ///   which [`is_cluster_unreachable`](crate::is_cluster_unreachable) or
    ///   [`is_tls_misconfigured`](crate::is_tls_misconfigured) returns true.
    pub async fn call_starting_at<T, F, Fut>(
        &self,
        first_index: usize,
        retry_policy: CallRetryPolicy,
        attempt: F,
    ) -> Result<T, Error>
    where
        F: Fn(GrpcClient) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let mut last_server_error = None;
        let mut transport_failures = Vec::new();
        let mut tls_failure_count = 0;
        for offset in 0..self.nodes.len() {
            let node_index = first_index.wrapping_add(offset) % self.nodes.len();
            let node = &self.nodes[node_index];
            let client = match node.client(self.timeout.max(CONNECT_TIMEOUT)).await {
                Ok(client) => client,
                Err(failure) => {
                    transport_failures.push(format!("{} ({})", node.address, failure.reason));
                    tls_failure_count += usize::from(failure.is_tls_setup_error);
                    continue;
                }
            };

            let client = match &self.collection {
                Some(name) => client.with_collection(name),
                None => client,
            };
            let outcome = tokio::time::timeout(self.timeout, attempt(client)).await;
            let reason = match outcome {
                Ok(Ok(response)) => {
                    self.preferred_index.store(node_index, Ordering::Relaxed);
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => match server_error(&status) {
                    // Trying another node of an overloaded cluster would only add load.
                    Some(error) if error.kind.is_retryable() && error.kind != ErrorKind::Overloaded => {
                        last_server_error = Some(error);
                        continue;
                    }
                    Some(error) => return Err(error),
                    None => root_cause(&status).to_string(),
                },
                Err(_) => format!("timed out after {} s", self.timeout.as_secs_f64()),
            };

            if retry_policy == CallRetryPolicy::Never {
                let message = format!("the request was sent to {} but got no response: {reason}", node.address);
                return Err(Error::new(ErrorKind::Unknown, message));
            }
            transport_failures.push(format!("{} ({reason})", node.address));
        }
        if tls_failure_count == self.nodes.len() {
            return Err(tls_error(&transport_failures));
        }
        Err(last_server_error.unwrap_or_else(|| unreachable_error(&transport_failures)))
    }
}

/// One node's address and its lazily opened connection.
struct NodeConnection {
    address: NodeAddress,
    endpoint: Endpoint,
    /// `None` if the node is reached in plaintext.
    tls: Option<TlsConnector>,
    interceptor: KeyInterceptor,
    client: OnceCell<GrpcClient>,
}

/// Why no connection to a node was opened.
struct ConnectFailure {
    reason: String,
    is_tls_setup_error: bool,
}

impl NodeConnection {
    fn new(
        address: NodeAddress,
        tls: Option<&TlsConnector>,
        options: &ClientOptions,
    ) -> Result<NodeConnection, AddressError> {
        let endpoint = Endpoint::from_shared(address.url())
            .map_err(|_| AddressError::Malformed(address.to_string()))?
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES);
        let tls = tls.filter(|_| address.uses_tls()).cloned();
        let interceptor = KeyInterceptor(options.key.clone());
        Ok(NodeConnection { address, endpoint, tls, interceptor, client: OnceCell::new() })
    }

    /// Returns the node's client, connecting first if no earlier attempt has succeeded. Concurrent calls connect in
    /// turn, so `timeout` also limits the wait for the others.
    async fn client(&self, timeout: Duration) -> Result<GrpcClient, ConnectFailure> {
        match tokio::time::timeout(timeout, self.client.get_or_try_init(|| self.connect())).await {
            Ok(Ok(client)) => Ok(client.clone()),
            Ok(Err(error)) => {
                let cause = root_cause(&error);
                Err(ConnectFailure { reason: cause.to_string(), is_tls_setup_error: cause.is::<TlsSetupError>() })
            }
            Err(_) => {
                Err(ConnectFailure { reason: "timed out while connecting".to_owned(), is_tls_setup_error: false })
            }
        }
    }

    async fn connect(&self) -> Result<GrpcClient, tonic::transport::Error> {
        let channel = match self.tls.clone() {
            Some(connector) => {
                let address = self.address.clone();
                let connect = tower::service_fn(move |_: Uri| tls::connect(connector.clone(), address.clone()));
                self.endpoint.connect_with_connector(connect).await?
            }
            None => self.endpoint.clone().connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true).connect().await?,
        };
        Ok(self.client_for(channel))
    }

    fn client_for(&self, channel: Channel) -> GrpcClient {
        // Pages of exports can exceed tonic's default limit of 4 MiB.
        let grpc = Grpc::new(InterceptedService::new(channel, self.interceptor.clone()))
            // A gateway's response may be this large, because it joins those of several nodes.
            .max_decoding_message_size(2 * MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        DocentClient::with_transport(grpc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{is_cluster_unreachable, is_tls_misconfigured};
    use docent_proto::v1;
    use tokio::io::AsyncWriteExt;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Returns a client whose nodes count as connected, so that a test's closure decides the result of each attempt.
    fn connected_client(node_count: usize) -> ClusterClient {
        let cluster = ClusterClient::new(&vec!["127.0.0.1:1".to_owned(); node_count], TIMEOUT).unwrap();
        for node in cluster.nodes.iter() {
            node.client.set(DocentClient::disconnected()).unwrap();
        }
        cluster
    }

    /// Makes a call whose first attempt fails with `status`. Returns the number of the attempt that succeeded.
    async fn fail_once(cluster: &ClusterClient, policy: CallRetryPolicy, status: Status) -> Result<usize, Error> {
        let attempt_count = AtomicUsize::new(0);
        let attempt = |_| {
            let number = attempt_count.fetch_add(1, Ordering::Relaxed) + 1;
            std::future::ready(if number == 1 { Err(status.clone()) } else { Ok(Response::new(number)) })
        };
        cluster.call(policy, attempt).await
    }

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        assert_eq!(ClusterClient::new(&[], TIMEOUT).err(), Some(AddressError::NoNodes));
        for address in ["localhost", ":7501", "127.0.0.1:x", "", "http://h"] {
            let error = ClusterClient::new(&[address.to_owned()], TIMEOUT).err();
            assert_eq!(error, Some(AddressError::Malformed(address.to_owned())));
        }
        for address in ["localhost:7501", "http://10.0.0.1:80/", "[::1]:7501"] {
            assert!(ClusterClient::new(&[address.to_owned()], TIMEOUT).is_ok(), "{address}");
        }
    }

    #[tokio::test]
    async fn an_idempotent_call_fails_over_and_the_client_remembers_the_node() {
        let cluster = connected_client(3);
        let result = fail_once(&cluster, CallRetryPolicy::Idempotent, Status::unavailable("connection reset")).await;
        assert_eq!(result.unwrap(), 2);
        assert_eq!(cluster.preferred_index.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn any_other_call_reports_an_unknown_outcome_when_its_connection_breaks() {
        let result = fail_once(&connected_client(3), CallRetryPolicy::Never, Status::unavailable("reset")).await;
        assert_eq!(result.unwrap_err().kind, ErrorKind::Unknown);
    }

    #[tokio::test]
    async fn a_rejected_request_is_not_sent_to_another_node() {
        let result = fail_once(&connected_client(3), CallRetryPolicy::Idempotent, Status::invalid_argument("n")).await;
        assert!(result.is_err());
    }

    #[tokio::test]
    async fn a_port_without_tls_is_reported_as_a_mistake_and_not_as_an_outage() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cluster = ClusterClient::new(&[format!("https://{}", listener.local_addr().unwrap())], TIMEOUT).unwrap();
        let respond_in_plaintext = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            socket
        };
        let call = cluster.call_idempotent(GrpcClient::list_jobs, v1::ListJobsRequest::default());
        let (result, _socket) = tokio::join!(call, respond_in_plaintext);
        let error = result.unwrap_err();
        assert!(is_tls_misconfigured(&error) && error.message.contains("use http://"), "{error}");
    }

    #[tokio::test]
    async fn an_unreachable_cluster_is_reported_with_every_address() {
        let addresses = ["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
        let cluster = ClusterClient::new(&addresses, TIMEOUT).unwrap();
        let error = cluster.call_idempotent(GrpcClient::list_jobs, v1::ListJobsRequest::default()).await.unwrap_err();
        assert!(is_cluster_unreachable(&error), "{error}");
        assert!(addresses.iter().all(|address| error.message.contains(address)), "{error}");
    }
}
