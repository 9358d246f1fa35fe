//! The inner loops of training, compiled for several instruction sets and selected at run time.
//!
//! **Every instruction set gives the same bytes.** Each output element is accumulated in a fixed order with one fused
//! multiply-add per step. The lanes of a SIMD vector always hold *different* output elements, so lane width, tile size
//! and blocking cannot affect a result. The only sum across lanes, `generic::dot`, always uses 16 lanes and a fixed
//! reduction tree, which `positive_group` also follows. A CPU without FMA emulates it in software, which is slow but
//! exact.
//!
//! The loops are generic over `lanes::InstructionSet`. One implementation uses plain arrays, which the compiler turns
//! into AVX2, and the others use NEON or AVX-512 intrinsics. AVX-512 saves 10 % of CPU time when refining rows of 64 to
//! 256 dimensions, which is memory-bound, and 10 to 33 % on the other products.
#[cfg(target_arch = "x86_64")]
mod avx512;
mod conjugate_gradient;
mod exp2;
mod factor_table;
mod gemm;
mod generic;
mod lanes;
#[cfg(target_arch = "aarch64")]
mod neon;
mod positive_group;
mod tile;
pub(crate) mod trees;

pub use conjugate_gradient::RowObjective;
pub(crate) use conjugate_gradient::SolverTile;
pub use factor_table::FactorTable;
pub(crate) use gemm::{COLUMN_ALIGNMENT, ExpScoresTask, LeafRows, MAX_LEAVES, ROW_ALIGNMENT, to_blocked_layout};
pub(crate) use generic::{NormalEquations, RankTask, SolveRowsTask, horizontal_sum};
pub(crate) use lanes::prefetch;
use lanes::{LANES, PortableSimd};

/// The instruction set the kernels run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrainingKernel(Isa);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Isa {
    Portable,
    #[cfg(target_arch = "aarch64")]
    Neon,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "x86_64")]
    Avx512(avx512::Avx512),
}

/// The version of the kernels' arithmetic, which is part of a job's fingerprint. Results with the same version are
/// comparable bit for bit on any instruction set.
pub const NUMERICS_VERSION: &str = "fma-f32-v5";

impl TrainingKernel {
    /// Returns the fastest kernel that this machine supports.
    #[must_use]
    pub fn detect() -> Self {
        Self::available().pop().unwrap_or(Self(Isa::Portable))
    }

    /// Returns every kernel that this machine supports, slowest first.
    #[must_use]
    pub fn available() -> Vec<Self> {
        let mut kernels = vec![Self(Isa::Portable)];
        #[cfg(target_arch = "aarch64")]
        kernels.push(Self(Isa::Neon));
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma") {
            kernels.push(Self(Isa::Avx2));
            kernels.extend(avx512::Avx512::detect().map(|simd| Self(Isa::Avx512(simd))));
        }
        kernels
    }

    /// Returns the instruction set's name, for logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self.0 {
            Isa::Portable => "portable",
            #[cfg(target_arch = "aarch64")]
            Isa::Neon => "neon",
            #[cfg(target_arch = "x86_64")]
            Isa::Avx2 => "avx2",
            #[cfg(target_arch = "x86_64")]
            Isa::Avx512(_) => "avx512",
        }
    }
}

/// The generic functions that [`dispatched`] compiles, gathered under one path.
mod entry_points {
    pub(super) use super::conjugate_gradient::{refine_rows, strips};
    pub(super) use super::exp2::exp2;
    pub(super) use super::gemm::{exp_scores, interleave_rows, multiply_add, multiply_transposed, sum_exp_scores};
    pub(super) use super::generic::{
        add_scaled, dot, gramian_rows, rank_users, solve_factored, solve_one, solve_rows, sum,
    };
}

