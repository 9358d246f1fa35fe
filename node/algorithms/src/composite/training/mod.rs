//! The distributed training of a composite model.
//!
//! | module | contents |
//! |---|---|
//! | `driver` | the order of the phases |
//! | `reused_choices` | what a job takes over from the live version |
//! | `message` | the phases, and the blobs that workers pull from each other |
//! | `worker` | one worker's side of the phases |
//! | `retained` | the parts that an owner keeps from one run to the next |
//! | `retained_bytes` | results that wait for a later phase, in scratch files if they are large |
//! | `statistics` | fitting the vocabulary and the context priors from the workers' summaries |
//! | `owner_index` | an item owner's share of the evaluated version, which answers the calls of user workers |
//! | `owners` | a user worker's client of all owners |
//! | `timeline` | building queries from a user's timeline |
//! | `like_log` | the times of all likes, from which a replay computes the live counts of its moment |
//! | `replay_points` | choosing the moments of a timeline to replay, and what each should predict |
//! | `shown_lists` | sampling the lists that users were shown and clicked on |
//! | `replay` | generating the ranker's training examples |
//! | `list_sample` | the likes, orders and new visitors on which each kind of list is measured |
//! | `spilled_examples` | keeping those examples in scratch files while the ranker is fitted |
//! | `example_export` | keeping them with their users and items, for an export |
//! | `dated_examples` | the candidates on which freshness is fitted |
//! | `ancillary_items` | finding postage, bags and fees in a sample of orders |
//! | `buyer_sample` | the visits that show which purchases end a search |
//! | `evaluation` | ranking for the offline evaluation |

mod ancillary_items;
mod buyer_sample;
mod catalog_sample;
mod dated_examples;
mod driver;
mod evaluation;
mod example_export;
mod kept_candidates;
mod like_log;
mod list_sample;
mod message;
mod owner_index;
mod owners;
mod replay;
mod replay_points;
mod retained;
mod retained_bytes;
mod reused_choices;
mod shown_lists;
mod spilled_examples;
mod statistics;
mod timeline;
mod untrained_items;
mod worker;

pub(super) use driver::run_job;
pub use message::{CompositeBlob, CompositeRequest};
pub(super) use retained::{EarlierChannelParts, TrainedChannelParts};
pub(super) use worker::CompositeWorker;
