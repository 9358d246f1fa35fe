//! Builds the edges of one model part, also from an earlier model of which only some sources have been counted again.

use super::single_user::{is_single_user, with_mark};
use super::{GraphFilterSettings, NeighbourWeight, is_usable, normalization_factor};

/// A source is counted again when its number of pairs has changed by more than one in this many.
const PAIRS_PER_TOLERATED_CHANGE: u64 = 10;

/// Returns true if a source that had `counted_pairs` pairs when it was last counted must be counted again.
#[must_use]
pub fn needs_recount(counted_pairs: u64, current_pairs: u64) -> bool {
    counted_pairs.abs_diff(current_pairs) > counted_pairs / PAIRS_PER_TOLERATED_CHANGE
}

/// A target of the earlier model that is still in the new one.
#[derive(Debug, Clone, Copy)]
pub struct SurvivingTarget {
    /// The target's index in the new part.
    pub index: u32,
    /// The factor with which its earlier incoming weights were normalized. It is finite and greater than 0.
    pub factor: f64,
}

/// Merges the edges of one part of the earlier model with those of the sources that were counted again. The result is
/// sorted by source and target, and not yet normalized by the targets' masses.
///
/// Both lists of edges must be sorted in that way, and only the `earlier` ones are normalized. `targets` has one entry
/// for each target of the earlier part, with ascending indexes. `replaced_sources` is sorted and lists every source
/// that was counted again or has left the model.
#[must_use]
pub fn merge_edges(
    earlier: impl Iterator<Item = NeighbourWeight>,
    targets: &[Option<SurvivingTarget>],
    mut replaced_sources: &[u64],
    mut recounted: &[NeighbourWeight],
    capacity: usize,
) -> Vec<NeighbourWeight> {
    let mut merged = Vec::with_capacity(capacity);
    for edge in earlier {
        while let [source, later_sources @ ..] = replaced_sources
            && *source < edge.source
        {
            replaced_sources = later_sources;
        }
        if replaced_sources.first() == Some(&edge.source) {
            continue;
        }
        while let [next, later_edges @ ..] = recounted
            && next.source < edge.source
        {
            merged.push(*next);
            recounted = later_edges;
        }
        if let Some(Some(target)) = targets.get(edge.target_index as usize) {
            let weight = (f64::from(edge.weight) / target.factor) as f32;
            if is_usable(weight) {
                let weight = with_mark(weight, is_single_user(edge.weight));
                merged.push(NeighbourWeight { source: edge.source, target_index: target.index, weight });
            }
        }
    }
    merged.extend_from_slice(recounted);
    merged
}

/// Applies mass normalization to the `target_count` targets of a part's edges, and returns the factor of each. Edges
/// whose weight underflows or overflows are removed.
///
/// The masses are summed in the order of the edges, so that order must not depend on the worker assignment.
pub fn normalize_part(
    settings: &GraphFilterSettings,
    edges: &mut Vec<NeighbourWeight>,
    target_count: usize,
) -> Vec<f64> {
    let exponent = settings.target_mass_exponent;
    if exponent == 0.0 {
        return vec![1.0; target_count];
    }
    let mut masses = vec![0.0; target_count];
    for edge in edges.iter() {
        masses[edge.target_index as usize] += f64::from(edge.weight);
    }
    let factors: Vec<f64> = masses.into_iter().map(|mass| normalization_factor(mass, exponent)).collect();
    edges.retain_mut(|edge| {
        let weight = (f64::from(edge.weight) * factors[edge.target_index as usize]) as f32;
        edge.weight = with_mark(weight, is_single_user(edge.weight));
        is_usable(weight)
    });
    factors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edges(entries: &[(u64, u32, f32)]) -> Vec<NeighbourWeight> {
        entries.iter().map(|&(source, target_index, weight)| NeighbourWeight { source, target_index, weight }).collect()
    }

    #[test]
    fn a_source_is_recounted_when_its_pairs_change_by_more_than_a_tenth() {
        for (counted, current, expected) in
            [(100, 110, false), (100, 111, true), (100, 89, true), (0, 0, false), (0, 1, true), (9, 10, true)]
        {
            assert_eq!(needs_recount(counted, current), expected, "{counted} {current}");
        }
    }

    #[test]
    fn an_update_equals_normalizing_the_kept_and_the_recounted_edges_together() {
        let settings = GraphFilterSettings { target_mass_exponent: 0.4, ..GraphFilterSettings::default() };
        let mut earlier = edges(&[(10, 0, 1.0), (10, 1, 2.0), (10, 2, 3.0), (20, 0, 4.0), (30, 2, 5.0), (40, 2, 6.0)]);
        let factors = normalize_part(&settings, &mut earlier, 3);

        // Target 1 and source 30 have gone, source 20 is recounted, and target 0 and sources 5 and 50 are new.
        let targets = [
            Some(SurvivingTarget { index: 1, factor: factors[0] }),
            None,
            Some(SurvivingTarget { index: 2, factor: factors[2] }),
        ];
        let recounted = edges(&[(5, 1, 7.0), (20, 0, 8.0), (20, 2, 9.0), (50, 0, 1.0)]);
        let mut updated = merge_edges(earlier.into_iter(), &targets, &[5, 20, 30, 50], &recounted, 0);
        normalize_part(&settings, &mut updated, 3);

        let mut expected =
            edges(&[(5, 1, 7.0), (10, 1, 1.0), (10, 2, 3.0), (20, 0, 8.0), (20, 2, 9.0), (40, 2, 6.0), (50, 0, 1.0)]);
        normalize_part(&settings, &mut expected, 3);
        assert_eq!(updated.len(), expected.len());
        for (found, expected) in updated.iter().zip(&expected) {
            assert_eq!((found.source, found.target_index), (expected.source, expected.target_index));
            assert!((found.weight / expected.weight - 1.0).abs() < 1e-6, "{found:?} {expected:?}");
        }
    }
}
