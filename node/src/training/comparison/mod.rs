//! Runs comparisons. Each attempt of the job trains one candidate on a training snapshot whose held-out events are
//! hidden, or takes a stored version. The driver then loads that model for itself, and makes the test users' lists.
//!
//! | module | contents |
//! |---|---|
//! | `attempt` | the driver's steps before and after the training |
//! | `test_set` | the split and the test users, which all candidates share |
//! | `snapshot_reads` | reads test users, histories and counts from a node's pins |
//! | `worker_client` | the driver's calls for those reads |
//! | `service` | the handler of those calls |
//! | `loaded_candidate` | a model in the driver's memory, and its lists |
//! | `store` | what the driver keeps between attempts, and afterwards |

mod attempt;
mod loaded_candidate;
mod service;
mod snapshot_reads;
mod store;
mod test_set;
mod worker_client;

pub(super) use attempt::ComparisonAttempt;
pub use attempt::ComparisonDependencies;
pub(crate) use service::ComparisonService;
pub use store::ComparisonStore;
