//! What the statuses of orders mean. A status that is not listed here is asked about, and never guessed.

use crate::names::{self, simplify};
use docent_types::schema::orders::{OrderSettings, StatusMeaning, answer_key};
use std::collections::HashMap;

/// Returns the meaning of a status that means the same in every shop. `pending` does not.
pub(crate) fn usual_meaning(status: &str) -> Option<StatusMeaning> {
    // WooCommerce's database has a prefix before each status.
    let word = simplify(status.strip_prefix("wc-").unwrap_or(status));
    if word.starts_with("cancelledby") || word.starts_with("canceledby") {
        return Some(StatusMeaning::Cancelled);
    }
    let lists = [
        (names::SALE_STATUSES, StatusMeaning::Sale),
        (names::UNPAID_STATUSES, StatusMeaning::Unpaid),
        (names::CANCELLED_STATUSES, StatusMeaning::Cancelled),
        (names::RETURNED_STATUSES, StatusMeaning::Returned),
    ];
    lists.into_iter().find(|(list, _)| list.split(' ').any(|listed| listed == word)).map(|(_, meaning)| meaning)
}

/// Returns true for a usual status that undoes a purchase.
pub(crate) fn is_reversal(status: &str) -> bool {
    matches!(usual_meaning(status), Some(StatusMeaning::Cancelled | StatusMeaning::Returned))
}

/// Returns what a yes or a time means in a column such as `cancelled_at`.
pub(crate) fn mark_meaning(column: &str) -> StatusMeaning {
    let name = simplify(column);
    if name.contains("return") || name.contains("refund") || usual_meaning(column) == Some(StatusMeaning::Returned) {
        StatusMeaning::Returned
    } else {
        StatusMeaning::Cancelled
    }
}

/// The collection's answers, and then the usual words.
pub(super) struct StatusReader {
    answers: HashMap<String, StatusMeaning>,
    /// By the text as the file writes it.
    cache: HashMap<String, Option<StatusMeaning>>,
}

impl StatusReader {
    const MAX_CACHED: usize = 1_000;

    pub(super) fn new(settings: &OrderSettings) -> StatusReader {
        let answers = settings.statuses.iter().map(|(status, meaning)| (answer_key(status), *meaning)).collect();
        StatusReader { answers, cache: HashMap::new() }
    }

    /// Returns `None` for a status that must be asked about.
    pub(super) fn meaning(&mut self, status: &str) -> Option<StatusMeaning> {
        if status.is_empty() {
            return Some(StatusMeaning::Sale);
        }
        if let Some(meaning) = self.cache.get(status) {
            return *meaning;
        }
        let meaning = self.answers.get(&answer_key(status)).copied().or_else(|| usual_meaning(status));
        if self.cache.len() < Self::MAX_CACHED {
            self.cache.insert(status.to_owned(), meaning);
        }
        meaning
    }
}
