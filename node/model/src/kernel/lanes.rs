//! Sixteen f32 side by side: what the loops are written over.
//!
//! A loop says which values share a vector, so the compiler cannot choose another direction; that is what made the same loops over plain
//! arrays six times slower for AVX-512 (decision 0017).

use super::factor_table::TableElement;

/// Values of a vector: width of a tile, lanes of a dot product and the unit of strides.
pub(super) const LANES: usize = 16;

/// An instruction set that is there: whoever has a value may run it.
pub(super) trait InstructionSet: Copy {
    /// A vector of [`LANES`] values.
    type Lanes: Copy;

    /// Says that `words` will be read soon.
    #[inline(always)]
    #[cfg_attr(target_arch = "x86_64", allow(unsafe_code, reason = "the one way to ask for memory ahead"))]
    fn prefetch<W: TableElement>(self, words: &[W]) {
        #[cfg(target_arch = "x86_64")]
        for line in words.chunks(64 / size_of::<W>()) {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: reads nothing; any address may be given.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast()) };
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = words;
    }

    fn splat(self, value: f32) -> Self::Lanes;
    fn load(self, from: &[f32; LANES]) -> Self::Lanes;
    /// Values of bfloat16 as [`crate::halves`] lays them out.
    fn load_bf16(self, from: &[u32; LANES / 2]) -> Self::Lanes;
    fn store(self, lanes: Self::Lanes, to: &mut [f32; LANES]);
    fn add(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    fn subtract(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    fn multiply(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    /// `left right + sum`, rounded once.
    fn mul_add(self, left: Self::Lanes, right: Self::Lanes, sum: Self::Lanes) -> Self::Lanes;
    /// The larger; `right` where one is not a number.
    fn max(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    /// The smaller; `right` where one is not a number.
    fn min(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    /// `2^n` for the n in the low bits of each lane, -126 to 127.
    fn power_of_two(self, bits: Self::Lanes) -> Self::Lanes;
}

/// Plain arrays, compiled for whatever the caller is compiled for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PortableSimd;

/// An array of `$value` for each `$lane`.
macro_rules! each {
    ($lane:ident => $value:expr) => {{
        let mut out = [0f32; LANES];
        for $lane in 0..LANES {
            out[$lane] = $value;
        }
        out
    }};
}

impl InstructionSet for PortableSimd {
    type Lanes = [f32; LANES];

    #[inline(always)]
    fn splat(self, value: f32) -> Self::Lanes {
        [value; LANES]
    }
    #[inline(always)]
    fn load(self, from: &[f32; LANES]) -> Self::Lanes {
        *from
    }
    #[inline(always)]
    fn load_bf16(self, from: &[u32; LANES / 2]) -> Self::Lanes {
        let mut out = [0f32; LANES];
        for lane in 0..LANES / 2 {
            out[lane] = f32::from_bits(from[lane] << 16);
            out[lane + LANES / 2] = f32::from_bits(from[lane] & 0xffff_0000);
        }
        out
    }
    #[inline(always)]
    fn store(self, lanes: Self::Lanes, to: &mut [f32; LANES]) {
        *to = lanes;
    }
    #[inline(always)]
    fn add(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        each!(lane => left[lane] + right[lane])
    }
    #[inline(always)]
    fn subtract(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        each!(lane => left[lane] - right[lane])
    }
    #[inline(always)]
    fn multiply(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        each!(lane => left[lane] * right[lane])
    }
    #[inline(always)]
    fn mul_add(self, left: Self::Lanes, right: Self::Lanes, sum: Self::Lanes) -> Self::Lanes {
        each!(lane => left[lane].mul_add(right[lane], sum[lane]))
    }
    #[inline(always)]
    fn max(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        each!(lane => if left[lane] > right[lane] { left[lane] } else { right[lane] })
    }
    #[inline(always)]
    fn min(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        each!(lane => if left[lane] < right[lane] { left[lane] } else { right[lane] })
    }
    #[inline(always)]
    fn power_of_two(self, bits: Self::Lanes) -> Self::Lanes {
        each!(lane => f32::from_bits((bits[lane].to_bits() << 23).wrapping_add(1.0f32.to_bits())))
    }
}
