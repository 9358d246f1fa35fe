//! Stable hashes of ids and records. The most important is an id's slot,
//! `SipHash-2-4(placement_key, "default" 0x1F id) >> 52`.
//!
//! The hash is keyed so that a client cannot direct its ids to one slot. It is a published algorithm, so a library
//! update cannot change it (Aumasson and Bernstein, "SipHash: a fast short-input PRF", 2012).

use docent_types::item::ItemState;
use docent_types::order_owner::{NamedOrder, OrderHint, OrderHolder, OrderKey, OrderLocation};
use docent_types::user::User;
use docent_types::{Slot, codec};
use siphasher::sip::SipHasher24;
use std::hash::Hasher;

/// Separates the namespace from the id.
const SEPARATOR: u8 = 0x1f;

/// Hashes ids to slots under a cluster's placement key.
#[derive(Clone, Copy, Debug)]
pub struct SlotHasher {
    key: SipHasher24,
}

impl SlotHasher {
    /// Creates a hasher for `placement_key`, which is fixed for the life of a cluster.
    pub fn new(placement_key: &[u8; 16]) -> SlotHasher {
        SlotHasher { key: SipHasher24::new_with_key(placement_key) }
    }

    /// Returns the placement key, for deriving other keys from it.
    pub fn key(&self) -> [u8; 16] {
        self.key.key()
    }

    /// Returns the slot of a user or item id, from 0 to 4,095.
    pub fn slot(&self, id: &str) -> Slot {
        let mut hasher = self.key;
        hasher.write(codec::NAMESPACE.as_bytes());
        hasher.write(&[SEPARATOR]);
        hasher.write(id.as_bytes());
        // The slot is the top 12 of the 64 bits, so it is always below 4,096.
        Slot((hasher.finish() >> 52) as u16)
    }

    /// Returns a 64-bit hash that stands in for an id that must not be stored, such as that of an erased user.
    ///
    /// With the placement key, a given id can be tested against the hash, but the id cannot be recovered from it. With
    /// 10^8 users and 10^7 erased ones, the probability of any collision in both slot and hash is about 10^-7.
    pub fn erasure_hash(&self, id: &str) -> u64 {
        let mut hasher = self.key;
        // The namespace does not start with the separator, so this input can never equal the input of a slot.
        hasher.write(&[SEPARATOR]);
        hasher.write(codec::NAMESPACE.as_bytes());
        hasher.write(&[SEPARATOR]);
        hasher.write(id.as_bytes());
        hasher.finish()
    }

    /// Derives the key of the hashes in erasure marks. An export contains it, so it must not reveal the placement key.
    pub fn erasure_mark_key(&self) -> [u8; 16] {
        let derived = blake3::derive_key("docent 2026-12 hashes in erasure marks", &self.key());
        std::array::from_fn(|index| derived[index])
    }

    /// Returns the key of an order. The directory of orders stores it, so the function must never change.
    pub fn order_key(&self, order: NamedOrder<'_>) -> OrderKey {
        OrderKey::new(self.erasure_hash(order.name), order.ordered_s)
    }

    /// Returns what stands for a user in the directory of orders.
    pub fn order_holder(&self, user_id: &str) -> OrderHolder {
        OrderHolder { slot: self.slot(user_id), hash: SlotHasher::new(&self.erasure_mark_key()).erasure_hash(user_id) }
    }

    /// Returns the hint that a user has an order.
    pub fn order_hint(&self, order: NamedOrder<'_>, user_id: &str) -> OrderHint {
        let location = OrderLocation { key: self.order_key(order), holder: self.order_holder(user_id) };
        OrderHint { location, is_report: order.is_report }
    }
}

/// Returns the 64-bit hash that identifies an item in a graph model. Unlike a slot, it is the same in every cluster.
///
/// Among 10^6 items, the probability of a collision is 3 in 10^8. Colliding items would share their neighbours.
pub fn fingerprint(id: &str) -> u64 {
    let mut hasher = SipHasher24::new_with_key(b"docent 2026 item");
    hasher.write(id.as_bytes());
    hasher.finish()
}

/// Returns a hash that changes whenever an item's metadata or take-down status does. Its event count, its
/// embeddings and the time of its take-down are ignored.
pub fn item_revision(mut state: ItemState) -> u64 {
    state.item.text_embeddings.clear();
    revision(&codec::encode(&ItemState { events: 0, taken_down_ms: None, ..state }))
}

/// Returns a hash that changes whenever a user's record does. The event count is ignored.
pub fn user_revision(user: User) -> u64 {
    revision(&codec::encode(&User { events: 0, ..user }))
}

fn revision(encoded: &[u8]) -> u64 {
    let mut hasher = SipHasher24::new_with_key(b"docent revisions");
    hasher.write(encoded);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hasher() -> SlotHasher {
        let mut key = [0u8; 16];
        for (byte, i) in key.iter_mut().zip(0..) {
            *byte = i;
        }
        SlotHasher::new(&key)
    }

    /// Changing these numbers would move every record of every cluster to another slot.
    #[test]
    fn slots_never_change() {
        for (id, slot) in FROZEN {
            assert_eq!(hasher().slot(id), Slot(slot), "the slot of {id:?} has changed");
        }
        let digest = (0..1_000u32).fold(0u64, |digest, i| {
            let slot = u64::from(hasher().slot(&i.to_string()).0);
            digest.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(slot)
        });
        assert_eq!(digest, FROZEN_DIGEST);
    }

    // The expected slots, computed by an independent implementation in Python.
    const FROZEN: [(&str, u16); 4] = [("", 3769), ("1", 2192), ("user-42", 3991), ("\u{e9}", 3552)];
    const FROZEN_DIGEST: u64 = 10883268823148623989;

    #[test]
    fn fingerprints_never_change() {
        // Fingerprints must not change either, because every stored graph model contains them.
        assert_eq!(
            (fingerprint("1"), fingerprint("item-42")),
            (14_828_046_007_990_708_762, 16_544_886_520_984_935_785)
        );
    }

    #[test]
    fn the_published_vector_of_siphash_24_holds() {
        // This is the test vector in appendix A of the SipHash paper: key 00..0f and message 00..0e give
        // a129ca6149be45e5.
        let mut key = [0u8; 16];
        for (byte, i) in key.iter_mut().zip(0..) {
            *byte = i;
        }
        let mut hasher = SipHasher24::new_with_key(&key);
        hasher.write(&(0..15).collect::<Vec<u8>>());
        assert_eq!(hasher.finish(), 0xa129_ca61_49be_45e5);
    }

    #[test]
    fn erasure_hashes_never_change_and_are_independent_of_the_slot() {
        assert_eq!(
            hasher().erasure_hash("user-42"),
            16_788_330_856_782_444_941,
            "the hash differs from an independently computed value"
        );
        let agreeing = (0..10_000)
            .map(|i: u32| i.to_string())
            .filter(|id| hasher().erasure_hash(id) >> 52 == u64::from(hasher().slot(id).0));
        assert!(agreeing.count() < 20, "erasure hashes should match slots only by chance, 1 in 4,096");
    }

    #[test]
    fn ids_spread_evenly_over_shards() {
        let mut counts = [0u32; 8];
        for i in 0..80_000u32 {
            counts[usize::from(hasher().slot(&format!("user-{i}")).0) / 512] += 1;
        }
        assert!(counts.iter().all(|&count| (9_500..10_500).contains(&count)), "{counts:?}");
    }
}
