//! Positives of a row, a few at a time: what half a pass reads from the other side's table.
use super::{
    factor_table::{TableElement, TypedFactorTable},
    generic::SolveRowsTask,
    lanes::{InstructionSet, LANES},
};

/// Positives at a time: their dot products share the loads of the direction, their sums those of the product.
const GROUP_SIZE: usize = 4;
/// Groups between the one that is worked on and the one that memory is asked for: 4 to 12 % of `refine_rows` at d = 64; 1 and 4 are no better.
const PREFETCH_DISTANCE: usize = 2;

/// Some positives of a row.
pub(super) struct PositiveGroup<'a, W> {
    rows: [&'a [W]; GROUP_SIZE],
    confidences: [f32; GROUP_SIZE],
}

/// Number of groups in a row.
#[inline(always)]
pub(super) fn group_count(task: &SolveRowsTask<'_>, row: usize) -> usize {
    task.adjacency.row(row).0.len().div_ceil(GROUP_SIZE)
}

impl<'a, W: TableElement> PositiveGroup<'a, W> {
    /// That with the number `at`. A last one that is not full repeats its first positive, with weight zero.
    #[inline(always)]
    pub(super) fn load<S: InstructionSet>(
        set: S,
        task: &SolveRowsTask<'_>,
        table: TypedFactorTable<'a, W>,
        row: usize,
        at: usize,
    ) -> Self {
        let (columns, confidences) = task.adjacency.row(row);
        for &column in columns.iter().skip((at + PREFETCH_DISTANCE) * GROUP_SIZE).take(GROUP_SIZE) {
            set.prefetch(table.row(column));
        }
        let (columns, confidences) = (&columns[at * GROUP_SIZE..], &confidences[at * GROUP_SIZE..]);
        let mut group = Self { rows: [&[]; GROUP_SIZE], confidences: [0.0; GROUP_SIZE] };
        for n in 0..GROUP_SIZE {
            group.rows[n] = table.row(columns.get(n).or(columns.first()).copied().unwrap_or(0));
            group.confidences[n] = confidences.get(n).copied().unwrap_or(0.0);
        }
        group
    }

    /// By how much `y_n.direction` misses the target.
    #[inline(always)]
    pub(super) fn residuals<S: InstructionSet>(&self, set: S, target: f32, direction: &[f32]) -> [f32; GROUP_SIZE] {
        let mut misses = self.dots(set, direction);
        for miss in &mut misses {
            *miss = target - *miss;
        }
        misses
    }

    /// `sum_n c_n miss_n^2`.
    #[inline(always)]
    pub(super) fn squared_error(&self, misses: &[f32; GROUP_SIZE]) -> f64 {
        let mut error = 0.0;
        for (&miss, confidence) in misses.iter().zip(self.confidences) {
            error += f64::from(confidence) * f64::from(miss) * f64::from(miss);
        }
        error
    }

    /// `product += sum_n c_n miss_n y_n`, in the order of the positives.
    #[inline(always)]
    pub(super) fn add<S: InstructionSet>(&self, set: S, misses: &[f32; GROUP_SIZE], product: &mut [f32]) {
        let mut weights = self.confidences;
        for n in 0..GROUP_SIZE {
            weights[n] *= misses[n];
        }
        let chunks = self.chunks();
        let whole = chunks[0].len();
        let sums = product.as_chunks_mut::<LANES>().0;
        for at in 0..whole.min(sums.len()) {
            let mut sum = set.load(&sums[at]);
            for n in 0..GROUP_SIZE {
                sum = set.mul_add(set.splat(weights[n]), W::load(set, &chunks[n][at]), sum);
            }
            set.store(sum, &mut sums[at]);
        }
        if let Some(sums) = sums.get_mut(whole) {
            let mut sum = set.load(sums);
            for (&weight, row) in weights.iter().zip(self.rows) {
                sum = set.mul_add(set.splat(weight), set.load(&W::tail(row)), sum);
            }
            set.store(sum, sums);
        }
    }

    /// Inner products with one vector, a stride long: the lanes and the tree of [`dot`](super::generic::dot). Both loops index all arrays alike: given an iterator for
    /// the second, the compiler keeps the lanes in scalars and the whole solver takes twice as long.
    #[inline(always)]
    fn dots<S: InstructionSet>(&self, set: S, with: &[f32]) -> [f32; GROUP_SIZE] {
        let mut lanes = [set.splat(0.0); GROUP_SIZE];
        let (rows, chunks) = (self.rows, self.chunks());
        let whole = chunks[0].len();
        let with = with.as_chunks::<LANES>().0;
        for at in 0..whole.min(with.len()) {
            let with = set.load(&with[at]);
            for n in 0..GROUP_SIZE {
                lanes[n] = set.mul_add(W::load(set, &chunks[n][at]), with, lanes[n]);
            }
        }
        if let Some(with) = with.get(whole) {
            let with = set.load(with);
            for n in 0..GROUP_SIZE {
                lanes[n] = set.mul_add(set.load(&W::tail(rows[n])), with, lanes[n]);
            }
        }
        let mut stored = [[0f32; LANES]; GROUP_SIZE];
        for n in 0..GROUP_SIZE {
            set.store(lanes[n], &mut stored[n]);
        }
        horizontal_sums(&stored)
    }

    /// The rows' whole chunks, as many of each.
    #[inline(always)]
    fn chunks(&self) -> [&[W::Chunk]; GROUP_SIZE] {
        let whole = W::chunks(self.rows[0]).len();
        let mut chunks: [&[W::Chunk]; GROUP_SIZE] = [&[]; GROUP_SIZE];
        for (chunks, row) in chunks.iter_mut().zip(self.rows) {
            *chunks = &W::chunks(row)[..whole];
        }
        chunks
    }
}

/// The sum of each row of lanes, halves added to halves as in `dot`; the last two levels run over all rows at once.
#[inline(always)]
fn horizontal_sums(lanes: &[[f32; LANES]; GROUP_SIZE]) -> [f32; GROUP_SIZE] {
    let mut quarters = [[0f32; GROUP_SIZE]; 4];
    for n in 0..GROUP_SIZE {
        let mut eight = [0f32; 8];
        for lane in 0..8 {
            eight[lane] = lanes[n][lane] + lanes[n][lane + 8];
        }
        for lane in 0..4 {
            quarters[lane][n] = eight[lane] + eight[lane + 4];
        }
    }
    let mut sums = [0f32; GROUP_SIZE];
    for n in 0..GROUP_SIZE {
        sums[n] = (quarters[0][n] + quarters[2][n]) + (quarters[1][n] + quarters[3][n]);
    }
    sums
}
