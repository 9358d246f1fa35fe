//! Converts gRPC messages to the serde types of the HTTP API, so that `--output json` has the shape that the OpenAPI
//! document describes. The messages in `proto/generator/src/json_messages.rs` have that shape already, and are printed as they are.
//!
//! gRPC writes an absent value as 0 or as the empty string, and the variant of an enum as its name. A conversion fails
//! if it meets a name that this binary does not know.
//!
//! gRPC carries attributes as text, so their conversions take the `types` that the schema declares.

mod cluster;
mod data;
pub mod fields;
mod recommendations;
mod training;

pub use cluster::{ClusterStatus, cluster, replica_move, shard_split};
pub use data::{event, item, user};
pub use fields::convert_all;
pub use recommendations::{explanation, recommend_response, recommendation_history, stored_recommendation};
pub use training::{compared_user, job, model, schedule, study};
