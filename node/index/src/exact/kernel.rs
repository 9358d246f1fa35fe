//! The inner loop of the scan over quantized rows, selected at run time. Each SIMD lane holds one row, so no sum
//! crosses lanes.

use super::quantized_rows::{BlockCodes, BlockStats, QuantizedQuery};
#[cfg(target_arch = "aarch64")]
use std::arch::aarch64::*;
#[cfg(target_arch = "x86_64")]
use std::arch::x86_64::*;

/// The number of rows in a block. Their 64 running sums fill 8 of AVX2's 16 registers, and their mask is one `u64`.
pub(super) const LANES: usize = 64;

/// A number for each of the 64 rows of a block.
pub(super) type BlockValues = [f32; LANES];

/// An instruction set that the scan can be compiled for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanKernel {
    /// Prunes rows with a quantized scan before scoring the remaining ones.
    Avx2,
    /// The same scan on 64-bit Arm.
    Neon,
    /// Scores every allowed row, without a quantized scan.
    Portable,
}

impl ScanKernel {
    /// All kernels, fastest first.
    pub const ALL: [Self; 3] = [Self::Avx2, Self::Neon, Self::Portable];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Avx2 => "avx2",
            Self::Neon => "neon",
            Self::Portable => "portable",
        }
    }

    /// Returns true if this processor and its operating system support the kernel.
    #[must_use]
    pub fn is_available(self) -> bool {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::Avx2 => is_x86_feature_detected!("avx2"),
            #[cfg(not(target_arch = "x86_64"))]
            Self::Avx2 => false,
            Self::Neon => cfg!(target_arch = "aarch64"),
            Self::Portable => true,
        }
    }

    /// Returns the kernels that this processor supports, fastest first. There is always at least one.
    pub fn available() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|kernel| kernel.is_available())
    }
}

/// A kernel that this processor is known to support. The field is private and both constructors check for support,
/// which makes the unsafe call in [`Self::bounds`] sound.
#[derive(Clone, Copy, Debug)]
pub(super) struct DetectedKernel(ScanKernel);

impl DetectedKernel {
    pub(super) fn new(kernel: ScanKernel) -> Option<Self> {
        kernel.is_available().then_some(Self(kernel))
    }

    pub(super) fn best() -> Self {
        ScanKernel::available().next().map_or(Self(ScanKernel::Portable), Self)
    }

    pub(super) fn kernel(self) -> ScanKernel {
        self.0
    }

    /// Returns true if [`Self::bounds`] can prune rows. Without SIMD, computing bounds is slower than scoring.
    pub(super) fn has_bounds(self) -> bool {
        self.0 != ScanKernel::Portable
    }

    /// Writes the lower and upper bounds of a block's 64 scores to `bounds`. Returns a mask with one bit for each row
    /// whose upper bound reaches `threshold`.
    ///
    /// `codes` holds the block's codes and `block_stats` starts with its statistics. The data that follows them, in
    /// `next_codes` and `block_stats`, is prefetched.
    #[allow(unsafe_code, reason = "calls of functions compiled for a detected instruction set")]
    pub(super) fn bounds(
        self,
        query: &QuantizedQuery,
        codes: &[BlockCodes],
        next_codes: &[BlockCodes],
        block_stats: &[BlockStats],
        threshold: f32,
        bounds: &mut [BlockValues; 2],
    ) -> u64 {
        match self.0 {
            // SAFETY: `bounds_avx2` requires only AVX2, and a `DetectedKernel` holds `Avx2` only if it was detected.
            #[cfg(target_arch = "x86_64")]
            ScanKernel::Avx2 => unsafe { bounds_avx2(query, codes, next_codes, block_stats, threshold, bounds) },
            // SAFETY: `bounds_neon` requires only NEON, which is part of the target.
            #[cfg(target_arch = "aarch64")]
            ScanKernel::Neon => unsafe { bounds_neon(query, codes, next_codes, block_stats, threshold, bounds) },
            _ => {
                *bounds = [[f32::NEG_INFINITY; LANES], [f32::INFINITY; LANES]];
                u64::MAX
            }
        }
    }
}

