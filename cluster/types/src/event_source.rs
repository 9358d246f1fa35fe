//! Where an event came from: a backend, a browser or imports.

/// An event's own time stands for its arrival if they are at most this far apart, which keeps most marks short.
const ARRIVAL_TOLERANCE_MS: u64 = 60_000;
/// A file that is imported every night must not make its events grow, so only the newest imports are recorded.
const MAX_LATER_IMPORTS: usize = 8;

/// The context entry by which clients tell, and are told, that an event came from a browser.
pub const BROWSER_SOURCE: (&str, &str) = ("docent.source", "browser");

/// What Docent knows about an event's arrival. The default is a backend's report with a time of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// Set if the event is the claim of a browser.
    pub browser: Option<BrowserMark>,
    /// The imports that had the event after the one that created it. An undo keeps the event while one of them stands.
    pub later_imports: LaterImports,
    /// Whether the event is a row without a time, so that its timestamp is only that of its file.
    pub is_undated: bool,
    /// Whether the gateway gave the event its timestamp, so that a retry gets another one. It is not stored.
    pub is_dated_on_arrival: bool,
}

/// What the gateway knew about a browser's event when it arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrowserMark {
    /// Whether the event was a dislike. A shard cannot read the schema while it applies a command.
    pub is_dislike: bool,
    /// Whether it had the signed id of a list that showed its item to its user.
    pub is_listed: bool,
    /// In Unix milliseconds. `None` means within a minute of the event's own time.
    pub arrival_ms: Option<i64>,
}

impl BrowserMark {
    /// Creates the mark of an event whose own time is `timestamp_ms`.
    pub fn new(is_dislike: bool, is_listed: bool, arrival_ms: i64, timestamp_ms: i64) -> BrowserMark {
        let is_delayed = arrival_ms.abs_diff(timestamp_ms) > ARRIVAL_TOLERANCE_MS;
        BrowserMark { is_dislike, is_listed, arrival_ms: is_delayed.then_some(arrival_ms) }
    }
}

/// The numbers of up to eight imports, newest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaterImports([u32; MAX_LATER_IMPORTS]);

impl LaterImports {
    /// Returns the numbers, none of which is 0.
    pub fn as_slice(&self) -> &[u32] {
        &self.0[..self.0.iter().position(|number| *number == 0).unwrap_or(MAX_LATER_IMPORTS)]
    }

    /// Adds the newest import unless it is listed, and forgets the oldest if there is no room.
    pub fn add(&mut self, number: u32) {
        if !self.0.contains(&number) && number != 0 {
            self.0.rotate_right(1);
            self.0[0] = number;
        }
    }
}

impl FromIterator<u32> for LaterImports {
    fn from_iter<I: IntoIterator<Item = u32>>(newest_first: I) -> LaterImports {
        let mut numbers = [0; MAX_LATER_IMPORTS];
        for (place, number) in numbers.iter_mut().zip(newest_first.into_iter().filter(|number| *number != 0)) {
            *place = number;
        }
        LaterImports(numbers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_imports_are_listed_and_each_only_once() {
        let mut imports = LaterImports::default();
        for number in (1..=10).chain([9]) {
            imports.add(number);
        }
        assert_eq!(imports.as_slice(), [10, 9, 8, 7, 6, 5, 4, 3]);
    }
}
