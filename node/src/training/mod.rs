//! This node's part in training. Every node pins its replicas at a job's training snapshot and runs a worker on them.
//! The node that the coordinator chooses as the driver also runs the job.
//!
//! | module | contents |
//! |---|---|
//! | [`job_runner`] | runs the jobs that this node drives |
//! | [`comparison`] | judges the candidates of a comparison |
//! | `embedding_wait` | lets a job wait until the items' texts are encoded |
//! | `input_planner` | creates a job's training snapshot and assigns virtual workers to nodes |
//! | [`snapshot`] | pins this node's replicas at a training snapshot |
//! | [`input`] | gives the worker its input from those pins, and stores its model parts |
//! | [`item_copies`] | copies items to the owners that have no replica of them |
//! | [`products`] | turns the variants in that input into products |
//! | `variants` | tells every worker the products of the variants, and learns their associations |
//! | `order_sample` | reads the orders from which those are learned |
//! | [`live_recommender`] | lets the worker query the live version |
//! | [`item_cache`] | caches items between jobs |
//! | [`checkpoints`] | stores the worker's checkpoints on disk |
//! | [`transport`] | carries the trainer's messages between nodes |
//! | [`cpu_monitor`] | keeps training at its guaranteed share of the processors |
//! | [`memory_monitor`] | gives a job its memory budget, and stops it before the node runs out of memory |
//! | `system_memory` | reads the memory limits of the machine and of cgroups |

pub mod checkpoints;
pub mod comparison;
pub mod cpu_monitor;
mod embedding_wait;
pub mod input;
mod input_planner;
pub mod item_cache;
pub mod item_copies;
pub mod job_runner;
pub mod live_recommender;
pub mod memory_monitor;
pub(crate) mod order_sample;
pub mod products;
pub mod snapshot;
pub mod system_memory;
pub mod transport;
pub(crate) mod variants;
