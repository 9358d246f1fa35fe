//! Runs a recommendation request as a list of stages. Start reading at [`recommend`].
//!
//! | stage | file in `stages/` | output |
//! |---|---|---|
//! | load the user | `load_user.rs` | consent, blocks, seen items and the user's model query |
//! | assign | `assign.rs` | the user's arm in an experiment, and their enrollment |
//! | check a browser's basket | `public_basket.rs` | the request without the items that are hidden from browsers |
//! | build the query | `build_query.rs` | the candidate channels and the exclusions |
//! | retrieve and rank | `retrieve.rs` | the best candidates of all item shards, ordered by score |
//! | apply business rules | `business_rules.rs` | pinned items, fatigued items, and a page that respects the caps |
//! | fill reserves | `reserves.rs` | the items of the positions that are reserved for a filter |
//! | try uncertain items | `trials.rs` | the items of the positions that go to trials |
//! | re-rank | `rerank.rs` | the candidate for each position, as chosen by the [`rerankers`] |
//! | hydrate | `hydrate.rs` | item metadata |
//! | fall back | `fallback.rs` | for an empty list, the context with which the stages above run once more |
//! | rank values | `values.rs` | for a list of values, the best ones; the stages above then fill each one's row |
//! | explain | `explain.rs` | the history items that contributed most to each score |
//! | record | `record.rs` | an entry in the queue of the recommendation store |
//! | respond | `respond.rs` | the response with its cursor, session token, coverage and warnings |
//!
//! Ranking has no stage of its own. Each item shard filters, scores, boosts and ranks its items in one scan (see
//! `docent-serving`), so that only its best candidates cross the network.
//!
//! A stage reads the immutable [`QueryContext`] and the outputs of earlier stages, and returns its own output.
//! Warnings, shard coverage and timings go into a `QueryReport`. In a sampled trace, each stage runs in a span of its
//! own (`docent_runtime::traces`). All access to the cluster goes through a [`PipelineBackend`].
//!
//! | module | contents |
//! |---|---|
//! | `pipeline` | the order of the stages |
//! | `list_choice` | the request for the kind of list that a scenario chooses |
//! | `item_explanation` | why one item is or is not in a list |
//! | [`rerankers`] | the re-ranking trait and the list of its implementations |
//! | [`similarity`] | the similarity of items, for re-ranking |
//! | [`backend`] | the interface to the cluster, which the gateway implements |
//! | [`session`] | the session token |
//! | `cursor_token` | the cursor as clients hold it |
//! | `context`, `report`, `coverage` | a request's immutable inputs, and what is observed while it runs |
//! | `exposure` | which lists the click model ranks, and what it said about their items |
//! | `page` | the results, as the stages pass them to each other |
//! | `rule_references` | the business rules with the values of the user's attributes, the history and the viewed item |
//! | `basket`, `exclusions` | the meaning of a basket's events, and the items that a scan must skip |

pub mod backend;
mod basket;
mod context;
mod coverage;
mod cursor_token;
mod exclusions;
mod exposure;
mod item_explanation;
mod list_choice;
mod page;
mod pipeline;
mod report;
pub mod rerankers;
mod rule_references;
pub mod session;
pub mod similarity;
mod stages;

pub use backend::PipelineBackend;
pub use context::{QueryContext, ResponseDetail};
pub use item_explanation::explain_item;
pub use pipeline::{probe, recommend};
pub use stages::assign::{PageModel, page_model};
