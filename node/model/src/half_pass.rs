//! Half a pass of iALS: with one side fixed, every row of the other is a least squares problem of its own. Training moves rows towards
//! their optimum ([`HalfPass::refine`]); what reads a finished model solves exactly ([`HalfPass::solve`]).
pub use crate::kernel::{FactorTable, RowObjective};
use crate::kernel::{NormalEquations, SolveRowsTask, SolverTile};
use crate::{AdjacencyMatrix, IalsHyperparameters, ModelError, TrainingKernel, check_shape, gramian, parallel};
use std::sync::atomic::{AtomicBool, Ordering};

/// The fixed side of half a pass.
pub struct HalfPass<'a> {
    settings: &'a IalsHyperparameters,
    kernel: TrainingKernel,
    threads: usize,
    base: Vec<f32>,
    strips: Vec<f32>,
    table: FactorTable<'a>,
    fixed_side_weight: f64,
    popularity_exponent: f32,
    stop: &'a AtomicBool,
}

impl<'a> HalfPass<'a> {
    /// Prepares half a pass against `table` (the rows that the caller's adjacency names), the fixed
    /// side's whole Gramian (packed, see [`gramian`]) and what its rows in the cluster weigh together, `others`: their number, where each weighs 1.
    /// `stop` ends it early.
    ///
    /// # Errors
    /// [`ModelError::InvalidSetting`], [`ModelError::ShapeMismatch`].
    pub fn new(
        settings: &'a IalsHyperparameters,
        kernel: TrainingKernel,
        threads: usize,
        gramian: &[f64],
        table: FactorTable<'a>,
        others: f64,
        stop: &'a AtomicBool,
    ) -> Result<Self, ModelError> {
        settings.validate()?;
        let dim = usize::from(settings.dim);
        let (len, of_row) = table.lengths(dim);
        check_shape("table", len / of_row * of_row, len)?;
        let base = gramian::unpack_scaled(dim, gramian, settings.alpha0)?;
        let strips = kernel.strips(dim, &base);
        Ok(Self {
            settings,
            kernel,
            threads,
            base,
            strips,
            table,
            fixed_side_weight: others,
            popularity_exponent: 0.0,
            stop,
        })
    }

    /// The rows that are solved are items, whose pairs weigh by popularity ([`crate::settings::popularity_weight`]).
    #[must_use]
    pub fn with_popularity_exponent(self, exponent: f32) -> Self {
        Self { popularity_exponent: exponent, ..self }
    }

    fn task<'t>(&'t self, adjacency: &'t AdjacencyMatrix, first: usize) -> SolveRowsTask<'t> {
        SolveRowsTask {
            dim: usize::from(self.settings.dim),
            base: &self.base,
            strips: &self.strips,
            table: self.table,
            adjacency,
            first_row: first,
            settings: self.settings,
            fixed_side_weight: self.fixed_side_weight,
            popularity_exponent: self.popularity_exponent,
            stop: self.stop,
        }
    }

    /// Moves every row of `adjacency` from its value in `rows` (rows x dim values) towards its optimum: what training does, several
    /// times faster than [`Self::solve`] and no worse a model (decision 0017). Gives what each adds to the objective, which never rises. A row's
    /// result depends on its own positives and value, on the table and the settings, on nothing else.
    ///
    /// # Errors
    /// As [`Self::solve`].
    pub fn refine(&self, adjacency: &AdjacencyMatrix, rows: &mut [f32]) -> Result<Vec<RowObjective>, ModelError> {
        let dim = usize::from(self.settings.dim);
        let mut objectives = vec![RowObjective::default(); adjacency.row_count()];
        let scratch = || SolverTile::new(dim);
        self.for_each_chunk(adjacency, rows, &mut objectives, scratch, |tile, task, rows, objectives| {
            self.kernel.refine_rows(tile, task, rows, objectives);
        })?;
        Ok(objectives)
    }

    /// Solves every row of `adjacency` into `out` (rows x dim values), exactly: what reads a finished model does.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`], [`ModelError::InvalidValue`] for input that does not fit, [`ModelError::Stopped`].
    pub fn solve(&self, adjacency: &AdjacencyMatrix, out: &mut [f32]) -> Result<(), ModelError> {
        let dim = usize::from(self.settings.dim);
        let scratch = || NormalEquations::new(dim);
        let nothing = &mut vec![(); adjacency.row_count()];
        self.for_each_chunk(adjacency, out, nothing, scratch, |normal, task, out, _| {
            self.kernel.solve_rows(normal, task, out)
        })
    }

