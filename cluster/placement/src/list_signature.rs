//! Signs recommendation ids, so that any node can check which items a list had for whom.
//!
//! A signed id keeps the first 24 of a new id's 32 hexadecimal digits. Then come 8 digits of a message authentication
//! code, and a tag of two letters or digits for each item. Both are SipHash-2-4 under the cluster's placement key. The
//! code covers the collection, the user and all tags. It leaves out the first 8 digits and anything from a hyphen on,
//! which an experiment uses for its mark, and the [tag of the list's origin](crate::OriginTag).
//!
//! The id of a list that waits in a node's memory also names that node, its holder.

use crate::SlotHasher;
use docent_types::limits::MAX_STORED_ITEMS;
use docent_types::{CollectionId, ItemId, NodeId, UserId};
use siphasher::sip::SipHasher24;
use std::hash::Hasher;
use std::ops::Range;

/// The digits of an id that make each list's tags different.
const NONCE: Range<usize> = 8..24;
/// The half of the nonce that can name a holder. It is masked with a hash of the other half.
const HOLDER: Range<usize> = 8..16;
const AUTHENTICATION_CODE: Range<usize> = 24..32;
const TAG_ALPHABET: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Signs and verifies the recommendation ids of one user in one collection.
#[derive(Clone, Copy, Debug)]
pub struct ListSigner {
    state: SipHasher24,
}

impl ListSigner {
    /// Creates the signer from the cluster's placement key, which clients do not know.
    pub fn new(placement: &SlotHasher, collection: CollectionId, user_id: &UserId) -> ListSigner {
        let mut state = SipHasher24::new_with_key(&placement.key());
        // Ids are UTF-8, which never contains this byte, so it sets this use of the key apart and ends the user's id.
        state.write(b"\xfelist");
        state.write(&collection.0.to_be_bytes());
        state.write(user_id.as_str().as_bytes());
        state.write(b"\xfe");
        ListSigner { state }
    }

    /// Returns the id of a list with these items, of which the first 100 are signed.
    ///
    /// # Panics
    /// Panics unless `new_id` begins with 24 ASCII characters.
    pub fn sign<'a>(&self, new_id: &str, item_ids: impl Iterator<Item = &'a ItemId>) -> String {
        let nonce = &new_id[NONCE];
        let tag_bytes = item_ids.take(MAX_STORED_ITEMS).flat_map(|item_id| self.item_tag(nonce, item_id));
        let tags: String = tag_bytes.map(char::from).collect();
        format!("{}{:08x}{tags}", &new_id[..NONCE.end], self.authentication_code(nonce, &tags))
    }

    /// Returns true if the list with this id was served to the user and had the item.
    ///
    /// An invented id passes with a probability of 2^-32. With a real id, another item passes with a probability of 1
    /// in 3,844 for each item of the list.
    pub fn has_listed(&self, recommendation_id: &str, item_id: &ItemId) -> bool {
        let id = recommendation_id.split_once(['_', '-']).map_or(recommendation_id, |(id, _)| id);
        if !id.is_ascii() || id.len() < AUTHENTICATION_CODE.end {
            return false;
        }
        let nonce = &id[NONCE];
        let tags = &id[AUTHENTICATION_CODE.end..];
        if u32::from_str_radix(&id[AUTHENTICATION_CODE], 16) != Ok(self.authentication_code(nonce, tags)) {
            return false;
        }
        let (item_tags, _) = tags.as_bytes().as_chunks();
        item_tags.contains(&self.item_tag(nonce, item_id))
    }

    fn authentication_code(&self, nonce: &str, tags: &str) -> u32 {
        self.hash(b'c', nonce, tags) as u32
    }

    fn item_tag(&self, nonce: &str, item_id: &ItemId) -> [u8; 2] {
        let hash = self.hash(b'i', nonce, item_id.as_str());
        let base = TAG_ALPHABET.len() as u64;
        [hash % base, hash / base % base].map(|digit| TAG_ALPHABET[digit as usize])
    }

    fn hash(&self, purpose: u8, nonce: &str, text: &str) -> u64 {
        let mut state = self.state;
        state.write(&[purpose]);
        state.write(nonce.as_bytes());
        state.write(text.as_bytes());
        state.finish()
    }
}

/// Returns the part of a signed id that identifies its list. A client can change other parts and keep a valid id.
pub fn list_nonce(recommendation_id: &str) -> Option<&str> {
    recommendation_id.get(NONCE)
}

