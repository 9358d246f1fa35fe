//! Processes a row's positives (its observed interactions) in small groups. This is the inner loop in which iALS reads
//! the rows of the fixed side.
use super::{
    factor_table::{TableElement, TypedFactorTable},
    generic::SolveRowsTask,
    lanes::{InstructionSet, LANES},
};

/// The number of positives processed together, so that they share the loads of the direction and of the product.
const GROUP_SIZE: usize = 4;
/// How many groups ahead rows are prefetched. This saves 4 to 12 % of `refine_rows` at 64 dimensions; distances of 1
/// and 4 are no better.
const PREFETCH_DISTANCE: usize = 2;

/// The table rows and confidences of up to [`GROUP_SIZE`] consecutive positives.
pub(super) struct PositiveGroup<'a, W> {
    rows: [&'a [W]; GROUP_SIZE],
    confidences: [f32; GROUP_SIZE],
}

/// Returns the number of groups into which a row's positives divide.
#[inline(always)]
pub(super) fn group_count(task: &SolveRowsTask<'_>, row: usize) -> usize {
    task.adjacency.row(row).0.len().div_ceil(GROUP_SIZE)
}

impl<'a, W: TableElement> PositiveGroup<'a, W> {
    /// Loads one group of a row. An incomplete last group is padded with its first positive at a confidence of 0.
    #[inline(always)]
    pub(super) fn load<S: InstructionSet>(
        simd: S,
        task: &SolveRowsTask<'_>,
        table: TypedFactorTable<'a, W>,
        row: usize,
        group_index: usize,
    ) -> Self {
        let (columns, confidences) = task.adjacency.row(row);
        for &column in columns.iter().skip((group_index + PREFETCH_DISTANCE) * GROUP_SIZE).take(GROUP_SIZE) {
            simd.prefetch(table.row(column));
        }
        let columns = &columns[group_index * GROUP_SIZE..];
        let confidences = &confidences[group_index * GROUP_SIZE..];
        let mut group = Self { rows: [&[]; GROUP_SIZE], confidences: [0.0; GROUP_SIZE] };
        for n in 0..GROUP_SIZE {
            group.rows[n] = table.row(columns.get(n).or(columns.first()).copied().unwrap_or(0));
            group.confidences[n] = confidences.get(n).copied().unwrap_or(0.0);
        }
        group
    }

    /// Returns the residual `target - y_n.direction` of each positive.
    #[inline(always)]
    pub(super) fn residuals<S: InstructionSet>(&self, simd: S, target: f32, direction: &[f32]) -> [f32; GROUP_SIZE] {
        let mut residuals = self.dots(simd, direction);
        for residual in &mut residuals {
            *residual = target - *residual;
        }
        residuals
    }

    /// Returns `sum_n c_n residual_n^2`.
    #[inline(always)]
    pub(super) fn squared_error(&self, residuals: &[f32; GROUP_SIZE]) -> f64 {
        let mut error = 0.0;
        for (&residual, confidence) in residuals.iter().zip(self.confidences) {
            error += f64::from(confidence) * f64::from(residual) * f64::from(residual);
        }
        error
    }

    /// Computes `product += sum_n c_n residual_n y_n`, in the order of the positives.
    #[inline(always)]
    pub(super) fn add_weighted_rows<S: InstructionSet>(
        &self,
        simd: S,
        residuals: &[f32; GROUP_SIZE],
        product: &mut [f32],
    ) {
        let mut weights = self.confidences;
        for n in 0..GROUP_SIZE {
            weights[n] *= residuals[n];
        }
        let chunks = self.chunks();
        let chunk_count = chunks[0].len();
        let sums = product.as_chunks_mut::<LANES>().0;
        for chunk in 0..chunk_count.min(sums.len()) {
            let mut sum = simd.load(&sums[chunk]);
            for n in 0..GROUP_SIZE {
                sum = simd.mul_add(simd.splat(weights[n]), W::load(simd, &chunks[n][chunk]), sum);
            }
            simd.store(sum, &mut sums[chunk]);
        }

        // If the dimension is not a multiple of the vector width, a last, zero-padded chunk remains.
        if let Some(sums) = sums.get_mut(chunk_count) {
            let mut sum = simd.load(sums);
            for (&weight, row) in weights.iter().zip(self.rows) {
                sum = simd.mul_add(simd.splat(weight), simd.load(&W::tail(row)), sum);
            }
            simd.store(sum, sums);
        }
    }

    /// Returns each row's dot product with `vector`, which is one stride long, in the same order as
    /// [`dot`](super::generic::dot).
    ///
    /// Keep the indexed loops. With an iterator in the second one, the compiler does not vectorize it and the whole
    /// solver takes twice as long.
    #[inline(always)]
    fn dots<S: InstructionSet>(&self, simd: S, vector: &[f32]) -> [f32; GROUP_SIZE] {
        let mut lanes = [simd.splat(0.0); GROUP_SIZE];
        let rows = self.rows;
        let chunks = self.chunks();
        let chunk_count = chunks[0].len();
        let vector = vector.as_chunks::<LANES>().0;
        for chunk in 0..chunk_count.min(vector.len()) {
            let vector = simd.load(&vector[chunk]);
            for n in 0..GROUP_SIZE {
                lanes[n] = simd.mul_add(W::load(simd, &chunks[n][chunk]), vector, lanes[n]);
            }
        }
        if let Some(vector) = vector.get(chunk_count) {
            let vector = simd.load(vector);
            for n in 0..GROUP_SIZE {
                lanes[n] = simd.mul_add(simd.load(&W::tail(rows[n])), vector, lanes[n]);
            }
        }
        let mut stored = [[0f32; LANES]; GROUP_SIZE];
        for n in 0..GROUP_SIZE {
            simd.store(lanes[n], &mut stored[n]);
        }
        horizontal_sums(&stored)
    }

    /// Returns the rows' complete chunks, sliced to one common length so that the compiler can drop bounds checks.
    #[inline(always)]
    fn chunks(&self) -> [&[W::Chunk]; GROUP_SIZE] {
        let chunk_count = W::chunks(self.rows[0]).len();
        let mut chunks: [&[W::Chunk]; GROUP_SIZE] = [&[]; GROUP_SIZE];
        for (chunks, row) in chunks.iter_mut().zip(self.rows) {
            *chunks = &W::chunks(row)[..chunk_count];
        }
        chunks
    }
}

/// Sums each row's lanes in the same order as `horizontal_sum`. The last two levels are vectorized across the rows.
#[inline(always)]
fn horizontal_sums(lanes: &[[f32; LANES]; GROUP_SIZE]) -> [f32; GROUP_SIZE] {
    let mut quarters = [[0f32; GROUP_SIZE]; 4];
    for n in 0..GROUP_SIZE {
        let mut halves = [0f32; 8];
        for lane in 0..8 {
            halves[lane] = lanes[n][lane] + lanes[n][lane + 8];
        }
        for lane in 0..4 {
            quarters[lane][n] = halves[lane] + halves[lane + 4];
        }
    }
    let mut sums = [0f32; GROUP_SIZE];
    for n in 0..GROUP_SIZE {
        sums[n] = (quarters[0][n] + quarters[2][n]) + (quarters[1][n] + quarters[3][n]);
    }
    sums
}
