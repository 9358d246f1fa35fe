//! The mark that tells a browser's claim from a backend's report.
//!
//! Events are packed and cannot gain a field, so the mark is an entry of their context. Inside the cluster its key is
//! empty. No release accepts that key from a client, so no logged event has the mark by accident. Clients see the entry
//! as `docent.source = browser`, and an import of an export turns that into the mark again.

use crate::connector_mark::ConnectorMark;
use crate::event::Event;
use crate::order_line::REVISION_KEY;

/// The key of the mark in a stored context. It sorts before all other keys.
pub const BROWSER_MARK_KEY: &str = "";

/// The key under which a stored context lists the later imports that had the event too, separated by commas. An undo
/// keeps the event while one of its imports stands. Clients neither see nor set this entry.
pub const LATER_IMPORTS_KEY: &str = "docent.later_imports";

/// The value of the mark consists of these flags in this order, and the time of arrival. Each part is optional.
const DISLIKE_FLAG: char = '-';
const LISTED_FLAG: char = '+';
/// An event's own time stands for its arrival if they are at most this far apart, which keeps most marks short.
const ARRIVAL_TOLERANCE_MS: u64 = 60_000;

const PUBLIC_KEY: &str = "docent.source";
const PUBLIC_VALUE: &str = "browser";

/// What the gateway knew about a browser's event when it arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrowserMark {
    /// Whether the event was a dislike. A shard cannot read the schema while it applies a command.
    pub is_dislike: bool,
    /// Whether it had the signed id of a list that showed its item to its user.
    pub is_listed: bool,
    /// In Unix milliseconds, to within a minute.
    pub arrival_ms: i64,
}

impl BrowserMark {
    /// Reads the mark of an event whose own time is `timestamp_ms`.
    pub fn decode(value: &str, timestamp_ms: i64) -> BrowserMark {
        BrowserMark {
            is_dislike: value.starts_with(DISLIKE_FLAG),
            is_listed: value.contains(LISTED_FLAG),
            arrival_ms: value.trim_start_matches([DISLIKE_FLAG, LISTED_FLAG]).parse().unwrap_or(timestamp_ms),
        }
    }

    fn encode(self, timestamp_ms: i64) -> String {
        let mut value = String::new();
        if self.is_dislike {
            value.push(DISLIKE_FLAG);
        }
        if self.is_listed {
            value.push(LISTED_FLAG);
        }
        if self.arrival_ms.abs_diff(timestamp_ms) > ARRIVAL_TOLERANCE_MS {
            value.push_str(&self.arrival_ms.to_string());
        }
        value
    }
}

impl Event {
    /// Returns true if a backend says that this event came from a browser.
    pub fn is_relayed_from_browser(&self) -> bool {
        self.context.get(PUBLIC_KEY).is_some_and(|source| source == PUBLIC_VALUE)
    }

    /// Returns true if the event is marked as a browser's claim.
    pub fn has_browser_mark(&self) -> bool {
        self.context.contains_key(BROWSER_MARK_KEY)
    }

    /// Returns the numbers of the import that created a stored event, and of the later ones that had it too.
    pub fn imports(&self) -> impl Iterator<Item = u32> {
        let later = self.context.get(LATER_IMPORTS_KEY).into_iter().flat_map(|numbers| numbers.split(','));
        self.import.into_iter().chain(later.filter_map(|number| number.parse().ok()))
    }

    /// Marks a validated event as a browser's claim.
    pub fn set_browser_mark(&mut self, mark: BrowserMark) {
        self.context.remove(PUBLIC_KEY);
        self.context.insert(BROWSER_MARK_KEY.to_owned(), mark.encode(self.timestamp_ms));
    }

    /// Replaces the mark by the entry that clients see.
    pub fn present_source(&mut self) {
        self.context.remove(LATER_IMPORTS_KEY);
        // A connector's mark is a hash of plain ids, which a pseudonymous export must not have.
        if ConnectorMark::read(&self.context).is_some() {
            self.context.insert(REVISION_KEY.to_owned(), String::new());
        }
        self.context.remove(crate::order_line::ORDER_SESSION_KEY);
        if self.context.remove(BROWSER_MARK_KEY).is_some() {
            self.context.insert(PUBLIC_KEY.to_owned(), PUBLIC_VALUE.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_keeps_its_flags_and_its_arrival() {
        for (is_dislike, is_listed, arrival_ms, value) in [
            (false, false, 5, ""),
            (true, false, 90_000, "-90000"),
            (false, true, 5, "+"),
            (true, true, 90_000, "-+90000"),
        ] {
            let mark = BrowserMark { is_dislike, is_listed, arrival_ms };
            assert_eq!(mark.encode(5), value);
            assert_eq!(BrowserMark::decode(value, 5), mark);
        }
    }
}
