//! The NEON implementation of [`InstructionSet`], in which a vector of 16 values is four registers.
#![allow(unsafe_code, reason = "intrinsics and casts between arrays and registers, each with a SAFETY comment")]

use super::lanes::{InstructionSet, LANES};
use std::arch::aarch64::*;
use std::mem::transmute;

/// The vector instructions of 64-bit Arm. Every such processor has them, so they need no detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Neon;

/// Builds a vector by evaluating `$value` for each of its four registers.
macro_rules! map_registers {
    ($register:ident => $value:expr) => {
        // SAFETY: The intrinsics need only NEON, which is part of the target, and do not access memory.
        unsafe {
            let mut out = [vdupq_n_f32(0.0); 4];
            for $register in 0..4 {
                out[$register] = $value;
            }
            out
        }
    };
}

impl InstructionSet for Neon {
    type Lanes = [float32x4_t; 4];

    #[inline(always)]
    fn splat(self, value: f32) -> Self::Lanes {
        map_registers!(register => vdupq_n_f32(value))
    }
    #[inline(always)]
    fn load(self, from: &[f32; LANES]) -> Self::Lanes {
        // SAFETY: Both types are 16 floats in the same order.
        unsafe { transmute::<[f32; LANES], Self::Lanes>(*from) }
    }
    #[inline(always)]
    fn load_bf16(self, from: &[u32; LANES / 2]) -> Self::Lanes {
        // SAFETY: NEON is part of the target. The unaligned loads read the first and the last four words of `from`.
        unsafe {
            let first = vld1q_u32(from.as_ptr());
            let last = vld1q_u32(from.as_ptr().add(4));
            let upper_half = vdupq_n_u32(0xffff_0000);
            [
                vreinterpretq_f32_u32(vshlq_n_u32::<16>(first)),
                vreinterpretq_f32_u32(vshlq_n_u32::<16>(last)),
                vreinterpretq_f32_u32(vandq_u32(first, upper_half)),
                vreinterpretq_f32_u32(vandq_u32(last, upper_half)),
            ]
        }
    }
    #[inline(always)]
    fn store(self, lanes: Self::Lanes, to: &mut [f32; LANES]) {
        // SAFETY: Both types are 16 floats in the same order.
        *to = unsafe { transmute::<Self::Lanes, [f32; LANES]>(lanes) };
    }
    #[inline(always)]
    fn add(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_registers!(register => vaddq_f32(left[register], right[register]))
    }
    #[inline(always)]
    fn subtract(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_registers!(register => vsubq_f32(left[register], right[register]))
    }
    #[inline(always)]
    fn multiply(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_registers!(register => vmulq_f32(left[register], right[register]))
    }
    #[inline(always)]
    fn mul_add(self, left: Self::Lanes, right: Self::Lanes, sum: Self::Lanes) -> Self::Lanes {
        map_registers!(register => vfmaq_f32(sum[register], left[register], right[register]))
    }
    // NEON's own maximum and minimum treat NaN and the sign of zero differently from those of x86.
    #[inline(always)]
    fn max(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_registers!(register => {
            let is_greater = vcgtq_f32(left[register], right[register]);
            vbslq_f32(is_greater, left[register], right[register])
        })
    }
    #[inline(always)]
    fn min(self, left: Self::Lanes, right: Self::Lanes) -> Self::Lanes {
        map_registers!(register => {
            let is_less = vcltq_f32(left[register], right[register]);
            vbslq_f32(is_less, left[register], right[register])
        })
    }
    #[inline(always)]
    fn power_of_two(self, bits: Self::Lanes) -> Self::Lanes {
        map_registers!(register => {
            let exponent = vshlq_n_u32::<23>(vreinterpretq_u32_f32(bits[register]));
            vreinterpretq_f32_u32(vaddq_u32(exponent, vdupq_n_u32(1.0f32.to_bits())))
        })
    }
}
