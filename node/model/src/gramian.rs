//! Gramians: `G = sum_i y_i y_i^T`, packed as the upper triangle row by row (`dim (dim + 1) / 2` values).
use crate::{ModelError, TrainingKernel, check_shape, kernel, parallel};
use std::ops::Range;

/// Returns the number of values in a packed Gramian.
#[must_use]
pub const fn packed_len(dim: usize) -> usize {
    dim * (dim + 1) / 2
}

/// Returns the packed Gramian of `rows`, which holds `dim` values for each row. Rows are added in their given order.
#[must_use]
pub fn compute_packed(kernel: TrainingKernel, dim: usize, rows: &[f32]) -> Vec<f64> {
    compute_weighted(kernel, dim, rows, &[])
}

/// Returns the packed Gramian of the rows, each multiplied by its factor. Empty `factors` leave the rows unscaled.
fn compute_weighted(kernel: TrainingKernel, dim: usize, rows: &[f32], factors: &[f32]) -> Vec<f64> {
    let stride = kernel::stride(dim);
    let mut sum = vec![0.0; stride * stride];
    kernel.gramian_rows(dim, rows, factors, &mut sum);
    (0..dim).flat_map(|i| sum[i * stride + i..i * stride + dim].iter().copied()).collect()
}

/// Returns the packed Gramian of each range of rows, computed on up to `threads` threads.
///
/// Each row is first multiplied by its entry in `factors`, the square root of its weight. Empty `factors` leave the
/// rows unscaled. A range outside `rows` is treated as empty.
#[must_use]
pub fn compute_for_ranges(
    kernel: TrainingKernel,
    threads: usize,
    dim: usize,
    (rows, factors): (&[f32], &[f32]),
    ranges: &[Range<usize>],
) -> Vec<Vec<f64>> {
    let mut gramians = vec![Vec::new(); ranges.len()];
    let tasks = gramians.iter_mut().zip(ranges).collect();
    parallel::for_each(
        threads,
        tasks,
        || (),
        |(), (gramian, range): (&mut Vec<f64>, &Range<usize>)| {
            let rows = rows.get(range.start * dim..range.end * dim).unwrap_or(&[]);
            *gramian = compute_weighted(kernel, dim, rows, factors.get(range.clone()).unwrap_or(&[]));
        },
    );
    gramians
}

/// Unpacks `alpha0 * G` into the square `f32` matrix with padded rows that the kernels expect. The lower triangle is
/// zero.
pub(crate) fn unpack_scaled(dim: usize, packed: &[f64], alpha0: f32) -> Result<Vec<f32>, ModelError> {
    check_shape("Gramian", packed_len(dim), packed.len())?;
    if packed.iter().any(|value| !value.is_finite()) {
        return Err(ModelError::InvalidValue { reason: "the Gramian has a value that is not finite" });
    }
    let stride = kernel::stride(dim);
    let mut square = vec![0.0f32; stride * stride];
    let mut remaining = packed;
    for i in 0..dim {
        let (row, later_rows) = remaining.split_at(dim - i);
        for (out, value) in square[i * stride + i..].iter_mut().zip(row) {
            *out = (f64::from(alpha0) * value) as f32;
        }
        remaining = later_rows;
    }
    Ok(square)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gramian_is_the_sum_of_blocks_of_rows_in_their_order() {
        for dim in [1usize, 9, 16, 40] {
            let mut rows = vec![0.0; dim * 150];
            crate::init::fill_initial_row(5, "rows", 9.0, &mut rows);
            let mut expected = Vec::new();
            for i in 0..dim {
                for j in i..dim {
                    let block_sum = |rows: &[f32]| rows.chunks(dim).fold(0.0, |sum, row| row[i].mul_add(row[j], sum));
                    let blocks = rows.chunks(64 * dim).map(|rows| f64::from(block_sum(rows)));
                    expected.push(blocks.fold(0.0f64, |sum, block| sum + block).to_bits());
                }
            }
            for kernel in TrainingKernel::available() {
                let actual: Vec<_> = compute_packed(kernel, dim, &rows).into_iter().map(f64::to_bits).collect();
                assert_eq!(actual, expected, "dim {dim} {}", kernel.name());
            }
            let halves = compute_for_ranges(TrainingKernel::detect(), 2, dim, (&rows, &[]), &[0..70, 70..150]);
            assert_eq!(
                halves,
                [
                    compute_packed(TrainingKernel::detect(), dim, &rows[..70 * dim]),
                    compute_packed(TrainingKernel::detect(), dim, &rows[70 * dim..])
                ]
            );
            // Scaling by 2 and by 0.5 is exact.
            let factors: Vec<f32> = (0..150).map(|row| if row % 3 == 0 { 2.0 } else { 0.5 }).collect();
            let scaled = rows.chunks(dim).zip(&factors).flat_map(|(row, factor)| row.iter().map(move |v| factor * v));
            let scaled: Vec<f32> = scaled.collect();
            let weighted = compute_for_ranges(TrainingKernel::detect(), 2, dim, (&rows, &factors), &[0..70, 70..150]);
            assert_eq!(
                weighted,
                compute_for_ranges(TrainingKernel::detect(), 2, dim, (&scaled, &[]), &[0..70, 70..150])
            );
        }
    }
}
