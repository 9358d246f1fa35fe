//! Counts an import's warnings, as opposed to its rejected lines. Sources record them and the summary reports them.

use crate::messages::truncate_message;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of distinct warnings that are counted separately. A file with a new field on every line would
/// have more.
const MAX_DISTINCT_WARNINGS: usize = 50;

/// The number of lines to which each warning applies. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct ImportWarnings(Arc<Mutex<BTreeMap<String, u64>>>);

impl ImportWarnings {
    /// Counts one line for a warning.
    pub fn record(&self, warning: impl AsRef<str>) {
        self.record_many(warning, 1);
    }

    /// Counts `line_count` lines for a warning.
    pub fn record_many(&self, warning: impl AsRef<str>, line_count: u64) {
        let warning = truncate_message(warning.as_ref().to_owned());
        let mut counts = self.0.lock();
        if let Some(lines) = counts.get_mut(&warning) {
            *lines += line_count;
            return;
        }
        let key = if counts.len() < MAX_DISTINCT_WARNINGS { warning.as_str() } else { "other warnings" };
        *counts.entry(key.to_owned()).or_default() += line_count;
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
        self.0.lock().clear();
    }

    /// Returns the number of lines for each warning.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.0.lock().clone()
    }
}
