//! Operations that manage the cluster, its models and its configuration.
//!
//! Reads are served from this node's copy of the cluster metadata. Changes go to the coordinators, and then wait
//! briefly until that copy reflects them, so that a client reads its own writes.
//!
//! | module | responsibility |
//! |---|---|
//! | [`cluster`] | cluster status, readiness, placement, and the activation of models |
//! | `overview` | the health, size and traffic of the whole cluster |
//! | `metadata_age` | how long ago the coordinators confirmed this node's copy |
//! | [`join_tokens`] | listing and revoking join tokens |
//! | [`training`] | jobs, schedules and studies |
//! | [`experiments`] | experiments, their results and their guardrails |
//! | [`schema`], [`scenarios`] | the schema, and stored business rules |
//! | [`keys`] | API keys |
//! | [`backup`] | backup and restore of entire shards |
//! | [`serving_state`] | backup and restore of models, experiments and API keys |
//! | [`purges`] | purges, and the receipts of erasures |
//! | [`erasure_list`] | the list of erasures and opt-outs that a restore applies |
//! | [`verify`] | comparison of a shard's replicas by digest |
//! | [`recovery`] | recovery of shards that have lost their quorum |

pub mod backup;
pub mod cluster;
pub mod erasure_list;
pub mod experiments;
pub mod join_tokens;
pub mod keys;
pub(crate) mod metadata_age;
mod overview;
pub mod purges;
pub mod recovery;
pub mod scenarios;
pub mod schema;
pub mod serving_state;
pub mod training;
pub mod verify;
