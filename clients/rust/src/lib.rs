//! A gRPC client for Docent that fails over between the nodes of a cluster.
//!
//! Every node can serve every request. [`ClusterClient`] therefore calls the node that responded last and tries the
//! others in turn when that node is down. Requests and responses are the messages of the `docent.v1` API, in [`v1`].
//!
//! ```no_run
//! use docent_client::{ClusterClient, GrpcClient, v1};
//! use std::time::Duration;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let nodes = ["127.0.0.1:7501".to_owned(), "127.0.0.1:7502".to_owned()];
//! let cluster = ClusterClient::new(&nodes, Duration::from_secs(2))?;
//!
//! let request = v1::RecommendRequest { user_id: "u1".to_owned(), n: 10, ..Default::default() };
//! let response = cluster.call_idempotent(GrpcClient::recommend, request).await?;
//! for item in response.items {
//!     println!("{} {}", item.id, item.score);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A node that does not listen on loopback requires TLS and an API key. [`ClientOptions`] supplies the key and the CA,
//! and [`NodeAddress`] says which addresses are reached over TLS.
//!
//! When a connection breaks during a call, the client cannot know whether the node executed it.
//! [`ClusterClient::call_idempotent`] then sends the request to the next node. [`ClusterClient::call_at_most_once`]
//! returns an error of kind [`ErrorKind::Unknown`] instead, and suits requests such as starting a training job.
//!
//! A call fails only after every node has been tried. This example runs without a cluster:
//!
//! ```
//! use docent_client::{ClusterClient, GrpcClient, is_cluster_unreachable, v1};
//! use std::time::Duration;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // Nothing listens on these ports.
//! let nodes = ["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
//! let cluster = ClusterClient::new(&nodes, Duration::from_secs(2))?;
//!
//! let result = cluster.call_idempotent(GrpcClient::recommend, v1::RecommendRequest::default()).await;
//! assert!(result.is_err_and(|error| is_cluster_unreachable(&error)));
//! # Ok(())
//! # }
//! ```

mod address;
mod audience;
mod cluster_client;
mod error;
mod model_upload;
mod options;
mod tls;

pub use address::NodeAddress;
pub use cluster_client::{CallRetryPolicy, ClusterClient, GrpcClient, GrpcMethod};
pub use docent_proto::client::{GrpcCall, ResponseStream};
pub use docent_proto::v1;
pub use docent_types::collection::CollectionName;
pub use docent_types::{Error, ErrorKind};
pub use error::{AddressError, is_cluster_unreachable, is_refusal, is_tls_misconfigured, is_transient, server_error};
pub use model_upload::ModelUploader;
pub use options::{ClientKey, ClientOptions, KeyInterceptor, MalformedKeyError};
pub use tls::{CaCertificates, MalformedCaError};
