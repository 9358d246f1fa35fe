//! Tests `docent connect kafka` as a real process, between a real cluster and librdkafka's mock brokers.
//!
//! | module | contents |
//! |---|---|
//! | `fixture` | the brokers, a producer, and connector processes |
//! | `proxy` | what the mock brokers lack: TLS, SASL, and the list of aborted transactions |
//! | `records` | mapping, event ids, dead letters, items and users, and where reading starts |
//! | `groups` | default groups, and positions that are out of range, expired or another cluster's |
//! | `security` | TLS, SASL and aborted transactions, and the messages for wrong settings |
//! | `faults` | outages, kills and rebalances |
//! | `rate` | the benchmark against `docent import` |

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test fails by panicking, and waits by the machine's clock"
)]

mod faults;
mod fixture;
mod groups;
mod proxy;
mod rate;
mod records;
mod security;
#[allow(dead_code, reason = "the other tests of clusters use the rest")]
#[path = "../../../tests/it/support.rs"]
mod support;
