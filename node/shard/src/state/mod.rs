//! The interface between the state machines and the store.
//!
//! | module | contents |
//! |---|---|
//! | [`view`] | views of the state, batches of writes, transactions, and an in-memory fake |
//! | [`conformance`] | the tests that every view must pass |
//! | [`growth`] | what records and commands add to a collection's stored bytes |

pub mod conformance;
pub mod growth;
pub mod view;
