//! [`IvfIndex`]: an inverted file of 4-bit codes, for approximate inner products with many rows (Jégou, Douze and
//! Schmid, *Product quantization for nearest neighbor search*, 2011).
//!
//! Rows are clustered into lists, and a search reads the lists whose means score highest. A row is stored as its
//! difference from the mean, with four bits for each component and a step of its own, because the norms of item vectors
//! differ too much for a shared codebook. That takes 40 bytes at 64 components. The caller rescores the hits exactly.

mod clustering;
mod fast_scan;
mod segment;

pub use clustering::NumberedRow;
pub(crate) use segment::IvfSegment;
pub use segment::{HistoryQuery, IvfCalibration};

use crate::error::IndexError;
use crate::score::{check_dim, check_vector};
use crate::top_k::{SearchHit, TopK};
use clustering::Centroids;
use fast_scan::{AlignedBytes, BLOCK_ROWS, FastScanCodes, QuantizedBlockScores};

/// The build compares every row with the centroid of every list, so this bounds its time per row.
const MAX_LISTS: usize = 512;
/// The codes 0 to 15 stand for the multiples -7.5 to 7.5 of a row's step.
const MIDDLE_CODE: f32 = 7.5;

/// An immutable index of numbered rows. The same rows in the same order give the same results on every machine.
#[derive(Debug)]
pub struct IvfIndex {
    dim: usize,
    means: Centroids,
    lists: Vec<InvertedList>,
}

#[derive(Debug)]
struct InvertedList {
    numbers: Vec<u32>,
    steps: Vec<f32>,
    codes: FastScanCodes,
    /// The root mean square of the residuals' components.
    spread: f32,
}

fn cluster_into_lists<'a>(dim: usize, rows: &[NumberedRow<'a>]) -> Vec<Vec<NumberedRow<'a>>> {
    clustering::cluster(dim, rows, rows.len().isqrt().clamp(1, MAX_LISTS))
}

