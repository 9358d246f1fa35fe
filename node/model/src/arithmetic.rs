//! Elementary functions and vector operations that give bit-identical results on every machine.
//!
//! `powf`, `ln` and `exp` of the standard library call the platform's C library, whose last bits vary. Using them would
//! make a model's bytes depend on the node that trained it.

/// Returns `base^exponent` for a non-negative exponent, which is rounded to the nearest multiple of 2^-20.
///
/// Only multiplications and square roots are used, because IEEE 754 fixes their rounding.
pub fn power(base: f64, exponent: f64) -> f64 {
    let [result] = powers([base], exponent);
    result
}

/// Returns the [`power`] of each base. Per base, it is several times faster, because the square roots overlap.
pub fn powers<const N: usize>(bases: [f64; N], exponent: f64) -> [f64; N] {
    const FRACTION_BITS: u32 = 20;
    let fixed_point_exponent = (exponent * f64::from(1u32 << FRACTION_BITS)).round() as u64;

    let mut results = [1.0; N];
    for _ in 0..fixed_point_exponent >> FRACTION_BITS {
        multiply_lanes(&mut results, &bases);
    }

    // The bits of the exponent's fraction select the factors base^(1/2), base^(1/4), and so on.
    let lowest_set_bit = fixed_point_exponent.trailing_zeros().min(FRACTION_BITS);
    let mut roots = bases;
    for bit in (lowest_set_bit..FRACTION_BITS).rev() {
        for root in &mut roots {
            *root = root.sqrt();
        }
        if fixed_point_exponent >> bit & 1 == 1 {
            multiply_lanes(&mut results, &roots);
        }
    }
    results
}

#[inline]
fn multiply_lanes<const N: usize>(products: &mut [f64; N], factors: &[f64; N]) {
    for lane in 0..N {
        products[lane] *= factors[lane];
    }
}

/// The coefficients 1/21, 1/19, ..., 1/1 of the series of artanh, in the order of Horner's scheme.
const LN_SERIES_COEFFICIENTS: [f64; 11] = {
    let mut coefficients = [1.0; 11];
    let mut k = 0;
    while k < coefficients.len() {
        coefficients[k] = 1.0 / (21 - 2 * k) as f64;
        k += 1;
    }
    coefficients
};

/// Returns the natural logarithm of `x`, which must be finite and at least 2^-1022.
///
/// With the mantissa `m` scaled into [sqrt(1/2), sqrt(2)], `ln(m) = 2 artanh((m - 1) / (m + 1))`. The series of artanh
/// is summed to an accuracy of 10^-16.
pub fn ln(x: f64) -> f64 {
    let [result] = logarithms([x]);
    result
}

/// Returns the [`ln`] of each value. Per value, it is several times faster, because the series overlap.
#[inline]
pub fn logarithms<const N: usize>(values: [f64; N]) -> [f64; N] {
    const FRACTION_MASK: u64 = (1 << 52) - 1;
    let mut exponents = [0.0; N];
    let mut t = [0.0; N];
    for (lane, value) in values.into_iter().enumerate() {
        let fraction = value.to_bits() & FRACTION_MASK;
        // Half of all mantissas are halved, so a branch would be mispredicted often.
        let halvings = u64::from(fraction > (std::f64::consts::SQRT_2.to_bits() & FRACTION_MASK));
        let mantissa = f64::from_bits(fraction | ((1023 - halvings) << 52));
        exponents[lane] = (((value.to_bits() >> 52) + halvings) as i64 - 1023) as f64;
        t[lane] = (mantissa - 1.0) / (mantissa + 1.0);
    }

    let mut series = [LN_SERIES_COEFFICIENTS[0]; N];
    for coefficient in &LN_SERIES_COEFFICIENTS[1..] {
        for (sum, t) in series.iter_mut().zip(&t) {
            *sum = *sum * t * t + coefficient;
        }
    }
    std::array::from_fn(|lane| exponents[lane] * std::f64::consts::LN_2 + 2.0 * t[lane] * series[lane])
}

/// Returns `e^x` for `x <= 0` to seven digits. Arguments below -40 are treated as -40.
///
/// The Taylor series is evaluated at `x / 256`, where it converges quickly, and the result is squared eight times.
pub fn exp(x: f64) -> f64 {
    let reduced = x.max(-40.0) / 256.0;
    let mut result = 1.0;
    for k in (1..=7).rev() {
        result = 1.0 + result * (reduced * (1.0 / f64::from(k)));
    }
    for _ in 0..8 {
        result *= result;
    }
    result
}

/// Returns the dot product, summed in eight lanes in a fixed order. Values beyond the shorter vector are ignored.
pub fn dot(a: &[f32], b: &[f32]) -> f32 {
    let len = a.len().min(b.len());
    let (a_chunks, a_tail) = a[..len].as_chunks::<8>();
    let (b_chunks, b_tail) = b[..len].as_chunks::<8>();
    let lane_sums = a_chunks
        .iter()
        .zip(b_chunks)
        .fold([0.0f32; 8], |sums, (a, b)| std::array::from_fn(|lane| sums[lane] + a[lane] * b[lane]));
    a_tail.iter().zip(b_tail).fold(lane_sums.iter().sum(), |sum, (a, b)| sum + a * b)
}

/// Returns the reciprocal of the vector's Euclidean norm, or 0 for a zero vector.
pub fn inverse_norm(vector: &[f32]) -> f32 {
    let squared_norm = dot(vector, vector);
    if squared_norm.is_normal() { 1.0 / squared_norm.sqrt() } else { 0.0 }
}

/// Adds `factor * vector` to `sum`, element by element.
pub fn add_scaled(sum: &mut [f32], factor: f32, vector: &[f32]) {
    sum.iter_mut().zip(vector).for_each(|(sum, value)| *sum += factor * value);
}

/// Rescales the vector to the given Euclidean norm. A zero vector stays zero.
pub fn with_norm(mut vector: Vec<f32>, norm: f32) -> Vec<f32> {
    let factor = norm * inverse_norm(&vector);
    vector.iter_mut().for_each(|value| *value *= factor);
    vector
}

/// Compresses a score to `ln(1 + score / unit)`. A score that is not positive gives 0.
#[inline]
pub fn log_scale(score: f32, unit: f32) -> f32 {
    if score > 0.0 { ln(1.0 + f64::from(score) / f64::from(unit)) as f32 } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_agrees_with_powf() {
        let cases =
            [(437.2, 1.0), (437.2, 0.5), (3.0, 0.3), (3.0, 1.75), (12.0, 0.0), (0.5, 2.0), (1e-9, 2.5), (7.0, 4.0)];
        for (base, exponent) in cases {
            let actual = power(base, exponent);
            let expected = f64::powf(base, exponent);
            assert!((actual - expected).abs() < 3e-5 * expected, "{base}^{exponent}: {actual} {expected}");
        }
    }

    #[test]
    fn ln_agrees_with_the_standard_library() {
        for x in [1.0f64, 1.0 + 1e-9, 1.4, 1.5, 2.0, 7.3, 1e9, 3e30, 0.9, 0.05, 1e-20] {
            assert!((ln(x) - x.ln()).abs() <= 1e-15 * (1.0 + x.ln().abs()), "{x}");
        }
    }
}