/// Compiles each listed function of [`entry_points`] once for each instruction set, and adds a method to
/// [`TrainingKernel`] that dispatches to the right one.
///
/// The optional `[A, B]` gives the register tile's size as `rows` or `rows x vectors`. A applies to the portable, NEON
/// and AVX2 code, and B to AVX-512, whose registers hold four times as many values.
macro_rules! dispatched {
    ($($(#[$doc:meta])* $([$($low:literal)x+, $($high:literal)x+])? fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        #[cfg(target_arch = "x86_64")]
        mod for_avx2 {
            use super::{ExpScoresTask, LeafRows, NormalEquations, PortableSimd, RankTask, RowObjective};
            use super::{SolveRowsTask, SolverTile, entry_points};
            $(#[target_feature(enable = "avx2,fma")]
            pub(super) fn $name($($arg: $type),*) $(-> $result)? {
                entry_points::$name::<_ $($(, $low)+)?>(PortableSimd, $($arg),*)
            })*
        }
        #[cfg(target_arch = "x86_64")]
        mod for_avx512 {
            use super::{ExpScoresTask, LeafRows, NormalEquations, RankTask, RowObjective};
            use super::{SolveRowsTask, SolverTile, avx512::Avx512, entry_points};
            $(#[target_feature(enable = "avx512f")]
            pub(super) fn $name(simd: Avx512, $($arg: $type),*) $(-> $result)? {
                entry_points::$name::<_ $($(, $high)+)?>(simd, $($arg),*)
            })*
        }
        impl TrainingKernel {
            $($(#[$doc])*
            #[allow(unsafe_code, reason = "calls code compiled for an instruction set that was detected")]
            pub(crate) fn $name(self, $($arg: $type),*) $(-> $result)? {
                match self.0 {
                    Isa::Portable => entry_points::$name::<_ $($(, $low)+)?>(PortableSimd, $($arg),*),
                    #[cfg(target_arch = "aarch64")]
                    Isa::Neon => entry_points::$name::<_ $($(, $low)+)?>(neon::Neon, $($arg),*),
                    // SAFETY: Only `available` creates `Isa::Avx2`, and only after it has detected avx2 and fma.
                    #[cfg(target_arch = "x86_64")]
                    Isa::Avx2 => unsafe { for_avx2::$name($($arg),*) },
                    // SAFETY: A value of `Avx512` exists only if avx512f was detected.
                    #[cfg(target_arch = "x86_64")]
                    Isa::Avx512(simd) => unsafe { for_avx512::$name(simd, $($arg),*) },
                }
            })*
        }
    };
}

dispatched! {
    /// Solves a range of rows exactly.
    [4, 16] fn solve_rows(equations: &mut NormalEquations, task: &SolveRowsTask<'_>, out: &mut [f32]);
    /// Improves a range of rows by conjugate gradient steps. Its tiles load only the shared matrix and can therefore be
    /// taller, which hides more of the latency of a multiply-add.
    [6 x 1, 12 x 2] fn refine_rows(
        tile: &mut SolverTile, task: &SolveRowsTask<'_>, out: &mut [f32], objectives: &mut [RowObjective]
    );
    /// Packs a symmetric matrix into the layout that `refine_rows` expects.
    [6 x 1, 12 x 2] fn strips(dim: usize, square: &[f32]) -> Vec<f32>;
    /// Adds `rows` (`dim` values each) to the upper triangle of the `stride x stride` Gramian `sum`. Each row is
    /// multiplied by its factor, or by 1 if `factors` is empty.
    [4, 16] fn gramian_rows(dim: usize, rows: &[f32], factors: &[f32], sum: &mut [f64]);
    /// Adds (row, confidence) pairs to one system of normal equations and solves it.
    [4, 16] fn solve_one(equations: &mut NormalEquations, weighted_rows: &[(&[f32], f32)]);
    /// Solves factored normal equations for `rhs`, which is one stride long, in place.
    fn solve_factored(equations: &NormalEquations, rhs: &mut [f32]);
    /// Scores all items for each user and returns each user's best items.
    [4, 16] fn rank_users(task: &RankTask<'_>) -> Vec<Vec<u32>>;
    /// Converts rows to the layout that `exp_scores` expects.
    [6 x 1, 6 x 4] fn interleave_rows(stride: usize, rows: &[f32]) -> Vec<f32>;
    /// Computes `weight * 2^(scale * score - shift)` for every row and negative.
    [6 x 1, 6 x 4] fn exp_scores(task: &ExpScoresTask<'_>, out: &mut [f32]);
    /// Adds the exp-scores (unnormalized probabilities) of the negatives to each row's 16 partial sums.
    fn sum_exp_scores(exp_scores: &[f32], sums: &mut [f32]);
    /// Computes `out += left * right`, where `left` is in the blocked layout.
    [6 x 1, 6 x 4] fn multiply_add(stride: usize, left: &[f32], right: &[f32], out: &mut [f32]);
    /// Computes `out = left^T * right`, where `left` is in the blocked layout. The rows of each virtual worker are
    /// summed separately, and the sums are added in the order of the reduction tree.
    [6 x 1, 6 x 4] fn multiply_transposed(
        stride: usize, left: &[f32], right: &[f32], leaves: LeafRows<'_>, out: &mut [f32]
    );
    /// Returns `2^x`, with the same bits as in `exp_scores`.
    fn exp2(x: f32) -> f32;
    /// Returns the dot product.
    fn dot(left: &[f32], right: &[f32]) -> f32;
    /// Returns the sum of the values, in the same order as `dot`. Their number must be a multiple of 16.
    fn sum(values: &[f32]) -> f32;
    /// Computes `to += factor * from`, rounding each product before it is added.
    fn add_scaled(to: &mut [f32], factor: f32, from: &[f32]);
}

/// Returns the padded row length of matrices and panels for vectors of `dim` values.
#[must_use]
pub(crate) fn stride(dim: usize) -> usize {
    dim.next_multiple_of(LANES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(n: usize, seed: u64) -> Vec<f32> {
        let mut row = vec![0.0; n];
        crate::init::fill_initial_row(seed, "noise", (n as f32).sqrt(), &mut row);
        row
    }

    #[test]
    fn every_instruction_set_gives_the_same_bytes() {
        for dim in [1usize, 5, 16, 33, 64, 100] {
            let rows: Vec<Vec<f32>> = (0..40).map(|seed| noise(dim, seed)).collect();
            let weighted: Vec<_> = rows.iter().zip(1u8..).map(|(row, w)| (&row[..], f32::from(w) / 7.0)).collect();
            let solved: Vec<_> = TrainingKernel::available()
                .into_iter()
                .map(|kernel| {
                    let mut equations = NormalEquations::new(dim);
                    equations.reset(&vec![0.0; stride(dim) * stride(dim)], 1.0, 0.5);
                    kernel.solve_one(&mut equations, &weighted);
                    let mut sum = vec![0.0; stride(dim) * stride(dim)];
                    kernel.gramian_rows(dim, &rows.concat(), &[0.5; 20], &mut sum);
                    let bits: Vec<u32> = equations.solution().iter().map(|v| v.to_bits()).collect();
                    let users = rows[..37].concat();
                    let items = noise(dim * 16 * 9, 3);
                    let seen = vec![&[2, 7][..]; 37];
                    let task = RankTask { dim, users: &users, items: &items, item_count: 140, seen: &seen, n: 50 };
                    (
                        bits,
                        sum.iter().map(|v| v.to_bits()).collect::<Vec<_>>(),
                        kernel.dot(&rows[0], &rows[1]).to_bits(),
                        kernel.rank_users(&task),
                    )
                })
                .collect();
            assert!(solved.windows(2).all(|pair| pair[0] == pair[1]), "dim {dim}");
        }
    }

    #[test]
    fn every_instruction_set_gives_the_same_powers_of_two() {
        let edges = [f32::NEG_INFINITY, -126.5, -126.0, -0.0, f32::MIN_POSITIVE, 127.0, 127.5, 1e30, f32::INFINITY];
        for x in edges.into_iter().chain((0..43_000).map(|index| index as f32 * 0.006 - 129.0)) {
            let bits = TrainingKernel::available().into_iter().map(|kernel| kernel.exp2(x).to_bits());
            assert_eq!(bits.collect::<std::collections::BTreeSet<_>>().len(), 1, "{x}");
        }
        assert!(TrainingKernel::available().into_iter().all(|kernel| kernel.exp2(f32::NAN).is_nan()));
    }

    #[test]
    fn the_solution_satisfies_its_equation() {
        for dim in [1usize, 7, 16, 40, 64, 130] {
            let rows: Vec<Vec<f32>> = (0..20).map(|seed| noise(dim, seed + 9)).collect();
            let weighted: Vec<_> = rows.iter().zip(1u8..).map(|(row, w)| (&row[..], f32::from(w) / 9.0)).collect();
            let mut equations = NormalEquations::new(dim);
            equations.reset(&vec![0.0; stride(dim) * stride(dim)], 1.0, 0.8);
            TrainingKernel::detect().solve_one(&mut equations, &weighted);
            let x: Vec<f64> = equations.solution().iter().map(|&v| f64::from(v)).collect();
            for i in 0..dim {
                let mut left = 0.8 * x[i];
                let mut right = 0.0;
                for (row, weight) in &weighted {
                    let product: f64 = row.iter().zip(&x).map(|(&a, b)| f64::from(a) * b).sum();
                    left += f64::from(*weight) * f64::from(row[i]) * product;
                    right += f64::from(*weight) * f64::from(row[i]);
                }
                assert!(
                    (left - right).abs() < 2e-4 * right.abs().max(1.0),
                    "dimension {dim}, row {i}: {left} differs from {right}"
                );
            }
        }
    }
}
