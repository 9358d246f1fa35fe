//! The mark that tells a browser's claim from a backend's report (decision 0112).
//!
//! Events are packed and cannot gain a field, so the mark is an entry of their context. Inside the cluster its key is
//! empty. No release accepts that key from a client, so no logged event has the mark by accident. Clients see the entry
//! as `docent.source = browser`, and an import of an export turns that into the mark again.

use crate::event::Event;
use crate::schema::Schema;

/// The key of the mark in a stored context. It sorts before all other keys.
pub const BROWSER_MARK_KEY: &str = "";
/// The value of the mark if the event was a dislike when it was sent. A shard cannot read the schema while it applies a
/// command. The value is empty for all other events.
pub const DISLIKE_MARK_VALUE: &str = "-";

const PUBLIC_KEY: &str = "docent.source";
const PUBLIC_VALUE: &str = "browser";

impl Event {
    /// Marks a validated event if a browser has sent it, or if a backend says that it came from one.
    pub fn record_source(&mut self, is_sent_by_browser: bool, schema: &Schema) {
        if is_sent_by_browser || self.context.get(PUBLIC_KEY).is_some_and(|source| source == PUBLIC_VALUE) {
            self.context.remove(PUBLIC_KEY);
            let is_dislike = schema.signal(&self.event_type, self.value) < 0.0;
            let value = if is_dislike { DISLIKE_MARK_VALUE } else { "" };
            self.context.insert(BROWSER_MARK_KEY.to_owned(), value.to_owned());
        }
    }

    /// Replaces the mark by the entry that clients see.
    pub fn present_source(&mut self) {
        if self.context.remove(BROWSER_MARK_KEY).is_some() {
            self.context.insert(PUBLIC_KEY.to_owned(), PUBLIC_VALUE.to_owned());
        }
    }
}
