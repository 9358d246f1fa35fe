//! Steering: a product team's say over the contents of a list. Pure; gateways and shards share it.
//!
//! | module | owns |
//! |---|---|
//! | [`field`] | the properties of an item that rules can name |
//! | [`filter`] | filters and their meaning |
//! | [`grammar`] | the filter language |
//! | [`value_kinds`] | warnings of comparisons with values of another type |
//! | [`rules`] | a query's steering merged with its scenario's, compiled |
//! | [`page`] | positions: pins and caps |
//! | [`variety`] | diversity, exploration, serendipity and onboarding: the choice for each position |
//! | [`space`] | the similarity of items |
//! | [`cursor`] | the state carried from page to page |

pub mod cursor;
pub mod field;
pub mod filter;
pub mod grammar;
pub mod page;
pub mod rerank;
pub mod rules;
pub mod similarity;
pub mod value_kinds;