/// Hints that `value` will be read soon. Only its first 512 bytes are fetched, as the processor continues by itself.
///
/// A search is mostly waiting for memory. Prefetching everything that its next step reads lets those waits overlap.
#[inline]
#[allow(unsafe_code, reason = "there is no safe function for prefetching")]
pub fn prefetch<T: ?Sized>(value: &T) {
    const CACHE_LINE_BYTES: usize = 64;
    let start = std::ptr::from_ref(value).cast::<i8>();
    let misalignment = start.addr() % CACHE_LINE_BYTES;
    let mut offset = 0;
    while offset < misalignment + size_of_val(value).min(512) {
        let address = start.wrapping_add(offset);
        // SAFETY: A prefetch is only a hint that cannot fault on any address, and every x86-64 CPU has it.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            _mm_prefetch::<_MM_HINT_T0>(address);
        }
        // SAFETY: The same holds on Arm, where the intrinsic is not stable.
        #[cfg(target_arch = "aarch64")]
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
        }
        offset += CACHE_LINE_BYTES;
    }
}

/// A margin of 2^-100 that is added to every bound, because smaller `f32` products may underflow to 0.
pub(super) const BOUND_EPSILON: f32 = f32::from_bits(27 << 23);

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
#[allow(unsafe_code, reason = "vector loads and stores through pointers")]
#[allow(clippy::needless_range_loop, reason = "the index is a register number and an offset as well")]
fn bounds_avx2(
    query: &QuantizedQuery,
    codes: &[BlockCodes],
    next_codes: &[BlockCodes],
    block_stats: &[BlockStats],
    threshold: f32,
    bounds: &mut [BlockValues; 2],
) -> u64 {
    const WIDTH: usize = 8;
    const REGISTERS: usize = LANES / WIDTH;
    const CACHE_LINE_BYTES: usize = 64;

    if let Some(next_stats) = block_stats.get(1) {
        for offset in (0..size_of::<BlockStats>()).step_by(CACHE_LINE_BYTES) {
            _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(next_stats).cast::<i8>().wrapping_add(offset));
        }
    }
    let stats = &block_stats[0];

    // Compute the integer dot products, one group of four components at a time.
    let group_count = codes.len().min(query.codes.len());
    let query_codes = &query.codes[..group_count];
    let codes = &codes[..group_count];
    let ones = _mm256_set1_epi16(1);
    let mut sums = [_mm256_set1_epi32(query.zero_point_correction); REGISTERS];
    for group in 0..group_count {
        let query_group = _mm256_set1_epi32(query_codes[group]);
        // The hardware prefetcher stops at page boundaries, and a block of 64 components is exactly one page.
        if let Some(next_group) = next_codes.get(group) {
            for cache_line in next_group.chunks(CACHE_LINE_BYTES / size_of::<[u8; 4]>()) {
                _mm_prefetch::<_MM_HINT_T0>(cache_line.as_ptr().cast());
            }
        }
        for register in 0..REGISTERS {
            // SAFETY: The unaligned load reads the 32 bytes of the 8 rows from `register * WIDTH` on, which lie within
            // the array's 64 rows.
            let row_codes = unsafe { _mm256_loadu_si256(codes[group].as_ptr().add(register * WIDTH).cast()) };
            let products = _mm256_madd_epi16(_mm256_maddubs_epi16(row_codes, query_group), ones);
            sums[register] = _mm256_add_epi32(sums[register], products);
        }
    }

    // Turn each dot product into an estimate of the score and a margin around it.
    let query_step = _mm256_set1_ps(query.step);
    let query_norm = _mm256_set1_ps(query.norm);
    let query_error = _mm256_set1_ps(query.error);
    let epsilon = _mm256_set1_ps(BOUND_EPSILON);
    let threshold = _mm256_set1_ps(threshold);
    let mut candidate_mask = 0;
    for register in 0..REGISTERS {
        let lane = register * WIDTH;
        // SAFETY: Each unaligned load reads 8 floats from `lane` on, which lie within its array of 64.
        let (steps, errors, norms) = unsafe {
            (
                _mm256_loadu_ps(stats.step.as_ptr().add(lane)),
                _mm256_loadu_ps(stats.error.as_ptr().add(lane)),
                _mm256_loadu_ps(stats.norm.as_ptr().add(lane)),
            )
        };
        let estimate = _mm256_mul_ps(_mm256_cvtepi32_ps(sums[register]), _mm256_mul_ps(query_step, steps));
        let margin = _mm256_add_ps(_mm256_mul_ps(query_norm, errors), _mm256_mul_ps(query_error, norms));
        let margin = _mm256_add_ps(margin, epsilon);
        let lower = _mm256_sub_ps(estimate, margin);
        let upper = _mm256_add_ps(estimate, margin);
        // SAFETY: Each unaligned store writes 8 floats from `lane` on, which lie within its array of 64.
        unsafe {
            _mm256_storeu_ps(bounds[0].as_mut_ptr().add(lane), lower);
            _mm256_storeu_ps(bounds[1].as_mut_ptr().add(lane), upper);
        }
        // The mask has one bit for each of the 8 lanes, so the cast to `u8` loses nothing.
        let register_mask = _mm256_movemask_ps(_mm256_cmp_ps::<_CMP_GE_OQ>(upper, threshold)) as u8;
        candidate_mask |= u64::from(register_mask) << lane;
    }
    candidate_mask
}

