//! One half pass of iALS, which updates either all user rows or all item rows. With the other side's factors fixed,
//! each row is an independent least-squares problem.
//!
//! Training moves rows towards their optimum with a few conjugate gradient steps ([`HalfPass::refine`]). Evaluation of
//! a finished model solves them exactly ([`HalfPass::solve`]).
pub use crate::kernel::{FactorTable, RowObjective};
use crate::kernel::{NormalEquations, SolveRowsTask, SolverTile};
use crate::{AdjacencyMatrix, IalsHyperparameters, ModelError, TrainingKernel, check_shape, gramian, parallel};
use std::sync::atomic::{AtomicBool, Ordering};

/// The update of one side's rows (all users or all items) while the other side's rows stay fixed. An epoch of iALS has
/// two such half passes.
pub struct HalfPass<'a> {
    settings: &'a IalsHyperparameters,
    kernel: TrainingKernel,
    threads: usize,
    /// `alpha0` times the fixed side's Gramian.
    base: Vec<f32>,
    /// The matrix `base`, packed in the layout that the conjugate gradient kernel reads.
    strips: Vec<f32>,
    table: FactorTable<'a>,
    fixed_side_weight: f64,
    popularity_exponent: f32,
    stop: &'a AtomicBool,
}

impl<'a> HalfPass<'a> {
    /// Prepares a half pass.
    ///
    /// - `gramian` is the [packed Gramian](gramian) of the entire fixed side, across all workers.
    /// - `table` holds the fixed side's rows to which the columns of the caller's adjacency matrices refer.
    /// - `fixed_side_weight` is the total weight of the fixed side's rows, which is their number if unweighted.
    /// - Setting `stop` cancels the half pass.
    ///
    /// # Errors
    /// Fails if a setting is out of range, if the table or the Gramian has the wrong length, or if the Gramian is not
    /// finite.
    pub fn new(
        settings: &'a IalsHyperparameters,
        kernel: TrainingKernel,
        threads: usize,
        gramian: &[f64],
        table: FactorTable<'a>,
        fixed_side_weight: f64,
        stop: &'a AtomicBool,
    ) -> Result<Self, ModelError> {
        settings.validate()?;
        let dim = usize::from(settings.dim);
        let (table_len, row_len) = table.lengths(dim);
        check_shape("factor table", table_len / row_len * row_len, table_len)?;
        let base = gramian::unpack_scaled(dim, gramian, settings.alpha0)?;
        let strips = kernel.strips(dim, &base);
        Ok(Self { settings, kernel, threads, base, strips, table, fixed_side_weight, popularity_exponent: 0.0, stop })
    }

    /// Weights the unobserved pairs of each solved row by its popularity. Use this when the solved rows are items; see
    /// [`crate::settings::popularity_weight`].
    #[must_use]
    pub fn with_popularity_exponent(self, exponent: f32) -> Self {
        Self { popularity_exponent: exponent, ..self }
    }

    fn task<'t>(&'t self, adjacency: &'t AdjacencyMatrix, first_row: usize) -> SolveRowsTask<'t> {
        SolveRowsTask {
            dim: usize::from(self.settings.dim),
            base: &self.base,
            strips: &self.strips,
            table: self.table,
            adjacency,
            first_row,
            settings: self.settings,
            fixed_side_weight: self.fixed_side_weight,
            popularity_exponent: self.popularity_exponent,
            stop: self.stop,
        }
    }

    /// Moves every row towards its optimum, starting from its value in `rows` (`dim` values for each row of
    /// `adjacency`). Returns each row's term of the objective, which never increases.
    ///
    /// This is several times faster than [`Self::solve`] and trains an equally good model. A row's
    /// result does not depend on the other rows being refined.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::solve`].
    pub fn refine(&self, adjacency: &AdjacencyMatrix, rows: &mut [f32]) -> Result<Vec<RowObjective>, ModelError> {
        let dim = usize::from(self.settings.dim);
        let mut objectives = vec![RowObjective::default(); adjacency.row_count()];
        let scratch = || SolverTile::new(dim);
        self.for_each_chunk(adjacency, rows, &mut objectives, scratch, |tile, task, rows, objectives| {
            self.kernel.refine_rows(tile, task, rows, objectives);
        })?;
        Ok(objectives)
    }

