//! Counts an import's warnings, as opposed to its rejected lines. Sources record them and the summary reports them.

use crate::row::truncate_message;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Different remarks that are kept; a file with a new field on every line has more.
const MAX_DISTINCT_WARNINGS: usize = 50;

/// Remarks with the number of their lines. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ImportWarnings(Arc<Mutex<BTreeMap<String, u64>>>);

impl ImportWarnings {
    /// One more line to which it applies.
    pub fn record(&self, remark: impl AsRef<str>) {
        self.record_many(remark, 1);
    }

    /// So many more lines to which it applies.
    pub fn record_many(&self, remark: impl AsRef<str>, more: u64) {
        let remark = truncate_message(remark.as_ref().to_owned());
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lines) = all.get_mut(&remark) {
            *lines += more;
            return;
        }
        let kind = if all.len() < MAX_DISTINCT_WARNINGS { remark.as_str() } else { "other remarks" };
        *all.entry(kind.to_owned()).or_default() += more;
    }

    /// All of them.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
