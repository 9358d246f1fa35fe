//! User ids that stand for no single person. Treating one as a user would pool the histories of
//! strangers, and a merge cannot be undone.

use crate::api_key::VISITOR_ID_PREFIX;
use crate::error::{Error, Result};
use crate::id::SESSION_USER_PREFIX;
use crate::limits::MAX_ID_BYTES;
use crate::schema::Schema;

/// The most ids that a schema can declare.
pub const MAX_GUEST_IDS: usize = 100;

/// The start of the id of an order's guest, if a session whose id is that order's number has logged in.
pub const SEPARATE_GUEST_PREFIX: &str = "session:order:";

/// Returns the number of the order whose guest would have this plain id. A session may have the same id.
pub fn guest_order_number(user_id: &str) -> Option<&str> {
    user_id.strip_prefix(SEPARATE_GUEST_PREFIX).or_else(|| user_id.strip_prefix(SESSION_USER_PREFIX))
}

/// Returns true for what programs write in place of a missing id, also after the prefix of a visitor. Case matters,
/// because people are called Nan and Nil. `0` is a real id in many systems.
pub fn is_placeholder_id(id: &str) -> bool {
    let id = id.strip_prefix(VISITOR_ID_PREFIX).unwrap_or(id);
    let id = id.strip_prefix(SESSION_USER_PREFIX).unwrap_or(id);
    matches!(
        id,
        "undefined"
            | "null"
            | "NULL"
            | "\\N"
            | "None"
            | "none"
            | "nil"
            | "<nil>"
            | "NaN"
            | "nan"
            | "<NA>"
            | "N/A"
            | "false"
            | "(not set)"
            | "[object Object]"
            | "anonymous"
            | "AnonymousUser"
            | "anonymousUser"
            | "00000000-0000-0000-0000-000000000000"
    )
}

/// Returns true for an id that names no account: a placeholder, or a word for somebody who has none.
pub fn is_missing_account(id: &str) -> bool {
    is_placeholder_id(id) || ["guest", "anonymous", "unknown"].iter().any(|word| id.eq_ignore_ascii_case(word))
}

impl Schema {
    /// Returns true if a plain user id is a placeholder, or is declared to stand for guests.
    pub fn is_guest_id(&self, id: &str) -> bool {
        is_placeholder_id(id) || self.guest_ids.iter().any(|declared| declared == id)
    }

    pub(crate) fn validate_guest_ids(&self) -> Result<()> {
        let has_invalid_id = self.guest_ids.iter().any(|id| id.is_empty() || id.len() > MAX_ID_BYTES);
        if has_invalid_id || self.guest_ids.len() > MAX_GUEST_IDS {
            let message = format!("guest_ids may have at most {MAX_GUEST_IDS} ids of 1 to {MAX_ID_BYTES} bytes");
            return Err(Error::invalid("guest_ids", message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_and_declared_ids_are_guests_but_the_account_0_is_not() {
        let schema = Schema { guest_ids: vec!["till".to_owned()], ..Schema::default() };
        assert_eq!(["undefined", "publishable:null", "till"].map(|id| schema.is_guest_id(id)), [true; 3]);
        assert_eq!(["0", "Nan", "session:till"].map(|id| schema.is_guest_id(id)), [false; 3]);
    }
}
