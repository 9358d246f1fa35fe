//! Powers of two by multiply-adds and bits, in one order: the same on every machine.
use super::lanes::{InstructionSet, LANES};

/// `2^x` for x in [-126, 127] (others are moved there), within 3 units of the last place: `2^n 2^f` with |f| <= 1/2 and a polynomial.
#[inline(always)]
pub(super) fn exp2_lanes<S: InstructionSet>(set: S, x: S::Lanes) -> S::Lanes {
    /// 1.5 x 2^23: adding it leaves the nearest whole number in the low bits.
    const ROUND: f32 = 12_582_912.0;
    /// By falling power: the polynomial with 1 at 0 whose largest relative error on [-1/2, 1/2] is the least, 9e-8 (Remez).
    #[allow(clippy::approx_constant, reason = "near ln 2, and better than it where the polynomial ends here")]
    const POLYNOMIAL: [f32; 6] = [1.326_472_7e-3, 9.671_513e-3, 5.550_733_6e-2, 2.402_224_2e-1, 6.931_47e-1, 1.0];
    let x = set.min(set.splat(127.0), set.max(set.splat(-126.0), x));
    let shifted = set.add(x, set.splat(ROUND));
    let f = set.add(x, set.subtract(set.splat(ROUND), shifted));
    let mut p = set.splat(POLYNOMIAL[0]);
    for &factor in &POLYNOMIAL[1..] {
        p = set.mul_add(p, f, set.splat(factor));
    }
    // The low bits of `shifted` are n; the exponent of the power of two stays within 1..=254.
    set.multiply(p, set.power_of_two(shifted))
}

/// `2^x`, as shares have it.
#[inline(always)]
pub(super) fn exp2<S: InstructionSet>(set: S, x: f32) -> f32 {
    let mut lanes = [0.0; LANES];
    set.store(exp2_lanes(set, set.splat(x)), &mut lanes);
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
