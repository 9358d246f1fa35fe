//! Training on this node: input pinned at the cut, a worker for its share, a driver where the coordinator says so.
//!
//! | module | owns |
//! |---|---|
//! | [`cut`] | pinned views of this node's replicas at a job's cut |
//! | `ask` | a driver's questions about the cut, and who computes what |
//! | [`input`] | those views as the trainer's input; finished parts to disk |
//! | [`items`] | items as the last job read them |
//! | [`checkpoints`] | what a job has done so far, on disk while the process lives |
//! | [`exchange`] | the trainer's messages over the members' calls |
//! | [`cpu_monitor`] | the guaranteed share of the processors |
//! | [`drive`] | runs the jobs that the catalog gives to this node |

pub mod checkpoints;
pub mod cpu_monitor;
pub mod input;
mod input_planner;
pub mod item_cache;
pub mod job_runner;
pub mod snapshot;
pub mod transport;
