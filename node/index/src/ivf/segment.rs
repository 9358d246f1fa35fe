//! The approximate engine for vectors of unknown origin: inverted lists propose rows, which are then scored exactly.
//!
//! How many rows a search must read depends entirely on the vectors, so the build measures it on sample queries.

use super::{IvfIndex, ListScan, NumberedRow, cluster_into_lists};
use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::exact::ExactSegment;
use crate::sample::SeededRng;
use crate::score::dot;
use crate::segment::{SegmentQuery, VectorSegment, check_search};
use crate::top_k::SearchHit;

const PROBE_COUNT: usize = 128;
/// The number of best rows on which recall is measured.
const RECALL_DEPTH: usize = 20;
/// The recall on the probes. It leaves a margin above 0.95 for queries that are unlike them.
const MIN_RECALL: f64 = 0.97;
const MIN_SCANNED_ROWS: usize = 2_048;
/// A search scores this many rows exactly for each hit, and one more for every [`SCANNED_PER_RESCORED_ROW`].
const RESCORED_ROWS_PER_HIT: usize = 3;
const SCANNED_PER_RESCORED_ROW: usize = 128;
/// A search that allows at most one row in this many is exact. The lists would mostly yield rejected rows.
const SELECTIVE_FILTER_RATIO: usize = 4;
/// Lists are ranked by the score of a row that lies this many standard deviations above their mean (Bruch, Krishnan and
/// Nardini, *Optimistic query routing in clustering-based approximate maximum inner product search*, 2024).
const OPTIMISM: f32 = 3.0;

/// Returns the query of a user who likes the items with these rows.
pub type HistoryQuery<'a> = dyn Fn(&[&[f32]]) -> Vec<f32> + 'a;

/// What the build of inverted lists has measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct IvfCalibration {
    /// A search for up to 20 hits stops once it has read this many vectors that pass its filter.
    pub scanned_rows: usize,
    /// The share of the 20 best rows that such a search found.
    pub recall: f64,
}

/// Inverted lists over the rows of an [`ExactSegment`].
pub(crate) struct IvfSegment {
    exact: ExactSegment,
    index: IvfIndex,
    calibration: IvfCalibration,
}

/// A query on which recall is measured.
struct RecallProbe {
    query: Vec<f32>,
    /// All rows except those of the history.
    allowed: Bitmap,
}

impl RecallProbe {
    fn as_query(&self) -> SegmentQuery<'_> {
        SegmentQuery { query: &self.query, allowed: &self.allowed, shared_subset: None }
    }
}

impl IvfSegment {
    /// Builds the lists and finds how many rows a search must read. Returns `exact` itself if even all are too few.
    pub(crate) fn build_or_keep(
        exact: ExactSegment,
        history_query: &HistoryQuery<'_>,
    ) -> Result<Box<dyn VectorSegment>, IndexError> {
        if exact.is_empty() {
            return Ok(Box::new(exact));
        }
        let dim = exact.dim();
        let rows: Vec<NumberedRow<'_>> = (0..exact.len() as u32).map(|row| (row, exact.row_slice(row))).collect();
        let clusters: Vec<_> = norm_bands(&rows).iter().flat_map(|band| cluster_into_lists(dim, band)).collect();
        let index = IvfIndex::from_clusters(dim, &clusters);
        let probes = draw_probes(&rows, history_query);
        let queries: Vec<_> = probes.iter().map(RecallProbe::as_query).collect();
        let expected = exact.search_batch(&queries, RECALL_DEPTH)?;

        let calibration = IvfCalibration { scanned_rows: MIN_SCANNED_ROWS, recall: 0.0 };
        let mut segment = IvfSegment { exact, index, calibration };
        loop {
            segment.calibration.recall = recall(&segment.search_batch(&queries, RECALL_DEPTH)?, &expected);
            if segment.calibration.recall >= MIN_RECALL {
                return Ok(Box::new(segment));
            }
            if segment.calibration.scanned_rows >= segment.len() {
                return Ok(Box::new(segment.exact));
            }
            segment.calibration.scanned_rows += segment.calibration.scanned_rows / 2;
        }
    }

    /// Searches for `k` hits, which must not exceed the number of rows.
    fn search_lists(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Vec<SearchHit> {
        let optimism = OPTIMISM * dot(query, query).sqrt();
        let mut ranked_lists: Vec<_> = self.index.means.products(query).into_iter().zip(&self.index.lists).collect();
        ranked_lists.sort_by(|a, b| (b.0 + optimism * b.1.spread).total_cmp(&(a.0 + optimism * a.1.spread)));

        let depth_factor = (k as f64 / RECALL_DEPTH as f64).sqrt().max(1.0);
        let scanned_rows = (self.calibration.scanned_rows as f64 * depth_factor) as usize;
        let rescored_rows = RESCORED_ROWS_PER_HIT * k + scanned_rows / SCANNED_PER_RESCORED_ROW;
        let mut scan = ListScan::new(query, rescored_rows);
        let mut remaining_rows = scanned_rows.max(rescored_rows);
        for (mean_score, list) in ranked_lists {
            // Only allowed rows count, because a filter may reject all of the nearest lists.
            let allowed_count = list.numbers.iter().filter(|row| allowed.contains(**row)).count();
            if allowed_count > 0 {
                scan.read(list, mean_score, list.numbers.len(), &|row| allowed.contains(row));
            }
            remaining_rows = remaining_rows.saturating_sub(allowed_count);
            if remaining_rows == 0 {
                break;
            }
        }
        self.exact.top_k(query, k, &scan.into_numbers())
    }
}

/// Separates the longest sixteenth and the rest of the longest quarter from the other rows, unless all are about equally
/// long. Long rows win most searches. With lists of their own, ALS vectors of gowalla need a tenth of the reading.
fn norm_bands<'a>(rows: &[NumberedRow<'a>]) -> [Vec<NumberedRow<'a>>; 3] {
    const MIN_RATIO_TO_MEDIAN: f32 = 1.1;
    let norms: Vec<f32> = rows.iter().map(|(_, row)| dot(row, row).sqrt()).collect();
    let mut descending = norms.clone();
    descending.sort_unstable_by(|a, b| b.total_cmp(a));
    let min_boundary = MIN_RATIO_TO_MEDIAN * descending[rows.len() / 2];
    let boundaries = [16, 4].map(|ratio| descending[rows.len() / ratio].max(min_boundary));

    let mut bands: [Vec<_>; 3] = Default::default();
    for (row, norm) in rows.iter().zip(norms) {
        bands[boundaries.iter().filter(|boundary| norm > **boundary).count()].push(*row);
    }
    bands
}

