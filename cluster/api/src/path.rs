//! Ids that a request has both in its path and in its body.

use docent_types::{Error, Result};

/// Refuses another id in a body than in the path: one of them is a mistake.
pub(crate) fn check_matches_path(field: &str, given: Option<&str>, path: &str) -> Result<()> {
    let is_same = given.is_none_or(|given| given == path);
    is_same.then_some(()).ok_or_else(|| Error::invalid(field, format!("{field} does not match the path")))
}
