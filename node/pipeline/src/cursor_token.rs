//! Converts between cursors and the tokens that clients hold.
//!
//! The counts of caps name attribute values that the client may not be allowed to see. It could test its guesses by
//! reading a token or by writing one, so a token with counts is encrypted and authenticated. Any other token holds only
//! what the client has received.
//! Outside the default collection every token is sealed, which binds it to its collection.

use crate::backend::PipelineBackend;
use docent_rules::cursor::PageCursor;
use docent_types::{Error, Result};

/// Returns the token of a cursor, or `None` if it would be too long.
pub(crate) fn encode(backend: &impl PipelineBackend, cursor: &PageCursor) -> Option<String> {
    if must_be_sealed(backend, cursor) {
        return cursor.to_sealed_token(|plain| backend.seal_cursor(plain));
    }
    cursor.to_token()
}

/// Returns the cursor of a client's token. Counts that are not authenticated are dropped with a warning.
///
/// # Errors
/// `Invalid` for the field `cursor`.
pub(crate) fn decode(backend: &impl PipelineBackend, token: &str, warnings: &mut Vec<String>) -> Result<PageCursor> {
    if let Some(cursor) = PageCursor::parse_sealed(token, |sealed| backend.open_cursor(&sealed)) {
        return Ok(cursor);
    }
    if !backend.collection().id.is_default() {
        let message = "cursor is not from an earlier response in this collection; leave it out to get the first page";
        return Err(Error::invalid("cursor", message));
    }
    let mut cursor = PageCursor::parse(token)?;
    if must_be_sealed(backend, &cursor) {
        cursor.clear_cap_counts();
        warnings.push("caps do not count the earlier pages, because the cursor is from before an upgrade".to_owned());
    }
    Ok(cursor)
}

fn must_be_sealed(backend: &impl PipelineBackend, cursor: &PageCursor) -> bool {
    !backend.collection().id.is_default() || cursor.has_cap_counts()
}
