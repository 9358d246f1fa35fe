//! The inner loops, compiled for several instruction sets and chosen at run time.
//!
//! **Every instruction set gives the same bytes.** Sums run along the rows of a panel, one fused multiply-add per step
//! and output element, in order; vector lanes only ever hold *different* output elements, so lane width, tile size and
//! blocking do not touch a result. The one sum across lanes, [`generic::dot`], has 16 lanes and a fixed tree of its own, which
//! [`group`] keeps to where it takes several at once.
//! A machine without FMA computes the same fused operations in software: slow, and equal. Loops are written over the vectors of a
//! [`lanes::InstructionSet`]: plain arrays, which the compiler turns into AVX2, and one register of AVX-512 by intrinsics. AVX-512 takes 10 %
//! less CPU time to refine rows at d = 64, 128 and 256, which waits for memory, and 10 to 33 % less for the other products (figures: decision 0017).
#[cfg(target_arch = "x86_64")]
mod avx512;
mod conjugate_gradient;
mod exp2;
mod factor_table;
mod gemm;
mod generic;
mod lanes;
mod positive_group;
mod tile;

pub use conjugate_gradient::RowObjective;
pub(crate) use conjugate_gradient::SolverTile;
pub use factor_table::FactorTable;
pub(crate) use gemm::{COLUMN_ALIGNMENT, ExpScoresTask, MAX_LEAVES, ROW_ALIGNMENT, to_blocked_layout};
pub(crate) use generic::{NormalEquations, RankTask, SolveRowsTask, horizontal_sum};
use lanes::{LANES, PortableSimd};

/// The instruction set the kernels run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrainingKernel(Isa);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Isa {
    Portable,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "x86_64")]
    Avx512(avx512::Avx512),
}

/// Name of the arithmetic (not of the instruction set), for a job's fingerprint: results with equal names are bitwise comparable.
pub const NUMERICS_VERSION: &str = "fma-f32-v5";

impl TrainingKernel {
    /// The fastest that this machine has.
    #[must_use]
    pub fn detect() -> Self {
        Self::available().pop().unwrap_or(Self(Isa::Portable))
    }

    /// Every kernel that this machine can run, slowest first.
    #[must_use]
    pub fn available() -> Vec<Self> {
        let mut found = vec![Self(Isa::Portable)];
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma") {
            found.push(Self(Isa::Avx2));
            found.extend(avx512::Avx512::detect().map(|set| Self(Isa::Avx512(set))));
        }
        found
    }

    /// Its name, for logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self.0 {
            Isa::Portable => "portable",
            #[cfg(target_arch = "x86_64")]
            Isa::Avx2 => "avx2",
            #[cfg(target_arch = "x86_64")]
            Isa::Avx512(_) => "avx512",
        }
    }
}

