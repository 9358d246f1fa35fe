//! The SIMD abstraction on which the kernels are written: vectors of sixteen `f32`.
//!
//! Explicit vectors fix the axis along which a loop is vectorized. With plain arrays the compiler chose another axis
//! for AVX-512, and the same loops ran six times slower.

/// The number of values in a vector. It is also the width of a tile and the unit of strides.
pub(super) const LANES: usize = 16;

/// Hints that `words` will be read soon.
#[inline(always)]
#[allow(unsafe_code, reason = "there is no safe function for prefetching")]
pub(crate) fn prefetch<W>(words: &[W]) {
    for line in words.chunks(64 / size_of::<W>()) {
        let address = line.as_ptr().cast::<i8>();
        // SAFETY: A prefetch is only a hint that cannot fault on any address, and every x86-64 CPU has it.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address);
        }
        // SAFETY: The same holds on Arm, where the intrinsic is not stable.
        #[cfg(target_arch = "aarch64")]
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
        }
    }
}

/// The vector operations of one instruction set. A value of an implementing type proves that the CPU supports it.
pub(super) trait InstructionSet: Copy {
    /// A vector of [`LANES`] values.
    type Lanes: Copy;

    /// See [`prefetch`].
    #[inline(always)]
    fn prefetch<W>(self, words: &[W]) {
        prefetch(words);
    }

    fn splat(self, value: f32) -> Self::Lanes;
    fn load(self, from: &[f32; LANES]) -> Self::Lanes;
    /// Loads bfloat16 values in the layout of [`crate::bf16`].
    fn load_bf16(self, from: &[u32; LANES / 2]) -> Self::Lanes;
    fn store(self, lanes: Self::Lanes, to: &mut [f32; LANES]);
    fn add(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    fn subtract(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    fn multiply(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    /// Returns `left * right + sum`, rounded once.
    fn mul_add(self, left: Self::Lanes, right: Self::Lanes, sum: Self::Lanes) -> Self::Lanes;
    /// Returns the larger value in each lane, or `right` if either is NaN.
    fn max(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    /// Returns the smaller value in each lane, or `right` if either is NaN.
    fn min(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes;
    /// Returns `2^n`, where n is the integer from -126 to 127 in the low bits of each lane.
    fn power_of_two(self, bits: Self::Lanes) -> Self::Lanes;
}

/// Vectors as plain arrays, which the compiler vectorizes for the calling function's target features.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PortableSimd;

/// Builds an array by evaluating `$value` for each `$lane`.
macro_rules! map_lanes {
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
        map_lanes!(lane => left[lane] + right[lane])
    }
    #[inline(always)]
    fn subtract(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_lanes!(lane => left[lane] - right[lane])
    }
    #[inline(always)]
    fn multiply(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_lanes!(lane => left[lane] * right[lane])
    }
    #[inline(always)]
    fn mul_add(self, left: Self::Lanes, right: Self::Lanes, sum: Self::Lanes) -> Self::Lanes {
        map_lanes!(lane => left[lane].mul_add(right[lane], sum[lane]))
    }
    #[inline(always)]
    fn max(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_lanes!(lane => if left[lane] > right[lane] { left[lane] } else { right[lane] })
    }
    #[inline(always)]
    fn min(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_lanes!(lane => if left[lane] < right[lane] { left[lane] } else { right[lane] })
    }
    #[inline(always)]
    fn power_of_two(self, bits: Self::Lanes) -> Self::Lanes {
        map_lanes!(lane => f32::from_bits((bits[lane].to_bits() << 23).wrapping_add(1.0f32.to_bits())))
    }
}
