//! Reads and writes per-user item lists, stored as lines of the form `user item item ...`.

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

/// Item ids by user id.
pub type ItemLists = BTreeMap<String, Vec<String>>;

/// Splits off the last fifth of each list and returns the training and test lists. Users with fewer than five items get
/// no test list.
pub fn hold_out(lists: ItemLists) -> (ItemLists, ItemLists) {
    let mut training_lists = ItemLists::new();
    let mut test_lists = ItemLists::new();
    for (user, mut items) in lists {
        let held_out = items.split_off(items.len() - items.len() / 5);
        if !held_out.is_empty() {
            test_lists.insert(user.clone(), held_out);
        }
        training_lists.insert(user, items);
    }
    (training_lists, test_lists)
}

/// Writes one line per user: the user, then the items, separated by spaces.
pub fn write(path: &Path, lists: &ItemLists) -> Result<()> {
    let mut text = String::new();
    for (user, items) in lists {
        writeln!(text, "{user} {}", items.join(" "))?;
    }
    std::fs::write(path, text).with_context(|| path.display().to_string())
}

/// Reads lines of the form `user item item ...`, separated by any whitespace. Fails if a user has two lines.
pub fn read(path: &Path) -> Result<ItemLists> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let mut lists = ItemLists::new();
    for line in text.lines() {
        let mut words = line.split_whitespace().map(str::to_owned);
        let Some(user) = words.next() else { continue };
        let previous = lists.insert(user.clone(), words.collect());
        ensure!(previous.is_none(), "{}: user {user} has two lines", path.display());
    }
    Ok(lists)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fifth_is_held_out_and_nothing_is_in_both() {
        let items = |n: usize| (0..n).map(|i| i.to_string()).collect::<Vec<_>>();
        let lists = ItemLists::from([("a".to_owned(), items(10)), ("b".to_owned(), items(4))]);
        let (training, held_out) = hold_out(lists);
        assert_eq!((training["a"].len(), training["b"].len()), (8, 4));
        assert_eq!(held_out, ItemLists::from([("a".to_owned(), vec!["8".to_owned(), "9".to_owned()])]));
    }
}
