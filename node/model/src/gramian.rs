//! Gramians: `G = sum_i y_i y_i^T`, packed as the upper triangle row by row (`dim (dim + 1) / 2` values).
use crate::{ModelError, TrainingKernel, check_shape, kernel, parallel};
use std::ops::Range;

/// Length of a packed Gramian.
#[must_use]
pub const fn packed_len(dim: usize) -> usize {
    dim * (dim + 1) / 2
}

/// The Gramian of `rows` (each `dim` values), added up in the order of the rows.
#[must_use]
pub fn compute_packed(kernel: TrainingKernel, dim: usize, rows: &[f32]) -> Vec<f64> {
    compute_weighted(kernel, dim, rows, &[])
}

/// The same of rows each times its factor, the root of its weight; where there are none, of the rows as they are.
fn compute_weighted(kernel: TrainingKernel, dim: usize, rows: &[f32], factors: &[f32]) -> Vec<f64> {
    let stride = kernel::stride(dim);
    let mut sum = vec![0.0; stride * stride];
    kernel.gramian_rows(dim, rows, factors, &mut sum);
    (0..dim).flat_map(|i| sum[i * stride + i..i * stride + dim].iter().copied()).collect()
}

/// The Gramian of each range of rows, each times its factor (the root of its weight; none: 1), on up to `threads` threads; a range outside of `rows`
/// counts as empty.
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

/// `alpha0 G` in f32, as the square with padded stride that the kernels take; below the diagonal it is zero.
pub(crate) fn unpack_scaled(dim: usize, packed: &[f64], alpha0: f32) -> Result<Vec<f32>, ModelError> {
    check_shape("gramian", packed_len(dim), packed.len())?;
    if packed.iter().any(|value| !value.is_finite()) {
        return Err(ModelError::InvalidValue { subject: "gramian" });
    }
    let stride = kernel::stride(dim);
    let mut square = vec![0.0f32; stride * stride];
    let mut rest = packed;
    for i in 0..dim {
        let (row, after) = rest.split_at(dim - i);
        for (out, value) in square[i * stride + i..].iter_mut().zip(row) {
            *out = (f64::from(alpha0) * value) as f32;
        }
        rest = after;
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
                    let of_block = |rows: &[f32]| rows.chunks(dim).fold(0.0, |sum, row| row[i].mul_add(row[j], sum));
                    let blocks = rows.chunks(64 * dim).map(|rows| f64::from(of_block(rows)));
                    expected.push(blocks.fold(0.0f64, |sum, block| sum + block).to_bits());
                }
            }
            for kernel in TrainingKernel::available() {
                let found: Vec<_> = compute_packed(kernel, dim, &rows).into_iter().map(f64::to_bits).collect();
                assert_eq!(found, expected, "dim {dim} {}", kernel.name());
            }
            let halves = compute_for_ranges(TrainingKernel::detect(), 2, dim, (&rows, &[]), &[0..70, 70..150]);
            assert_eq!(
                halves,
                [
                    compute_packed(TrainingKernel::detect(), dim, &rows[..70 * dim]),
                    compute_packed(TrainingKernel::detect(), dim, &rows[70 * dim..])
                ]
            );
            // Halves and doubles are exact.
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
