//! The ids of impressions. Those of one user and list are one record. See `docs/design/storage.md#events`.
//!
//! Such an id is recognized by not being a pseudonym.
//!
//! | id | form, with hashes of 16 hexadecimal digits |
//! |---|---|
//! | of a record | `!`, hash of the list |
//! | of one impression | `!`, hash of the list, hash of the item |
//! | of one impression, for clients | `docent.seen:`, hash of the list, hash of the item |

/// The most items in a record, which bounds the cost of extending it. All replicas must use the same value.
pub const MAX_PACKED_ITEMS: usize = 100;
const STORED_PREFIX: &str = "!";
const PUBLIC_PREFIX: &str = "docent.seen:";
const HASH_DIGITS: usize = 16;

/// Returns the id by which clients know an impression.
pub fn public_id(list_hash: u64, item_hash: u64) -> String {
    format!("{PUBLIC_PREFIX}{list_hash:016x}{item_hash:016x}")
}

/// Returns the id that an impression of a record has inside the cluster.
pub fn stored_id(record_id: &str, item_hash: u64) -> String {
    format!("{record_id}{item_hash:016x}")
}

/// Translates an impression's id from a client. Returns `None` for any other event id.
pub fn to_stored_id(public_id: &str) -> Option<String> {
    replace_prefix(public_id, PUBLIC_PREFIX, STORED_PREFIX)
}

/// Translates an impression's id for a client. Returns `None` for any other event id.
pub fn to_public_id(stored_id: &str) -> Option<String> {
    replace_prefix(stored_id, STORED_PREFIX, PUBLIC_PREFIX)
}

fn replace_prefix(id: &str, old_prefix: &str, new_prefix: &str) -> Option<String> {
    let hashes = id.strip_prefix(old_prefix)?;
    let is_valid = hashes.len() == 2 * HASH_DIGITS && hashes.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| [new_prefix, hashes].concat())
}

/// Returns the id of a packed record, given that id or the stored id of one of its impressions.
pub fn packed_record_id(stored_id: &str) -> Option<&str> {
    if !stored_id.starts_with(STORED_PREFIX) {
        return None;
    }
    stored_id.get(..STORED_PREFIX.len() + HASH_DIGITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_impression_has_one_id_for_clients_and_one_that_names_its_record() {
        let public = public_id(7, 9);
        let stored = to_stored_id(&public).unwrap();
        assert_eq!(packed_record_id(&stored), Some("!0000000000000007"));
        assert_eq!(stored_id("!0000000000000007", 9), stored);
        assert_eq!(to_public_id(&stored), Some(public));
        assert_eq!(to_stored_id("docent.seen:7"), None);
        assert_eq!(packed_record_id("~0000000000000007"), None);
    }
}
