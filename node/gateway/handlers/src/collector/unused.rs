//! Counts what the collector did not use of one request.

use docent_api::collector::{UnusedInput, UnusedReason};
use std::collections::BTreeMap;

/// The number of entries from which further names are counted together, without a name.
const MAX_NAMED_ENTRIES: usize = 50;
/// The length at which a name is cut off.
const MAX_NAME_BYTES: usize = 100;

/// A reason, with the name of the tracked event, call, field or trait that it concerns.
pub type UnusedKey = (UnusedReason, Option<String>);

#[derive(Debug)]
struct UnusedEntry {
    count: u64,
    first_message: u32,
}

/// The unused input of one request. Its size is bounded.
#[derive(Debug, Default)]
pub struct UnusedCounts(BTreeMap<UnusedKey, UnusedEntry>);

/// Adds to the counts on behalf of one message.
pub(super) struct UnusedInMessage<'a> {
    counts: &'a mut UnusedCounts,
    message_index: u32,
}

impl UnusedCounts {
    pub(super) fn for_message(&mut self, message_index: u32) -> UnusedInMessage<'_> {
        UnusedInMessage { counts: self, message_index }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&UnusedKey, u64)> {
        self.0.iter().map(|(key, entry)| (key, entry.count))
    }

    /// Returns the entries that the caller may see.
    pub fn into_response(self, is_browser: bool) -> Vec<UnusedInput> {
        let mut entries = Vec::new();
        for ((reason, name), UnusedEntry { count, first_message }) in self.0 {
            if is_browser && reason.depends_on_stored_data() {
                continue;
            }
            let message = format!("{}; {}", reason.problem(), reason.fix());
            entries.push(UnusedInput { reason, name, count, first_message, message });
        }
        entries
    }

    /// Returns true if no further name may be added. Entries without a name do not count, or a browser could tell from
    /// the names in its response whether a hidden reason has occurred.
    fn has_max_names(&self) -> bool {
        self.0.keys().filter(|(_, name)| name.is_some()).count() >= MAX_NAMED_ENTRIES
    }
}

impl UnusedInMessage<'_> {
    pub(super) fn add(&mut self, reason: UnusedReason) {
        self.add_count(reason, None, 1);
    }

    pub(super) fn add_named(&mut self, reason: UnusedReason, name: &str) {
        self.add_count(reason, Some(name), 1);
    }

    pub(super) fn add_count(&mut self, reason: UnusedReason, name: Option<&str>, count: usize) {
        if count == 0 {
            return;
        }
        // Operators see these names, and a sender may have put an e-mail address into one.
        let name = name.filter(|name| !name.contains('@'));
        let mut key = (reason, name.map(|name| name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned()));
        if !self.counts.0.contains_key(&key) && self.counts.has_max_names() {
            key = (reason, None);
        }
        let entry = self.counts.0.entry(key).or_insert(UnusedEntry { count: 0, first_message: self.message_index });
        entry.count += count as u64;
        entry.first_message = entry.first_message.min(self.message_index);
    }
}