/// Draws histories of 1, 2, 4 and 8 random rows.
fn draw_probes(rows: &[NumberedRow<'_>], history_query: &HistoryQuery<'_>) -> Vec<RecallProbe> {
    let mut rng = SeededRng::new(0);
    let mut probes = Vec::with_capacity(PROBE_COUNT);
    for history_len in [1, 2, 4, 8].into_iter().cycle().take(PROBE_COUNT) {
        let mut allowed = Bitmap::all(rows.len());
        let mut history = Vec::new();
        for _ in 0..history_len {
            let (row_index, row) = rows[rng.below(rows.len())];
            allowed.clear(row_index);
            history.push(row);
        }
        probes.push(RecallProbe { query: history_query(&history), allowed });
    }
    probes
}

/// Returns the share of the found hits that score at least as high as the last expected one, which allows for ties.
fn recall(found: &[Vec<SearchHit>], expected: &[Vec<SearchHit>]) -> f64 {
    let mut wrong_count = 0;
    for (found, expected) in found.iter().zip(expected) {
        wrong_count += found.iter().filter(|hit| expected.last().is_some_and(|last| hit.score < last.score)).count();
    }
    1.0 - wrong_count as f64 / (expected.len() * RECALL_DEPTH) as f64
}

impl VectorSegment for IvfSegment {
    fn name(&self) -> &'static str {
        "ivf"
    }

    fn is_exact(&self) -> bool {
        false
    }

    fn calibration(&self) -> Option<IvfCalibration> {
        Some(self.calibration)
    }

    fn len(&self) -> usize {
        self.exact.len()
    }

    fn dim(&self) -> usize {
        self.exact.dim()
    }

    fn row(&self, row_index: u32, out: &mut [f32]) -> bool {
        self.exact.row(row_index, out)
    }

    fn borrow_row(&self, row_index: u32) -> Option<&[f32]> {
        self.exact.borrow_row(row_index)
    }

    fn search(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Result<Vec<SearchHit>, IndexError> {
        Ok(self.search_batch(&[SegmentQuery { query, allowed, shared_subset: None }], k)?.swap_remove(0))
    }

    fn search_batch(&self, queries: &[SegmentQuery<'_>], k: usize) -> Result<Vec<Vec<SearchHit>>, IndexError> {
        let mut results = Vec::with_capacity(queries.len());
        for query in queries {
            check_search(self, query.query, query.allowed)?;
            if query.allowed.count() * SELECTIVE_FILTER_RATIO <= self.len() {
                results.extend(self.exact.search_batch(&[*query], k)?);
            } else {
                results.push(self.search_lists(query.query, k.min(self.len()), query.allowed));
            }
        }
        Ok(results)
    }

    fn memory_bytes(&self) -> u64 {
        // A row has half a byte for each component, a number and a step.
        self.exact.memory_bytes() + (self.len() * (self.dim().div_ceil(2) + 8)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(dim: usize, rows: &[Vec<f32>]) -> Result<Box<dyn VectorSegment>, IndexError> {
        IvfSegment::build_or_keep(ExactSegment::build(dim, rows)?, &|history| history[0].to_vec())
    }

    fn random_rows(seed: u64, count: usize) -> Vec<Vec<f32>> {
        let mut rng = SeededRng::new(seed);
        (0..count).map(|_| (0..33).map(|_| rng.normal()).collect()).collect()
    }

    /// Checks the recall on new queries, also with a filter that rejects half of the space. Returns the rows read.
    fn check_recall(rows: &[Vec<f32>]) -> usize {
        let segment = build(33, rows).unwrap();
        let exact = ExactSegment::build(33, rows).unwrap();
        let half = (0..rows.len() as u32).filter(|row| rows[*row as usize][0] > 0.0);
        let vectors = random_rows(2, 50);
        for allowed in &[Bitmap::all(rows.len()), Bitmap::from_positions(rows.len(), half)] {
            let queries: Vec<_> =
                vectors.iter().map(|query| SegmentQuery { query, allowed, shared_subset: None }).collect();
            let found = segment.search_batch(&queries, RECALL_DEPTH).unwrap();
            let recall = recall(&found, &exact.search_batch(&queries, RECALL_DEPTH).unwrap());
            assert!(recall >= 0.95, "{recall}");
        }
        segment.calibration().unwrap().scanned_rows
    }

    #[test]
    fn inverted_lists_conform() {
        crate::conformance::check(&build);
    }

    #[test]
    fn a_search_reads_as_many_rows_as_its_recall_needs() {
        let mut rows = random_rows(1, 10_000);
        assert!(check_recall(&rows) > MIN_SCANNED_ROWS);
        rows.iter_mut().step_by(20).flatten().for_each(|value| *value *= 5.0);
        assert_eq!(check_recall(&rows), MIN_SCANNED_ROWS);
    }
}
