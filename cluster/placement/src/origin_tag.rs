//! Writes a list's scenario and kind into its recommendation id, so that events name them although the list is stored
//! nowhere.
//!
//! The tag follows the [signature](crate::ListSigner): an underscore, 8 hexadecimal digits of the origin, and 4 of a
//! keyed checksum. A longer one would not fit into the longest id. It does not depend on the user or the collection,
//! because events keep their ids in a merge and in a restore under another name.

use crate::SlotHasher;
use docent_types::results::OriginId;
use siphasher::sip::SipHasher24;
use std::hash::Hasher;

/// The digits at the start of an id, which an experiment replaces after the tag was added.
const MARK_DIGITS: usize = 8;
const UNSIGNED_ID_DIGITS: usize = 32;
const ORIGIN_DIGITS: usize = 8;

/// What a tagged id says about its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginTag {
    pub origin: OriginId,
    /// False for a list that was requested without a user, or with items that a page chose. Its id proves no items.
    pub is_signed: bool,
}

impl OriginTag {
    /// Returns a new or signed id with the tag of `origin`.
    pub fn append(placement: &SlotHasher, id: &str, origin: OriginId) -> String {
        format!("{id}_{:08x}{:04x}", origin.0, checksum(placement, id, origin))
    }

    /// Reads the tag of an id. An invented tag passes with a probability of 2^-16.
    pub fn parse(placement: &SlotHasher, recommendation_id: &str) -> Option<OriginTag> {
        let (id, tag) = recommendation_id.split('-').next()?.split_once('_')?;
        let (origin, stated_checksum) = tag.split_at_checked(ORIGIN_DIGITS)?;
        let origin = OriginId(u32::from_str_radix(origin, 16).ok()?);
        let is_valid = u16::from_str_radix(stated_checksum, 16) == Ok(checksum(placement, id, origin));
        (is_valid && origin.is_list()).then_some(OriginTag { origin, is_signed: id.len() > UNSIGNED_ID_DIGITS })
    }
}

fn checksum(placement: &SlotHasher, id: &str, origin: OriginId) -> u16 {
    let mut state = SipHasher24::new_with_key(&placement.key());
    // Ids are UTF-8, which never contains this byte, so no other use of the key has this input.
    state.write(b"\xfeorigin");
    state.write(&origin.0.to_be_bytes());
    state.write(id.as_bytes().get(MARK_DIGITS..).unwrap_or_default());
    state.finish() as u16
}
