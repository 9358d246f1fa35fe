//! The encoded popularity counts of a user shard, as the item shards fetch them.
//!
//! The counts of each virtual worker's items are a list of segments that add up: a full count, and then the changes
//! since. A caller that has the start of the list receives only the rest. The list is merged into one segment once the
//! changes are half as large as the full count, so the work for each change is constant on average.

use bytes::Bytes;
use docent_feedback::popularity_counts::{
    BucketLayout, ItemCounts, PopularityCounts, RoleUses, decode_segments, encode_segment, sum_by_item,
};
use docent_placement::SlotHasher;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::shard::{CATALOG_COUNTS_WORKER, PopularityCountsChunk};
use docent_types::Result;
use std::collections::BTreeMap;

/// The approximate size of one response. The caller requests the remaining chunks separately. It must not
/// shrink, or a caller of the previous release would take a truncated response for a complete one.
const TARGET_RESPONSE_BYTES: usize = 1 << 20;
/// The memory of a segment apart from its contents.
const SEGMENT_OVERHEAD_BYTES: usize = 64;

/// The segments of each virtual worker whose items have events, and of [`CATALOG_COUNTS_WORKER`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EncodedCounts {
    segments: BTreeMap<u16, Vec<Segment>>,
    /// The earliest time of the events and lists that were left out for being after [`BucketLayout::latest_event_ms`].
    pub(super) first_skipped_ms: Option<i64>,
    pub(super) role_uses: RoleUses,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Segment {
    /// A hash of this segment and all before it, by which a caller says what it has.
    digest: u64,
    bytes: Bytes,
}

impl EncodedCounts {
    /// Records the times of events or lists that were left out.
    pub(super) fn record_skipped(&mut self, times_ms: impl IntoIterator<Item = i64>) {
        self.first_skipped_ms = times_ms.into_iter().chain(self.first_skipped_ms).min();
    }

    /// Adds counts, or changes of counts, of items and of the whole catalog. They must be in the buckets of `layout`.
    pub(super) fn add(
        &mut self,
        items: ItemCounts<'_>,
        catalog: PopularityCounts,
        hasher: SlotHasher,
        layout: BucketLayout,
    ) -> Result<()> {
        let mut by_virtual_worker: BTreeMap<u16, ItemCounts<'_>> = BTreeMap::new();
        for (id, counts) in items {
            let virtual_worker = hasher.slot(id).0 / SLOTS_PER_VIRTUAL_WORKER;
            by_virtual_worker.entry(virtual_worker).or_default().push((id, counts));
        }
        by_virtual_worker.insert(CATALOG_COUNTS_WORKER, vec![("", catalog)]);

        for (virtual_worker, entries) in by_virtual_worker {
            let segments = self.segments.entry(virtual_worker).or_default();
            push_segment(segments, entries);
            if let [full_count, changes @ ..] = segments.as_slice() {
                let change_bytes: usize =
                    changes.iter().map(|change| SEGMENT_OVERHEAD_BYTES + change.bytes.len()).sum();
                if 2 * change_bytes > full_count.bytes.len() {
                    *segments = merge_segments(segments, layout)?;
                }
            }
        }
        self.segments.retain(|_, segments| !segments.is_empty());
        Ok(())
    }

    /// Merges all segments, and their buckets into those of a `layout` that is not earlier than theirs.
    pub(super) fn coarsen(&mut self, layout: BucketLayout) -> Result<()> {
        for segments in self.segments.values_mut() {
            *segments = merge_segments(segments, layout)?;
        }
        self.segments.retain(|_, segments| !segments.is_empty());
        Ok(())
    }

    /// Decodes the sum over the whole catalog.
    fn catalog(&self) -> Result<PopularityCounts> {
        let segments = self.segments.get(&CATALOG_COUNTS_WORKER).into_iter().flatten();
        let entries = decode_segments(segments.map(|segment| &segment.bytes[..]))?;
        Ok(sum_by_item(entries).pop().map(|(_, counts)| counts).unwrap_or_default())
    }

