//! A SIMD `2^x` built from multiply-adds and bit operations, so that it gives the same bits on every machine.
use super::lanes::{InstructionSet, LANES};

/// Returns `2^x` within 3 ULP, after clamping x to [-126, 127].
///
/// The argument is split into an integer n and a fraction f with |f| <= 1/2, and `2^f` is approximated by a polynomial.
#[inline(always)]
pub(super) fn exp2_lanes<S: InstructionSet>(simd: S, x: S::Lanes) -> S::Lanes {
    /// 1.5 * 2^23. Adding it to a number leaves the nearest integer in the low bits of the sum.
    const ROUND: f32 = 12_582_912.0;
    /// The coefficients, highest power first, of the minimax polynomial on [-1/2, 1/2] that is exact at 0 (Remez
    /// algorithm). Its relative error is at most 9e-8.
    #[allow(clippy::approx_constant, reason = "the fitted coefficient is close to ln 2 but deliberately not equal")]
    const POLYNOMIAL: [f32; 6] = [1.326_472_7e-3, 9.671_513e-3, 5.550_733_6e-2, 2.402_224_2e-1, 6.931_47e-1, 1.0];
    let x = simd.min(simd.splat(127.0), simd.max(simd.splat(-126.0), x));
    let shifted = simd.add(x, simd.splat(ROUND));
    let fraction = simd.add(x, simd.subtract(simd.splat(ROUND), shifted));
    let mut polynomial = simd.splat(POLYNOMIAL[0]);
    for &coefficient in &POLYNOMIAL[1..] {
        polynomial = simd.mul_add(polynomial, fraction, simd.splat(coefficient));
    }
    // The low bits of `shifted` hold n. After the clamp, the biased exponent of 2^n is within 1..=254.
    simd.multiply(polynomial, simd.power_of_two(shifted))
}

/// Returns `2^x` for one value, with the same bits as [`exp2_lanes`].
#[inline(always)]
pub(super) fn exp2<S: InstructionSet>(simd: S, x: f32) -> f32 {
    let mut lanes = [0.0; LANES];
    simd.store(exp2_lanes(simd, simd.splat(x)), &mut lanes);
    lanes[0]
}

#[cfg(test)]
mod tests {
    use super::{super::lanes::PortableSimd, *};

    #[test]
    fn powers_of_two_are_within_three_units_of_the_last_place() {
        let mut x = -126.0f32;
        while x < 127.0 {
            let exact = f64::from(x).exp2();
            let unit = f64::from(f32::from_bits((exact as f32).to_bits() + 1)) - f64::from(exact as f32);
            assert!((f64::from(exp2(PortableSimd, x)) - exact).abs() <= 3.0 * unit, "{x}");
            x += 0.0137;
        }
        (-126i8..127).for_each(|n| assert_eq!(exp2(PortableSimd, f32::from(n)), f32::from(n).exp2()));
        assert_eq!(exp2(PortableSimd, -1e30), exp2(PortableSimd, -126.0));
        assert!(exp2(PortableSimd, 1e30).is_finite());
    }
}
