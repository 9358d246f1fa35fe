//! The stages of a recommendation request, one file each. `pipeline.rs` runs them in order.

pub(crate) mod assign;
pub(crate) mod build_query;
pub(crate) mod business_rules;
pub(crate) mod explain;
pub(crate) mod fallback;
pub(crate) mod hydrate;
pub(crate) mod load_user;
pub(crate) mod public_basket;
pub(crate) mod record;
pub(crate) mod rerank;
pub(crate) mod reserves;
pub(crate) mod respond;
pub(crate) mod retrieve;
pub(crate) mod trials;
pub(crate) mod values;
