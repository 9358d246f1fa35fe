//! Updates a neighbourhood model from its parent, counting only the sources whose data has changed enough.
//!
//! Each part records how many pairs each of its items had when it was last counted. The current number is cheap to
//! compute, so the choice of sources needs nothing but the parent and the current data, and small changes add up over
//! a chain of versions until they cause a recount.

use crate::part::{EncodedNeighbours, PartFormatError, PartItem};
use docent_model::graph::{self, NeighbourWeight, SurvivingTarget};
use docent_placement::hash::fingerprint;
use docent_train::user_side::ItemKey;
use serde::{Deserialize, Serialize};

/// The sources whose edges are not taken over from the parent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ChangedSources {
    /// The numbers of the items that are counted again.
    pub(super) recounted: Vec<u32>,
    /// The fingerprints of those items, and of the parent's items that have left the model.
    pub(super) replaced: Vec<u64>,
}

impl ChangedSources {
    /// Adds the changes among the items of one virtual worker, whose first item has the number `first_number`.
    ///
    /// `pair_counts` has each item's current number of pairs. The entry of an item that keeps its edges is replaced by
    /// the number at which they were counted.
    pub(super) fn add_part(
        &mut self,
        parent_part: &[u8],
        items: &[ItemKey],
        first_number: u32,
        pair_counts: &mut [u64],
    ) -> Result<(), PartFormatError> {
        let (parent_items, records) = EncodedNeighbours::parse_items(parent_part)?;
        let mut is_kept = vec![false; items.len()];
        for (parent_item, record) in parent_items.iter().zip(records) {
            match find_item(items, parent_item) {
                Some(index) if !graph::needs_recount(record.pair_count, pair_counts[index]) => {
                    is_kept[index] = true;
                    pair_counts[index] = record.pair_count;
                }
                Some(_) => {}
                None => self.replaced.push(fingerprint(&parent_item.id)),
            }
        }
        for (index, (_, id)) in items.iter().enumerate().filter(|(index, _)| !is_kept[*index]) {
            self.recounted.push(first_number + index as u32);
            self.replaced.push(fingerprint(id));
        }
        Ok(())
    }

    /// Returns the edges that point to `items`: the parent's, with those of the changed sources replaced by
    /// `recounted`. [`Self::replaced`] must be sorted.
    pub(super) fn merge_edges(
        &self,
        parent_part: &[u8],
        items: &[ItemKey],
        recounted: &[NeighbourWeight],
    ) -> Result<Vec<NeighbourWeight>, PartFormatError> {
        let parent = EncodedNeighbours::parse(parent_part)?;
        let mut targets = Vec::with_capacity(parent.items.len());
        for (item, record) in parent.items.iter().zip(&parent.records) {
            targets.push(
                find_item(items, item)
                    .map(|index| SurvivingTarget { index: index as u32, factor: record.target_factor }),
            );
        }
        let capacity = parent.edge_count() + recounted.len();
        Ok(graph::merge_edges(parent.into_edges(), &targets, &self.replaced, recounted, capacity))
    }
}

/// Returns the index of a parent's item among the sorted `items`.
fn find_item(items: &[ItemKey], item: &PartItem) -> Option<usize> {
    items.binary_search_by(|(slot, id)| (*slot, &**id).cmp(&(item.slot, &*item.id))).ok()
}