    /// Solves every row of `adjacency` exactly and writes `dim` values for each to `out`.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if `out` has the wrong length, [`ModelError::InvalidValue`] if a column
    /// has no row in the table, and [`ModelError::Stopped`] if the half pass was cancelled.
    pub fn solve(&self, adjacency: &AdjacencyMatrix, out: &mut [f32]) -> Result<(), ModelError> {
        let dim = usize::from(self.settings.dim);
        let scratch = || NormalEquations::new(dim);
        let no_outputs = &mut vec![(); adjacency.row_count()];
        self.for_each_chunk(adjacency, out, no_outputs, scratch, |equations, task, out, _| {
            self.kernel.solve_rows(equations, task, out)
        })
    }

    /// Runs `work` in parallel on chunks of consecutive rows. `outputs` has one entry for each row.
    fn for_each_chunk<S, T: Send>(
        &self,
        adjacency: &AdjacencyMatrix,
        rows: &mut [f32],
        outputs: &mut [T],
        scratch: impl Fn() -> S + Sync,
        work: impl Fn(&mut S, &SolveRowsTask<'_>, &mut [f32], &mut [T]) + Sync,
    ) -> Result<(), ModelError> {
        // Small tasks balance rows of very different lengths. A row is never split, so the size affects no result.
        const ROWS_PER_TASK: usize = 48;
        let dim = usize::from(self.settings.dim);
        let (table_len, row_len) = self.table.lengths(dim);
        check_shape("solved rows", adjacency.row_count() * dim, rows.len())?;
        if adjacency.max_column().is_some_and(|column| column as usize >= table_len / row_len) {
            return Err(ModelError::InvalidValue { reason: "an interaction refers to a row beyond the factor table" });
        }
        let tasks = rows.chunks_mut(ROWS_PER_TASK * dim).zip(outputs.chunks_mut(ROWS_PER_TASK)).enumerate().collect();
        parallel::for_each(self.threads, tasks, scratch, |buffers, (task_index, (rows, outputs))| {
            work(buffers, &self.task(adjacency, task_index * ROWS_PER_TASK), rows, outputs);
        });
        if self.stop.load(Ordering::Relaxed) { Err(ModelError::Stopped) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bf16;
    use proptest::prelude::*;

    /// Solves the equation documented on [`IalsHyperparameters`] by Gaussian elimination in `f64`.
    fn naive(
        settings: &IalsHyperparameters,
        table: &[f32],
        positives: &[(u32, f32)],
        item_count: f64,
        popularity: f32,
    ) -> Vec<f64> {
        let weight = (positives.len().max(1) as f64).powf(f64::from(popularity));
        let d = usize::from(settings.dim);
        let y = |i: usize, k: usize| f64::from(table[i * d + k]);
        let mut a = vec![vec![0.0; d + 1]; d];
        for (r, row) in a.iter_mut().enumerate() {
            for (c, value) in row.iter_mut().enumerate().take(d) {
                let unobserved: f64 = (0..table.len() / d).map(|i| y(i, r) * y(i, c)).sum();
                let observed: f64 =
                    positives.iter().map(|&(i, w)| f64::from(w) * y(i as usize, r) * y(i as usize, c)).sum();
                *value = f64::from(settings.alpha0) * weight * unobserved + observed;
            }
            row[r] += f64::from(settings.row_regularization(positives.len(), weight * item_count));
            row[d] = positives.iter().map(|&(i, w)| f64::from(w) * y(i as usize, r)).sum();
        }
        for k in 0..d {
            let pivot = a[k].clone();
            for (_, row) in a.iter_mut().enumerate().filter(|(r, _)| *r != k) {
                let factor = row[k] / pivot[k];
                row.iter_mut().zip(&pivot).for_each(|(value, pivot)| *value -= factor * pivot);
            }
        }
        (0..d).map(|k| a[k][d] / a[k][k]).collect()
    }

    fn table(dim: usize, rows: usize) -> Vec<f32> {
        let mut table = vec![0.0; dim * rows];
        crate::init::fill_initial_row(3, "table", (dim * rows) as f32, &mut table);
        table.iter_mut().for_each(|v| *v /= ((dim * rows) as f32).sqrt());
        table
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn rows_agree_with_a_naive_dense_solve(
            dim in 1u16..40,
            popularity in 0f32..1.0,
            users in prop::collection::vec(prop::collection::btree_map(0u32..30, 0.1f32..4.0, 0..25), 1..6),
        ) {
            let settings =
                IalsHyperparameters { dim, alpha0: 0.1, regularization: 0.05, ..IalsHyperparameters::default() };
            let table = table(usize::from(dim), 30);
            let mut adjacency = AdjacencyMatrix::new();
            users.iter().for_each(|user| adjacency.push_row(user.iter().map(|(&i, &c)| (i, c))));
            let gramian = gramian::compute_packed(TrainingKernel::detect(), usize::from(dim), &table);
            let mut out = vec![0.0; users.len() * usize::from(dim)];
            let stop = AtomicBool::new(false);
            let pass =
                HalfPass::new(&settings, TrainingKernel::detect(), 2, &gramian, FactorTable::F32(&table), 30.0, &stop)
                    .unwrap();
            pass.with_popularity_exponent(popularity).solve(&adjacency, &mut out).unwrap();
            for (user, row) in users.iter().zip(out.chunks(usize::from(dim))) {
                let positives: Vec<_> = user.iter().map(|(&i, &c)| (i, c)).collect();
                for (actual, expected) in row.iter().zip(naive(&settings, &table, &positives, 30.0, popularity)) {
                    prop_assert!(
                        (f64::from(*actual) - expected).abs() < 1e-3 * (1.0 + expected.abs()),
                        "{} {}",
                        actual,
                        expected
                    );
                }
            }
        }
    }

    /// Returns a table of 50 rows, its Gramian, and 200 rows to solve, which have from no positives to many.
    fn example(dim: usize) -> (Vec<f32>, Vec<f64>, AdjacencyMatrix) {
        let table = table(dim, 50);
        let mut adjacency = AdjacencyMatrix::new();
        for user in 0..200u32 {
            let positives = (0..50).filter(|i| (i * 7 + user) % 5 < user % 4);
            adjacency.push_row(positives.map(|i| (i, 1.0 + (i % 3) as f32)));
        }
        let gramian = gramian::compute_packed(TrainingKernel::detect(), dim, &table);
        (table, gramian, adjacency)
    }

    fn bits(rows: &[f32]) -> Vec<u32> {
        rows.iter().map(|value| value.to_bits()).collect()
    }

    #[test]
    fn results_are_identical_for_all_thread_counts_instruction_sets_and_table_formats() {
        for dim in [1u16, 5, 16, 24, 33, 100] {
            let settings = IalsHyperparameters { dim, ..IalsHyperparameters::default() };
            let (mut table, gramian, adjacency) = example(usize::from(dim));
            bf16::round(&mut table);
            let packed = bf16::pack_rows(usize::from(dim), &table);
            let stop = AtomicBool::new(false);
            let mut found = Vec::new();
            for kernel in TrainingKernel::available() {
                for (threads, table) in
                    [(1, FactorTable::F32(&table)), (3, FactorTable::F32(&table)), (2, FactorTable::Bf16(&packed))]
                {
                    let pass = HalfPass::new(&settings, kernel, threads, &gramian, table, 50.0, &stop).unwrap();
                    let pass = pass.with_popularity_exponent(0.25);
                    let mut solved = vec![0.0; 200 * usize::from(dim)];
                    pass.solve(&adjacency, &mut solved).unwrap();
                    let mut refined = vec![0.0; 200 * usize::from(dim)];
                    let objectives = [0; 2].map(|_| pass.refine(&adjacency, &mut refined).unwrap());
                    found.push((bits(&solved), bits(&refined), objectives));
                }
            }
            assert!(found.windows(2).all(|pair| pair[0] == pair[1]), "dim {dim}");
        }
    }

    #[test]
    fn a_refined_row_does_not_depend_on_other_rows() {
        let settings = IalsHyperparameters { dim: 24, ..IalsHyperparameters::default() };
        let (table, gramian, adjacency) = example(24);
        let stop = AtomicBool::new(false);
        let pass =
            HalfPass::new(&settings, TrainingKernel::detect(), 1, &gramian, FactorTable::F32(&table), 50.0, &stop)
                .unwrap();
        let mut before = vec![0.0; 200 * 24];
        crate::init::fill_initial_row(8, "before", 3.0, &mut before);
        let mut together = before.clone();
        pass.refine(&adjacency, &mut together).unwrap();
        for (row, (before, together)) in before.chunks_mut(24).zip(together.chunks(24)).enumerate() {
            let mut alone = AdjacencyMatrix::new();
            let (columns, confidences) = adjacency.row(row);
            alone.push_row(columns.iter().copied().zip(confidences.iter().copied()));
            pass.refine(&alone, before).unwrap();
            assert_eq!(bits(before), bits(together), "row {row}");
        }
    }

    #[test]
    fn refining_never_raises_the_objective_and_ends_at_the_exact_rows() {
        let settings = IalsHyperparameters { dim: 24, regularization: 0.05, ..IalsHyperparameters::default() };
        let (table, gramian, adjacency) = example(24);
        let stop = AtomicBool::new(false);
        let pass =
            HalfPass::new(&settings, TrainingKernel::detect(), 2, &gramian, FactorTable::F32(&table), 50.0, &stop)
                .unwrap();
        let mut exact = vec![0.0; 200 * 24];
        pass.solve(&adjacency, &mut exact).unwrap();
        let mut rows = vec![0.0; 200 * 24];
        crate::init::fill_initial_row(9, "start", 20.0, &mut rows);
        // The objective of a row and its penalty term, computed directly from the definition in f64.
        let objective = |row: usize, x: &[f32]| {
            let score = |item: usize| x.iter().zip(&table[item * 24..]).map(|(x, y)| f64::from(x * y)).sum::<f64>();
            let (columns, confidences) = adjacency.row(row);
            let error =
                columns.iter().zip(confidences).map(|(i, c)| f64::from(*c) * (1.0 - score(*i as usize)).powi(2));
            let unobserved: f64 = (0..50).map(|item| score(item).powi(2)).sum();
            let squares: f64 = x.iter().map(|x| f64::from(x * x)).sum();
            let penalty = f64::from(settings.row_regularization(columns.len(), 50.0)) * squares;
            (error.sum::<f64>() + f64::from(settings.alpha0) * unobserved + penalty, penalty)
        };
        let optimum: f64 = exact.chunks(24).enumerate().map(|(row, x)| objective(row, x).0).sum();
        let mut previous = f64::INFINITY;
        for _ in 0..20 {
            let objectives = pass.refine(&adjacency, &mut rows).unwrap();
            let mut current = 0.0;
            for ((row, x), reported) in rows.chunks(24).enumerate().zip(&objectives) {
                let (total, penalty) = objective(row, x);
                assert!(
                    (reported.total - total).abs() <= 1e-4 * total,
                    "row {row}: the loss in {reported:?} should be {total}"
                );
                assert!(
                    (reported.penalty - penalty).abs() <= 1e-5 * penalty,
                    "row {row}: the penalty in {reported:?} should be {penalty}"
                );
                current += total;
            }
            assert!(
                current <= previous + 1e-6 * optimum && current >= optimum - 1e-6 * optimum,
                "the loss {current} should be between the previous loss {previous} and the optimum {optimum}"
            );
            previous = current;
        }
        for (refined, exact) in rows.iter().zip(&exact) {
            assert!((refined - exact).abs() < 1e-4, "{refined} {exact}");
        }
    }

    #[test]
    fn rows_at_their_optimum_or_without_positives_stay_or_become_zero() {
        let settings = IalsHyperparameters { dim: 2, ..IalsHyperparameters::default() };
        let stop = AtomicBool::new(false);
        let pass =
            HalfPass::new(&settings, TrainingKernel::detect(), 1, &[0.0; 3], FactorTable::F32(&[0.0, 0.0]), 1.0, &stop)
                .unwrap();
        let mut adjacency = AdjacencyMatrix::new();
        adjacency.push_row([(0, 1.0)]);
        adjacency.push_row([]);
        let mut rows = [0.0, 0.0, 3.0, 4.0];
        pass.refine(&adjacency, &mut rows).unwrap();
        assert_eq!(rows, [0.0; 4]);
    }

    #[test]
    fn the_stop_flag_cancels_the_half_pass() {
        let settings = IalsHyperparameters { dim: 2, ..IalsHyperparameters::default() };
        let stop = AtomicBool::new(true);
        let pass = HalfPass::new(
            &settings,
            TrainingKernel::detect(),
            1,
            &[1.0, 0.0, 1.0],
            FactorTable::F32(&[1.0, 0.0]),
            1.0,
            &stop,
        )
        .unwrap();
        let mut adjacency = AdjacencyMatrix::new();
        adjacency.push_row([(0, 1.0)]);
        assert_eq!(pass.solve(&adjacency, &mut [0.0; 2]), Err(ModelError::Stopped));
        assert_eq!(pass.refine(&adjacency, &mut [0.0; 2]), Err(ModelError::Stopped));
    }
}
