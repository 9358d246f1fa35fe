//! How a score comes about. [`plan`] lists the terms of each kind of list, and each term is one file in [`terms`].
//!
//! A score estimates the log odds that an item is chosen. Serving, explanations and a job's evaluation all compute it
//! with this crate, which is pure: it reads no clock, does no I/O, and scores each candidate by itself.

mod input;
mod live_scorer;
mod model_scorer;
pub mod plan;
#[cfg(test)]
mod reference;
pub mod repeat_limit;
mod score_scale;
pub mod terms;

pub use input::{ItemEvidence, QueryEvidence, RankedCandidate, TermCalibration, TermContext, TermParameters};
pub use live_scorer::{LiveEvidence, LiveScorer, LiveTerm};
pub use model_scorer::{ModelScorer, ModelTerm};
pub use score_scale::ScoreScale;
