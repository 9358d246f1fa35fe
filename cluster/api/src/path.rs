//! Checks ids that a request has both in its path and in its body.

use docent_types::{Error, Result};

/// Rejects an id in the body that differs from the id in the path, because one of the two must be a mistake.
pub(crate) fn check_matches_path(field: &str, body_id: Option<&str>, path_id: &str) -> Result<()> {
    if body_id.is_some_and(|body_id| body_id != path_id) {
        return Err(Error::invalid(field, format!("{field} does not match the path")));
    }
    Ok(())
}