    /// Returns the number of counted events.
    pub(super) fn event_count(&self) -> Result<u64> {
        Ok(self.catalog()?.event_count.try_into().unwrap_or(0))
    }

    /// Returns false if it is certain that neither exposure nor stores were counted.
    pub(super) fn has_decayed_counts(&self) -> bool {
        !self.catalog().is_ok_and(|catalog| catalog.exposure.is_none() && catalog.stores.is_none())
    }

    /// Returns what a caller with `known_digests` lacks, up to about [`TARGET_RESPONSE_BYTES`]. A virtual worker without
    /// events has an empty chunk with digest 0.
    pub(super) fn changed_chunks(&self, known_digests: &[(u16, u64)]) -> Vec<PopularityCountsChunk> {
        let mut changed = Vec::new();
        let mut response_bytes = 0;
        for &(virtual_worker, known_digest) in known_digests {
            let segments = self.segments.get(&virtual_worker).map_or(&[][..], Vec::as_slice);
            let digest = segments.last().map_or(0, |segment| segment.digest);
            if digest == known_digest {
                continue;
            }
            let last_known = segments.iter().position(|segment| segment.digest == known_digest);
            let missing = &segments[last_known.map_or(0, |index| index + 1)..];
            response_bytes += missing.iter().map(|segment| segment.bytes.len()).sum::<usize>();
            changed.push(PopularityCountsChunk {
                virtual_worker,
                digest,
                extends: last_known.map(|_| known_digest),
                segments: missing.iter().map(|segment| segment.bytes.to_vec()).collect(),
            });
            if response_bytes >= TARGET_RESPONSE_BYTES {
                break;
            }
        }
        changed
    }
}

/// Returns true if a response is so large that further chunks may have been left out of it.
pub fn may_be_truncated(chunks: &[PopularityCountsChunk]) -> bool {
    let response_bytes: usize = chunks.iter().flat_map(|chunk| &chunk.segments).map(Vec::len).sum();
    response_bytes >= TARGET_RESPONSE_BYTES
}

/// Appends the sum of `entries` as a segment, unless it is 0.
fn push_segment(segments: &mut Vec<Segment>, entries: ItemCounts<'_>) {
    let entries = sum_by_item(entries);
    if entries.is_empty() {
        return;
    }
    // The copy has no spare capacity.
    let bytes = Bytes::copy_from_slice(&encode_segment(&entries));
    let previous_digest = segments.last().map_or(0, |segment| segment.digest);
    let hash = blake3::Hasher::new().update(&previous_digest.to_le_bytes()).update(&bytes).finalize();
    let digest = hash.as_bytes().first_chunk().map_or(0, |prefix| u64::from_le_bytes(*prefix));
    segments.push(Segment { digest, bytes });
}

/// Returns the sum of `segments` in the buckets of `layout`, as one segment or none.
fn merge_segments(segments: &[Segment], layout: BucketLayout) -> Result<Vec<Segment>> {
    let mut entries = decode_segments(segments.iter().map(|segment| &segment.bytes[..]))?;
    for (_, counts) in &mut entries {
        counts.coarsen(layout);
    }
    let mut merged = Vec::new();
    push_segment(&mut merged, entries);
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_can_tell_whether_to_ask_for_more_chunks() {
        let segment = Segment { digest: 1, bytes: Bytes::from(vec![0_u8; TARGET_RESPONSE_BYTES / 2]) };
        let counts = EncodedCounts {
            segments: (0..3).map(|virtual_worker| (virtual_worker, vec![segment.clone()])).collect(),
            ..EncodedCounts::default()
        };
        let first = counts.changed_chunks(&[(0, 0), (1, 0), (2, 0)]);
        assert_eq!((first.len(), may_be_truncated(&first)), (2, true));
        let rest = counts.changed_chunks(&[(0, 1), (1, 1), (2, 0)]);
        assert_eq!((rest.len(), may_be_truncated(&rest)), (1, false));
    }
}
