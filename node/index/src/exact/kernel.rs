//! The inner loop over the coarse copy, for the instruction set that is found at run time. Lanes are rows: no sum crosses them.

use super::quantized_rows::{BlockCodes, BlockStats, QuantizedQuery};
#[cfg(target_arch = "x86_64")]
use std::arch::x86_64::*;

/// Rows in a block: 64 running sums fill 8 of AVX2's 16 registers, and a block's filter is one `u64`.
pub(super) const LANES: usize = 64;

/// A number for each of the 64 rows of a block.
pub(super) type BlockValues = [f32; LANES];

/// An instruction set that the scan can be compiled for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanKernel {
    Avx2,
    /// No coarse copy: every allowed row is scored.
    Portable,
}

impl ScanKernel {
    /// Best first.
    pub const ALL: [Self; 2] = [Self::Avx2, Self::Portable];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Avx2 => "avx2",
            Self::Portable => "portable",
        }
    }

    /// Whether this processor (and its operating system) can run it.
    #[must_use]
    pub fn is_available(self) -> bool {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::Avx2 => is_x86_feature_detected!("avx2"),
            #[cfg(not(target_arch = "x86_64"))]
            Self::Avx2 => false,
            Self::Portable => true,
        }
    }

    /// Those of this processor, best first; never empty.
    pub fn available() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|kernel| kernel.is_available())
    }
}

/// A kernel that was found on this processor. The field is private to this module and `new` is the only way in: that is what makes
/// the calls below sound.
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

    /// Whether [`Self::bounds`] rules anything out: in plain loops that takes longer than scores do.
    pub(super) fn has_bounds(self) -> bool {
        self.0 != ScanKernel::Portable
    }

    /// Writes the lower and the upper bounds of a block's 64 scores and returns which upper ones are not below `floor` (bit = lane).
    /// `query` and `codes` have as many fours of components; `next` is what comes after them. `rows` begins with this block's.
    #[cfg_attr(
        target_arch = "x86_64",
        allow(unsafe_code, reason = "calls of functions compiled for a detected instruction set")
    )]
    pub(super) fn bounds(
        self,
        query: &QuantizedQuery,
        [codes, next]: [&[BlockCodes]; 2],
        rows: &[BlockStats],
        floor: f32,
        bounds: &mut [BlockValues; 2],
    ) -> u64 {
        match self.0 {
            // SAFETY: `bounds_avx2` needs AVX2 and nothing else; `is_available` saw it on this processor.
            #[cfg(target_arch = "x86_64")]
            ScanKernel::Avx2 => unsafe { bounds_avx2(query, [codes, next], rows, floor, bounds) },
            _ => {
                *bounds = [[f32::NEG_INFINITY; LANES], [f32::INFINITY; LANES]];
                u64::MAX
            }
        }
    }
}

/// Below this, bounds tell nothing: products of 32 bits may be 0.
pub(super) const BOUND_EPSILON: f32 = f32::from_bits(27 << 23);

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
#[allow(unsafe_code, reason = "vector loads and stores through pointers")]
#[allow(clippy::needless_range_loop, reason = "the index is a register number and an offset as well")]
fn bounds_avx2(
    query: &QuantizedQuery,
    [codes, next]: [&[BlockCodes]; 2],
    rows: &[BlockStats],
    floor: f32,
    bounds: &mut [BlockValues; 2],
) -> u64 {
    const WIDTH: usize = 8;
    const REGISTERS: usize = LANES / WIDTH;
    /// Bytes that come from memory together.
    const LINE: usize = 64;
    if let Some(next) = rows.get(1) {
        for offset in (0..size_of::<BlockStats>()).step_by(LINE) {
            _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(next).cast::<i8>().wrapping_add(offset));
        }
    }
    let rows = &rows[0];
    let fours = codes.len().min(query.codes.len());
    let (asked, codes) = (&query.codes[..fours], &codes[..fours]);
    let ones = _mm256_set1_epi16(1);
    let mut sums = [_mm256_set1_epi32(query.zero_point_correction); REGISTERS];
    for at in 0..fours {
        let asked = _mm256_set1_epi32(asked[at]);
        // A processor fetches ahead within a page alone, and a block of 64 components is one.
        if let Some(next) = next.get(at) {
            for line in next.chunks(LINE / size_of::<[u8; 4]>()) {
                _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast());
            }
        }
        for register in 0..REGISTERS {
            // SAFETY: reads the codes of 8 rows from row `8 register` on, 32 bytes that end within the 64 rows. The load is an unaligned one.
            let codes = unsafe { _mm256_loadu_si256(codes[at].as_ptr().add(register * WIDTH).cast()) };
            let pairs = _mm256_madd_epi16(_mm256_maddubs_epi16(codes, asked), ones);
            sums[register] = _mm256_add_epi32(sums[register], pairs);
        }
    }
    let (step, norm, error) = (_mm256_set1_ps(query.step), _mm256_set1_ps(query.norm), _mm256_set1_ps(query.error));
    let (least, floor) = (_mm256_set1_ps(BOUND_EPSILON), _mm256_set1_ps(floor));
    let mut near = 0;
    for register in 0..REGISTERS {
        let lane = register * WIDTH;
        // SAFETY: each reads 8 floats from `lane` on, within the 64 of its array. The loads are unaligned ones.
        let (steps, errors, norms) = unsafe {
            (
                _mm256_loadu_ps(rows.step.as_ptr().add(lane)),
                _mm256_loadu_ps(rows.error.as_ptr().add(lane)),
                _mm256_loadu_ps(rows.norm.as_ptr().add(lane)),
            )
        };
        let about = _mm256_mul_ps(_mm256_cvtepi32_ps(sums[register]), _mm256_mul_ps(step, steps));
        let off = _mm256_add_ps(_mm256_mul_ps(norm, errors), _mm256_mul_ps(error, norms));
        let off = _mm256_add_ps(off, least);
        let (lower, upper) = (_mm256_sub_ps(about, off), _mm256_add_ps(about, off));
        // SAFETY: each writes 8 floats from `lane` on, within the 64 of its array. The stores are unaligned ones.
        unsafe {
            _mm256_storeu_ps(bounds[0].as_mut_ptr().add(lane), lower);
            _mm256_storeu_ps(bounds[1].as_mut_ptr().add(lane), upper);
        }
        // The sign bits of the lanes' comparison; 8 of them, so the cast adds zeros.
        near |= u64::from(_mm256_movemask_ps(_mm256_cmp_ps::<_CMP_GE_OQ>(upper, floor)) as u8) << lane;
    }
    near
}