impl IvfIndex {
    /// Builds the index. Fails if the dimension or a row is invalid.
    pub fn build(dim: usize, rows: &[NumberedRow<'_>]) -> Result<IvfIndex, IndexError> {
        check_dim(dim)?;
        for (_, row) in rows {
            check_vector(dim, row)?;
        }
        Ok(IvfIndex::from_clusters(dim, &cluster_into_lists(dim, rows)))
    }

    fn from_clusters(dim: usize, clusters: &[Vec<NumberedRow<'_>>]) -> IvfIndex {
        let means: Vec<_> = clusters.iter().map(|members| clustering::mean(dim, members)).collect();
        let lists = clusters.iter().zip(&means).map(|(members, mean)| InvertedList::new(members, mean)).collect();
        IvfIndex { dim, means: Centroids::new(dim, &means), lists }
    }

    /// Reads up to `max_rows` rows, and returns the numbers of the `count` allowed ones with the highest estimated
    /// scores, best first. Fails if the query is invalid.
    pub fn search(
        &self,
        query: &[f32],
        count: usize,
        max_rows: usize,
        is_allowed: &dyn Fn(u32) -> bool,
    ) -> Result<Vec<u32>, IndexError> {
        check_vector(self.dim, query)?;
        let mut ranked_lists: Vec<_> = self.means.products(query).into_iter().zip(&self.lists).collect();
        ranked_lists.sort_by(|a, b| b.0.total_cmp(&a.0));

        let mut scan = ListScan::new(query, count.min(max_rows));
        let mut remaining_rows = max_rows;
        for (mean_score, list) in ranked_lists {
            if remaining_rows == 0 {
                break;
            }
            let row_count = list.numbers.len().min(remaining_rows);
            remaining_rows -= row_count;
            scan.read(list, mean_score, row_count, is_allowed);
        }
        Ok(scan.into_numbers())
    }
}

/// Collects the rows with the highest estimated scores for one query.
struct ListScan {
    tables: LookupTables,
    sums: Vec<QuantizedBlockScores>,
    top: TopK,
}

impl ListScan {
    fn new(query: &[f32], count: usize) -> ListScan {
        ListScan { tables: LookupTables::new(query), sums: Vec::new(), top: TopK::new(count) }
    }

    /// Offers the allowed ones among the first `row_count` rows of a list.
    fn read(&mut self, list: &InvertedList, mean_score: f32, row_count: usize, is_allowed: &dyn Fn(u32) -> bool) {
        self.sums.resize(row_count.div_ceil(BLOCK_ROWS), QuantizedBlockScores::default());
        list.codes.scan(&self.tables.entries, &mut self.sums);
        let mut threshold = self.top.threshold();
        for (row, step) in list.steps[..row_count].iter().enumerate() {
            let score = mean_score + step * self.tables.product(self.sums[row / BLOCK_ROWS].0[row % BLOCK_ROWS]);
            if score > threshold && is_allowed(list.numbers[row]) {
                self.top.offer(SearchHit { row_index: list.numbers[row], score });
                threshold = self.top.threshold();
            }
        }
    }

    fn into_numbers(self) -> Vec<u32> {
        self.top.into_hits().iter().map(|hit| hit.row_index).collect()
    }
}

impl InvertedList {
    fn new(rows: &[NumberedRow<'_>], mean: &[f32]) -> InvertedList {
        let pair_count = mean.len().div_ceil(2);
        let mut codes = vec![0u8; rows.len() * pair_count];
        let mut steps = Vec::with_capacity(rows.len());
        let mut squared_sum = 0.0;
        for ((_, row), row_codes) in rows.iter().zip(codes.chunks_exact_mut(pair_count)) {
            let residuals = row.iter().zip(mean).map(|(value, center)| value - center);
            let step = max_magnitude(residuals.clone()) / MIDDLE_CODE;
            for (component, residual) in residuals.enumerate() {
                let code = round_to_byte(residual / step + MIDDLE_CODE).min(15);
                row_codes[component / 2] |= code << (4 * (component % 2));
                squared_sum += f64::from(residual * residual);
            }
            steps.push(step);
        }
        let numbers = rows.iter().map(|(number, _)| *number).collect();
        let spread = (squared_sum / (rows.len() * mean.len()) as f64).sqrt() as f32;
        InvertedList { numbers, steps, codes: FastScanCodes::new(pair_count, &codes), spread }
    }
}

/// The products of a query's components with the 16 values of a code, rounded to bytes.
struct LookupTables {
    entries: Vec<AlignedBytes>,
    /// The sum of entries that stands for a product of 0.
    zero_sum: f32,
    /// The product that one unit of a sum stands for.
    unit: f32,
}

impl LookupTables {
    fn new(query: &[f32]) -> LookupTables {
        // An entry is at most twice this, so the sum for a row fits in 16 bits.
        let zero_entry = (usize::from(u16::MAX) / query.len() / 2).min(127) as f32;
        let unit = max_magnitude(query.iter().copied()) * MIDDLE_CODE / zero_entry;
        let mut entries = vec![AlignedBytes::default(); query.len().div_ceil(2)];
        for (table, value) in entries.iter_mut().flat_map(|pair| pair.0.as_chunks_mut::<16>().0).zip(query) {
            let slope = value / unit;
            for (code, entry) in table.iter_mut().enumerate() {
                *entry = round_to_byte(zero_entry + slope * (code as f32 - MIDDLE_CODE));
            }
        }
        LookupTables { entries, zero_sum: zero_entry * query.len() as f32, unit }
    }

    /// Converts the sum of a row's entries to the product of the query with the row's residual, in steps.
    fn product(&self, sum: u16) -> f32 {
        (f32::from(sum) - self.zero_sum) * self.unit
    }
}

/// Returns the largest magnitude, or a tiny positive number if all values are 0.
fn max_magnitude(values: impl Iterator<Item = f32>) -> f32 {
    values.map(f32::abs).fold(1e-15, f32::max)
}

fn round_to_byte(value: f32) -> u8 {
    (value + 0.5) as u8
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::SeededRng;
    use crate::{Bitmap, ExactSegment, VectorSegment};
    use std::cell::Cell;

    #[test]
    fn a_tenth_of_the_rows_yields_the_nearest_allowed_ones() {
        let mut rng = SeededRng::new(1);
        let centers: Vec<Vec<f32>> = (0..30).map(|_| (0..33).map(|_| rng.normal()).collect()).collect();
        let mut rows: Vec<Vec<f32>> = Vec::new();
        for _ in 0..4_000 {
            rows.push(centers[rng.below(30)].iter().map(|center| center + 0.5 * rng.normal()).collect());
        }
        let index = IvfIndex::build(33, &Vec::from_iter((0..).zip(rows.iter().map(Vec::as_slice)))).unwrap();
        let exact = ExactSegment::build(33, &rows).unwrap();
        let allowed = Bitmap::from_positions(4_000, (0..4_000).step_by(2));

        let mut found_count = 0;
        for query in &rows[..20] {
            let found = index.search(query, 15, 400, &|number| allowed.contains(number)).unwrap();
            assert!(found.iter().all(|number| allowed.contains(*number)));
            let nearest = exact.search(query, 10, &allowed).unwrap();
            found_count += nearest.iter().filter(|hit| found.contains(&hit.row_index)).count();
        }
        assert!(found_count >= 190, "{found_count} of 200");
    }

    #[test]
    fn work_is_bounded_even_if_all_rows_are_equal_and_rejected() {
        let index = IvfIndex::build(2, &Vec::from_iter((0..1_000).map(|number| (number, &[0.0, 0.0][..])))).unwrap();
        let tested_count = Cell::new(0);
        let reject = |_| {
            tested_count.set(tested_count.get() + 1);
            false
        };
        assert!(index.search(&[0.0, 0.0], 5, 100, &reject).unwrap().is_empty());
        assert_eq!(tested_count.get(), 100);
        assert!(index.search(&[1.0], 5, 100, &reject).is_err());
        assert!(IvfIndex::build(1, &[]).unwrap().search(&[1.0], 5, 100, &reject).unwrap().is_empty());
    }
}