/// Writes the node that holds a list into a new id of 32 hexadecimal digits, before it is signed.
pub fn set_list_holder(placement: &SlotHasher, new_id: &mut String, holder: NodeId) {
    if let Some(mask) = holder_mask(placement, new_id) {
        new_id.replace_range(HOLDER, &format!("{:08x}", mask ^ holder.0 as u32));
    }
}

/// Returns the node that [`set_list_holder`] wrote into an id. Any other id gives `None` or a random number of 32 bits,
/// so the caller must check that the node exists.
pub fn list_holder(placement: &SlotHasher, recommendation_id: &str) -> Option<NodeId> {
    let masked = u32::from_str_radix(recommendation_id.get(HOLDER)?, 16).ok()?;
    let mask = holder_mask(placement, recommendation_id)?;
    Some(NodeId(u64::from(masked ^ mask)))
}

/// The mask does not depend on the user, because an event may name another of a person's ids than the request did.
fn holder_mask(placement: &SlotHasher, recommendation_id: &str) -> Option<u32> {
    let mut state = SipHasher24::new_with_key(&placement.key());
    state.write(b"\xfeholder");
    state.write(recommendation_id.get(HOLDER.end..NONCE.end)?.as_bytes());
    Some(state.finish() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExperimentHasher, OriginTag};
    use docent_types::experiment::ExperimentId;
    use docent_types::limits::MAX_ID_BYTES;
    use docent_types::results::OriginId;

    const NEW_ID: &str = "5f0c1e7a9b3d4c68a2e1f07d6b8c9a34";

    fn signer(collection: u32, user: &str) -> ListSigner {
        ListSigner::new(&SlotHasher::new(&[1; 16]), CollectionId(collection), &UserId::new(user).unwrap())
    }

    fn items(count: usize) -> Vec<ItemId> {
        (0..count).map(|number| ItemId::new(number.to_string()).unwrap()).collect()
    }

    #[test]
    fn an_id_proves_only_its_own_items_for_its_own_user_and_collection() {
        let items = items(11);
        let ann = signer(0, "ann");
        let id = ann.sign(NEW_ID, items[..10].iter());
        assert!(items[..10].iter().all(|item| ann.has_listed(&id, item)));
        assert!(!ann.has_listed(&id, &items[10]));
        assert!(!signer(0, "bob").has_listed(&id, &items[0]));
        assert!(!signer(1, "ann").has_listed(&id, &items[0]));
        for other in [NEW_ID, "", "-", &id[..40], &format!("{id}00"), &"€".repeat(20)] {
            assert!(!ann.has_listed(other, &items[0]), "{other}");
        }
    }

    #[test]
    fn only_the_id_of_a_held_list_names_a_node_even_when_it_is_signed_and_marked() {
        let placement = SlotHasher::new(&[1; 16]);
        let mut id = NEW_ID.to_owned();
        set_list_holder(&placement, &mut id, NodeId(101));
        let signed = signer(0, "ann").sign(&id, items(3).iter());
        let marked = ExperimentHasher::new(&placement, ExperimentId(1)).mark(&signed);
        assert_eq!(list_holder(&placement, &marked), Some(NodeId(101)));
        for other in [NEW_ID, "", &"0".repeat(32), &"€".repeat(20)] {
            assert!(list_holder(&placement, other).is_none_or(|node| node.0 > 10_000), "{other}");
        }
    }

    #[test]
    fn the_id_of_a_long_list_in_an_experiment_is_valid_in_an_event() {
        let items = items(1_000);
        let ann = signer(u32::MAX, "ann");
        let placement = SlotHasher::new(&[1; 16]);
        let origin = OriginId(0xabc);
        let tagged = OriginTag::append(&placement, &ann.sign(NEW_ID, items.iter()), origin);
        let id = format!("{tagged}-{}", u32::MAX);
        let marked = ExperimentHasher::new(&placement, ExperimentId(1)).mark(&id);
        assert!(marked.len() <= MAX_ID_BYTES && ann.has_listed(&marked, &items[99]));
        assert_eq!(OriginTag::parse(&placement, &marked), Some(OriginTag { origin, is_signed: true }));
        for other in [NEW_ID, "_", "€_€€€€", &marked.replace("_00000abc", "_00000abd")] {
            assert_eq!(OriginTag::parse(&placement, other), None, "{other}");
        }
    }
}