/// Compiles each generic function once per instruction set and gives [`TrainingKernel`] a method that picks one. In brackets: the height of its
/// register tiles, some with the vectors that they are wide, and that on AVX-512, which has twice the registers of twice the width.
macro_rules! dispatched {
    ($($(#[$doc:meta])* $([$($low:literal)x+, $($high:literal)x+])? fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        #[cfg(target_arch = "x86_64")]
        mod for_avx2 {
            use super::{PortableSimd, RowObjective, SolverTile, gemm::ExpScoresTask, generic::{self, *}};
            $(#[target_feature(enable = "avx2,fma")]
            pub(super) fn $name($($arg: $type),*) $(-> $result)? { generic::$name::<_ $($(, $low)+)?>(PortableSimd, $($arg),*) })*
        }
        #[cfg(target_arch = "x86_64")]
        mod for_avx512 {
            use super::{RowObjective, SolverTile, avx512::Avx512, gemm::ExpScoresTask, generic::{self, *}};
            $(#[target_feature(enable = "avx512f")]
            pub(super) fn $name(set: Avx512, $($arg: $type),*) $(-> $result)? {
                generic::$name::<_ $($(, $high)+)?>(set, $($arg),*)
            })*
        }
        impl TrainingKernel {
            $($(#[$doc])*
            #[allow(unsafe_code, reason = "calls code compiled for an instruction set that was detected")]
            pub(crate) fn $name(self, $($arg: $type),*) $(-> $result)? {
                match self.0 {
                    Isa::Portable => generic::$name::<_ $($(, $low)+)?>(PortableSimd, $($arg),*),
                    // SAFETY: a `TrainingKernel` with this set is made by `available` alone, after it detected avx2 and fma.
                    #[cfg(target_arch = "x86_64")]
                    Isa::Avx2 => unsafe { for_avx2::$name($($arg),*) },
                    // SAFETY: there is an `Avx512`, so avx512f was detected.
                    #[cfg(target_arch = "x86_64")]
                    Isa::Avx512(set) => unsafe { for_avx512::$name(set, $($arg),*) },
                }
            })*
        }
    };
}

dispatched! {
    /// Solves a run of rows.
    [4, 16] fn solve_rows(normal: &mut NormalEquations, task: &SolveRowsTask<'_>, out: &mut [f32]);
    /// Moves a run of rows towards their optimum. Taller than the others, as its tiles load nothing but the base: more chains hide more of the
    /// latency of a multiply-add.
    [6 x 1, 12 x 2] fn refine_rows(tile: &mut SolverTile, task: &SolveRowsTask<'_>, out: &mut [f32], objectives: &mut [RowObjective]);
    /// A symmetric square as `refine_rows` takes it.
    [6 x 1, 12 x 2] fn strips(dim: usize, square: &[f32]) -> Vec<f32>;
    /// Adds `rows` (each `dim` values) to the Gramian `sum` (stride x stride, upper triangle), each times its factor; none: 1.
    [4, 16] fn gramian_rows(dim: usize, rows: &[f32], factors: &[f32], sum: &mut [f64]);
    /// Factors the matrix of one normal equation and solves it.
    [4, 16] fn solve_one(normal: &mut NormalEquations, weighted: &[(&[f32], f32)]);
    /// Solves a factored normal equation for `rhs` (one stride long).
    fn solve_factored(normal: &NormalEquations, rhs: &mut [f32]);
    /// Scores users against items and keeps the best of each.
    [4, 16] fn rank_users(task: &RankTask<'_>) -> Vec<Vec<u32>>;
    /// Rows as `shares` takes them.
    [6 x 1, 6 x 4] fn side_by_side(stride: usize, rows: &[f32]) -> Vec<f32>;
    /// Shares of rows with negatives, `weight 2^(scale score - shift)`.
    [6 x 1, 6 x 4] fn shares(task: &ExpScoresTask<'_>, out: &mut [f32]);
    /// Adds shares to the 16 sums of each row.
    fn add_shares(shares: &[f32], sums: &mut [f32]);
    /// `out += shares negatives`.
    [6 x 1, 6 x 4] fn pull(stride: usize, shares: &[f32], negatives: &[f32], out: &mut [f32]);
    /// `out = shares^T rows`, the sum of leaves with those ends; a single one may go on from `out`.
    [6 x 1, 6 x 4] fn push(stride: usize, shares: &[f32], rows: &[f32], leaves: (&[usize], bool), out: &mut [f32]);
    /// `2^x`, as shares have it.
    fn exp2(x: f32) -> f32;
    /// Inner product.
    fn dot(left: &[f32], right: &[f32]) -> f32;
    /// The sum of a multiple of 16 values, in the order of `dot`.
    fn sum(values: &[f32]) -> f32;
    /// `to += factor from`, each product rounded before it is added.
    fn add_scaled(to: &mut [f32], factor: f32, from: &[f32]);
}

/// Row stride of matrices and panels for vectors of `dim` values.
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
                    let mut normal = NormalEquations::new(dim);
                    normal.reset((&vec![0.0; stride(dim) * stride(dim)], 1.0), 0.5);
                    kernel.solve_one(&mut normal, &weighted);
                    let mut sum = vec![0.0; stride(dim) * stride(dim)];
                    kernel.gramian_rows(dim, &rows.concat(), &[0.5; 20], &mut sum);
                    let bits: Vec<u32> = normal.solution().iter().map(|v| v.to_bits()).collect();
                    let users = rows[..37].concat();
                    let (items, seen) = (noise(dim * 16 * 9, 3), vec![&[2, 7][..]; 37]);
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
        for x in edges.into_iter().chain((0..43_000).map(|at| at as f32 * 0.006 - 129.0)) {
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
            let mut normal = NormalEquations::new(dim);
            normal.reset((&vec![0.0; stride(dim) * stride(dim)], 1.0), 0.8);
            TrainingKernel::detect().solve_one(&mut normal, &weighted);
            let x: Vec<f64> = normal.solution().iter().map(|&v| f64::from(v)).collect();
            for i in 0..dim {
                let (mut left, mut right) = (0.8 * x[i], 0.0);
                for (row, weight) in &weighted {
                    let product: f64 = row.iter().zip(&x).map(|(&a, b)| f64::from(a) * b).sum();
                    left += f64::from(*weight) * f64::from(row[i]) * product;
                    right += f64::from(*weight) * f64::from(row[i]);
                }
                assert!((left - right).abs() < 2e-4 * right.abs().max(1.0), "dim {dim} row {i}: {left} {right}");
            }
        }
    }
}