    /// Runs `work` on all rows and what else there is of each, a run of them at a time.
    fn for_each_chunk<S, T: Send>(
        &self,
        adjacency: &AdjacencyMatrix,
        rows: &mut [f32],
        others: &mut [T],
        scratch: impl Fn() -> S + Sync,
        work: impl Fn(&mut S, &SolveRowsTask<'_>, &mut [f32], &mut [T]) + Sync,
    ) -> Result<(), ModelError> {
        // Small tasks even out rows of very different length; a row is never split, so results do not depend on this.
        const ROWS_OF_TASK: usize = 48;
        let dim = usize::from(self.settings.dim);
        let (len, of_row) = self.table.lengths(dim);
        check_shape("solved rows", adjacency.row_count() * dim, rows.len())?;
        if adjacency.max_column().is_some_and(|column| column as usize >= len / of_row) {
            return Err(ModelError::InvalidValue { subject: "columns" });
        }
        let tasks = rows.chunks_mut(ROWS_OF_TASK * dim).zip(others.chunks_mut(ROWS_OF_TASK)).enumerate().collect();
        parallel::for_each(self.threads, tasks, scratch, |own, (at, (rows, others))| {
            work(own, &self.task(adjacency, at * ROWS_OF_TASK), rows, others);
        });
        if self.stop.load(Ordering::Relaxed) { Err(ModelError::Stopped) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bf16;
    use proptest::prelude::*;

    /// Gaussian elimination in f64 on the equation as the documentation states it.
    fn naive(
        settings: &IalsHyperparameters,
        table: &[f32],
        positives: &[(u32, f32)],
        others: f64,
        popularity: f32,
    ) -> Vec<f64> {
        let weight = (positives.len().max(1) as f64).powf(f64::from(popularity));
        let d = usize::from(settings.dim);
        let y = |i: usize, k: usize| f64::from(table[i * d + k]);
        let mut a = vec![vec![0.0; d + 1]; d];
        for (r, row) in a.iter_mut().enumerate() {
            for (c, value) in row.iter_mut().enumerate().take(d) {
                let all: f64 = (0..table.len() / d).map(|i| y(i, r) * y(i, c)).sum();
                let own: f64 = positives.iter().map(|&(i, w)| f64::from(w) * y(i as usize, r) * y(i as usize, c)).sum();
                *value = f64::from(settings.alpha0) * weight * all + own;
            }
            row[r] += f64::from(settings.row_regularization(positives.len(), weight * others));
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
            let settings = IalsHyperparameters { dim, alpha0: 0.1, regularization: 0.05, ..IalsHyperparameters::default() };
            let table = table(usize::from(dim), 30);
            let mut adjacency = AdjacencyMatrix::new();
            users.iter().for_each(|user| adjacency.push_row(user.iter().map(|(&i, &c)| (i, c))));
            let gramian = gramian::compute_packed(TrainingKernel::detect(), usize::from(dim), &table);
            let mut out = vec![0.0; users.len() * usize::from(dim)];
            let stop = AtomicBool::new(false);
            let pass = HalfPass::new(&settings, TrainingKernel::detect(), 2, &gramian, FactorTable::F32(&table), 30.0, &stop).unwrap();
            pass.with_popularity_exponent(popularity).solve(&adjacency, &mut out).unwrap();
            for (user, row) in users.iter().zip(out.chunks(usize::from(dim))) {
                let positives: Vec<_> = user.iter().map(|(&i, &c)| (i, c)).collect();
                for (ours, theirs) in row.iter().zip(naive(&settings, &table, &positives, 30.0, popularity)) {
                    prop_assert!((f64::from(*ours) - theirs).abs() < 1e-3 * (1.0 + theirs.abs()), "{} {}", ours, theirs);
                }
            }
        }
    }

    /// A table of 50 rows, and 200 rows of it: some without positives, some with many.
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
    fn neither_threads_nor_instruction_sets_nor_how_a_table_is_kept_change_a_bit() {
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
    fn a_refined_row_does_not_depend_on_the_rows_beside_it() {
        let settings = IalsHyperparameters { dim: 24, ..IalsHyperparameters::default() };
        let ((table, gramian, adjacency), stop) = (example(24), AtomicBool::new(false));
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
        let ((table, gramian, adjacency), stop) = (example(24), AtomicBool::new(false));
        let pass =
            HalfPass::new(&settings, TrainingKernel::detect(), 2, &gramian, FactorTable::F32(&table), 50.0, &stop)
                .unwrap();
        let mut exact = vec![0.0; 200 * 24];
        pass.solve(&adjacency, &mut exact).unwrap();
        let mut rows = vec![0.0; 200 * 24];
        crate::init::fill_initial_row(9, "start", 20.0, &mut rows);
        // As it is written, in f64.
        let of_row = |row: usize, x: &[f32]| {
            let score = |item: usize| x.iter().zip(&table[item * 24..]).map(|(x, y)| f64::from(x * y)).sum::<f64>();
            let (columns, confidences) = adjacency.row(row);
            let error =
                columns.iter().zip(confidences).map(|(i, c)| f64::from(*c) * (1.0 - score(*i as usize)).powi(2));
            let everywhere: f64 = (0..50).map(|item| score(item).powi(2)).sum();
            let squares: f64 = x.iter().map(|x| f64::from(x * x)).sum();
            let penalty = f64::from(settings.row_regularization(columns.len(), 50.0)) * squares;
            (error.sum::<f64>() + f64::from(settings.alpha0) * everywhere + penalty, penalty)
        };
        let optimum: f64 = exact.chunks(24).enumerate().map(|(row, x)| of_row(row, x).0).sum();
        let mut last = f64::INFINITY;
        for _ in 0..20 {
            let objectives = pass.refine(&adjacency, &mut rows).unwrap();
            let mut now = 0.0;
            for ((row, x), found) in rows.chunks(24).enumerate().zip(&objectives) {
                let (whole, penalty) = of_row(row, x);
                assert!((found.total - whole).abs() <= 1e-4 * whole, "row {row}: {found:?}, not {whole}");
                assert!((found.penalty - penalty).abs() <= 1e-5 * penalty, "row {row}: {found:?}, not {penalty}");
                now += whole;
            }
            assert!(
                now <= last + 1e-6 * optimum && now >= optimum - 1e-6 * optimum,
                "{now} after {last}, at best {optimum}"
            );
            last = now;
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
    fn a_raised_flag_stops_the_pass() {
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
