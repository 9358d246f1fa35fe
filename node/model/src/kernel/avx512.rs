//! The AVX-512 implementation of [`InstructionSet`], in which a vector of 16 values is one register.
//!
//! Apart from the prefetch instruction, this file holds all the intrinsics that training uses.
#![allow(unsafe_code, reason = "intrinsics of an instruction set that was detected")]
use super::lanes::{InstructionSet, LANES};
use std::arch::x86_64::*;

/// A token that proves that the processor and the operating system support AVX-512F. The field is private, so
/// [`Self::detect`] is the only way to get one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Avx512(());

impl Avx512 {
    pub(super) fn detect() -> Option<Self> {
        is_x86_feature_detected!("avx512f").then_some(Self(()))
    }
}

/// Calls an intrinsic that does not access memory.
macro_rules! detected {
    ($call:expr) => {
        // SAFETY: This macro is used only in methods of `Avx512`, which can exist only if avx512f was detected. These
        // intrinsics have no other requirement.
        unsafe { $call }
    };
}

impl InstructionSet for Avx512 {
    type Lanes = __m512;

    #[inline(always)]
    fn splat(self, value: f32) -> __m512 {
        detected!(_mm512_set1_ps(value))
    }
    #[inline(always)]
    fn load(self, from: &[f32; LANES]) -> __m512 {
        // SAFETY: `self` proves that avx512f is available. The unaligned load reads exactly the 16 values of `from`.
        unsafe { _mm512_loadu_ps(from.as_ptr()) }
    }
    #[inline(always)]
    fn load_bf16(self, from: &[u32; LANES / 2]) -> __m512 {
        // SAFETY: `self` proves that avx512f, and therefore AVX, is available. The unaligned load reads exactly the 8
        // words of `from`.
        let words_twice = unsafe { _mm512_broadcast_i64x4(_mm256_loadu_si256(from.as_ptr().cast())) };
        detected!({
            let shifts = _mm512_setr_epi32(16, 16, 16, 16, 16, 16, 16, 16, 0, 0, 0, 0, 0, 0, 0, 0);
            let upper_half_mask = _mm512_set1_epi32(0xffff_0000_u32.cast_signed());
            _mm512_castsi512_ps(_mm512_and_si512(_mm512_sllv_epi32(words_twice, shifts), upper_half_mask))
        })
    }
    #[inline(always)]
    fn store(self, lanes: __m512, to: &mut [f32; LANES]) {
        // SAFETY: `self` proves that avx512f is available. The unaligned store writes exactly the 16 values of `to`.
        unsafe { _mm512_storeu_ps(to.as_mut_ptr(), lanes) }
    }
    #[inline(always)]
    fn add(self, left: __m512, right: __m512) -> __m512 {
        detected!(_mm512_add_ps(left, right))
    }
    #[inline(always)]
    fn subtract(self, left: __m512, right: __m512) -> __m512 {
        detected!(_mm512_sub_ps(left, right))
    }
    #[inline(always)]
    fn multiply(self, left: __m512, right: __m512) -> __m512 {
        detected!(_mm512_mul_ps(left, right))
    }
    #[inline(always)]
    fn mul_add(self, left: __m512, right: __m512, sum: __m512) -> __m512 {
        detected!(_mm512_fmadd_ps(left, right, sum))
    }
    #[inline(always)]
    fn max(self, left: __m512, right: __m512) -> __m512 {
        detected!(_mm512_max_ps(left, right))
    }
    #[inline(always)]
    fn min(self, left: __m512, right: __m512) -> __m512 {
        detected!(_mm512_min_ps(left, right))
    }
    #[inline(always)]
    fn power_of_two(self, bits: __m512) -> __m512 {
        detected!({
            let exponents = _mm512_slli_epi32::<23>(_mm512_castps_si512(bits));
            _mm512_castsi512_ps(_mm512_add_epi32(exponents, _mm512_castps_si512(_mm512_set1_ps(1.0))))
        })
    }
}