/// Computes the same bounds as `bounds_avx2`. It avoids the dot product instructions, which Armv8.0 lacks.
#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
#[allow(unsafe_code, reason = "vector loads and stores through pointers")]
fn bounds_neon(
    query: &QuantizedQuery,
    codes: &[BlockCodes],
    next_codes: &[BlockCodes],
    block_stats: &[BlockStats],
    threshold: f32,
    bounds: &mut [BlockValues; 2],
) -> u64 {
    const WIDTH: usize = 4;
    const REGISTERS: usize = LANES / WIDTH;

    if let Some(next_stats) = block_stats.get(1) {
        prefetch(next_stats);
    }
    let stats = &block_stats[0];

    // NEON multiplies only bytes of the same signedness. Flipping the top bit subtracts the zero point from a row's
    // code, so the sums need no correction.
    let top_bit = vdupq_n_s8(i8::MIN);
    let mut sums = [vdupq_n_s32(0); REGISTERS];
    for (group, (group_codes, query_codes)) in codes.iter().zip(&query.codes).enumerate() {
        let query_group = vreinterpretq_s8_s32(vdupq_n_s32(*query_codes));
        if let Some(next_group) = next_codes.get(group) {
            prefetch(next_group);
        }
        for (register, sum) in sums.iter_mut().enumerate() {
            // SAFETY: The unaligned load reads the 16 bytes of the 4 rows from `register * WIDTH` on, which lie within
            // the array's 64 rows.
            let row_codes = unsafe { vld1q_s8(group_codes.as_ptr().add(register * WIDTH).cast()) };
            let signed_codes = veorq_s8(row_codes, top_bit);
            let first_products = vmull_s8(vget_low_s8(signed_codes), vget_low_s8(query_group));
            let last_products = vmull_high_s8(signed_codes, query_group);
            *sum = vpadalq_s16(*sum, vpaddq_s16(first_products, last_products));
        }
    }

    // Turn each dot product into an estimate of the score and a margin around it.
    // SAFETY: The load reads the four numbers of the array.
    let lane_bits = unsafe { vld1q_u32([1, 2, 4, 8].as_ptr()) };
    let mut candidate_mask = 0;
    for (register, sum) in sums.into_iter().enumerate() {
        let lane = register * WIDTH;
        // SAFETY: Each unaligned load reads 4 floats from `lane` on, which lie within its array of 64.
        let (steps, errors, norms) = unsafe {
            (
                vld1q_f32(stats.step.as_ptr().add(lane)),
                vld1q_f32(stats.error.as_ptr().add(lane)),
                vld1q_f32(stats.norm.as_ptr().add(lane)),
            )
        };
        let estimate = vmulq_f32(vcvtq_f32_s32(sum), vmulq_n_f32(steps, query.step));
        let margin = vaddq_f32(vmulq_n_f32(errors, query.norm), vmulq_n_f32(norms, query.error));
        let margin = vaddq_f32(margin, vdupq_n_f32(BOUND_EPSILON));
        let lower = vsubq_f32(estimate, margin);
        let upper = vaddq_f32(estimate, margin);
        // SAFETY: Each unaligned store writes 4 floats from `lane` on, which lie within its array of 64.
        unsafe {
            vst1q_f32(bounds[0].as_mut_ptr().add(lane), lower);
            vst1q_f32(bounds[1].as_mut_ptr().add(lane), upper);
        }
        let is_candidate = vcgeq_f32(upper, vdupq_n_f32(threshold));
        candidate_mask |= u64::from(vaddvq_u32(vandq_u32(is_candidate, lane_bits))) << lane;
    }
    candidate_mask
}
