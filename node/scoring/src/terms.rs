//! The terms of the scoring plans, one file each.

pub mod attributes;
pub mod boost;
pub mod cart;
pub mod clicks;
pub mod cold_start;
pub mod distance;
pub mod ended_search;
pub mod freshness;
pub mod ratings;
pub mod same_order;
pub mod shared_term;
