//! The channels: the sources of candidates and scores of which models are made.

pub mod gradient;
pub mod graph;
pub mod ials;
pub mod transitions;
pub(crate) mod vectors;
