//! The API keys that the harness's clients present, by the address that they call.
//!
//! Clients are created from bare addresses throughout the harness, often on threads that have no access to their
//! cluster. A test cluster therefore registers its key here for each of its members. For any other address, such as
//! those of a drill, the key is the value of `DOCENT_KEY`.

use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::process::Command;

const KEY_VARIABLE: &str = "DOCENT_KEY";

/// `None` marks a member that is called without a key.
static KEYS_BY_ADDRESS: RwLock<BTreeMap<String, Option<String>>> = RwLock::new(BTreeMap::new());

/// Sets the key with which clients that are created from now on call `addr`.
pub fn register_key(addr: &str, key: Option<&str>) {
    KEYS_BY_ADDRESS.write().insert(addr.to_owned(), key.map(str::to_owned));
}

/// Returns the key with which to call `addr`.
pub fn key_for(addr: &str) -> Option<String> {
    match KEYS_BY_ADDRESS.read().get(addr) {
        Some(key) => key.clone(),
        None => std::env::var(KEY_VARIABLE).ok().filter(|key| !key.is_empty()),
    }
}

/// Sets the environment with which the CLI, or a script that runs it, calls these nodes of one cluster.
pub fn direct_cli_to(command: &mut Command, nodes: &[String]) {
    command.env("DOCENT_NODES", nodes.join(","));
    match nodes.first().and_then(|addr| key_for(addr)) {
        Some(key) => command.env(KEY_VARIABLE, key),
        None => command.env_remove(KEY_VARIABLE),
    };
}
