//! Counts an import's warnings, as opposed to its rejected lines. Sources record them and the summary reports them.

use crate::messages::truncate_message;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The maximum number of distinct warnings that are counted separately. A file with a new field on every line would
/// have more.
const MAX_DISTINCT_WARNINGS: usize = 50;

/// The number of lines to which each warning applies. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct ImportWarnings(Arc<Mutex<BTreeMap<String, WarningCounter>>>);

/// The number of lines to which one warning applies. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct WarningCounter(Arc<AtomicU64>);

impl WarningCounter {
    pub(crate) fn add(&self, line_count: u64) {
        self.0.fetch_add(line_count, Relaxed);
    }
}

impl ImportWarnings {
    /// Counts one line for a warning.
    pub fn record(&self, warning: impl AsRef<str>) {
        self.record_many(warning, 1);
    }

    /// Counts `line_count` lines for a warning.
    pub fn record_many(&self, warning: impl AsRef<str>, line_count: u64) {
        self.counter(warning.as_ref()).add(line_count);
    }

    /// Returns the counter of a warning, for a reader that would otherwise look it up for every line.
    pub(crate) fn counter(&self, warning: &str) -> WarningCounter {
        let mut counts = self.0.lock();
        if let Some(counter) = counts.get(warning) {
            return counter.clone();
        }
        let warning = truncate_message(warning.to_owned());
        let is_named = counts.len() < MAX_DISTINCT_WARNINGS || counts.contains_key(&warning);
        counts.entry(if is_named { warning } else { "other warnings".to_owned() }).or_default().clone()
    }

    /// Counts one line for a warning about a product. Only the first `max_named` different ones are named.
    pub(crate) fn record_for_product(&self, warning: &str, product: &str, max_named: usize) {
        let named = format!("{product:?} {warning}");
        let counts = self.0.lock();
        let can_be_named =
            counts.contains_key(&named) || counts.keys().filter(|known| known.ends_with(warning)).count() < max_named;
        drop(counts);
        self.record(if can_be_named { named } else { format!("a further product {warning}") });
    }

    /// Adds numbers of lines by warning, such as the [`ImportWarnings::counts`] of another source.
    pub fn record_all(&self, counts: impl IntoIterator<Item = (String, u64)>) {
        for (warning, line_count) in counts {
            self.record_many(warning, line_count);
        }
    }

    /// Forgets all warnings so far.
    pub(crate) fn clear(&self) {
        // A counter that a reader still holds must stay connected.
        self.0.lock().retain(|_, counter| {
            counter.0.store(0, Relaxed);
            Arc::strong_count(&counter.0) > 1
        });
    }

    /// Returns the number of lines for each warning.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let counters = self.0.lock();
        let counts = counters.iter().map(|(warning, counter)| (warning.clone(), counter.0.load(Relaxed)));
        counts.filter(|(_, line_count)| *line_count > 0).collect()
    }
}
