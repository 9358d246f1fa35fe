//! Functions that are the same to the bit on every machine, while those of the C library are whatever it says.

/// `base^exponent` for an exponent from 0 on, used to the nearest 2^-20, from multiplications and square roots alone: IEEE rounds those the
/// same everywhere.
pub fn power(base: f64, exponent: f64) -> f64 {
    const BITS: u32 = 20;
    let scaled = (exponent * f64::from(1u32 << BITS)).round() as u64;
    let mut result = (0..scaled >> BITS).fold(1.0, |product, _| product * base);
    let mut root = base;
    for bit in (scaled.trailing_zeros().min(BITS)..BITS).rev() {
        root = root.sqrt();
        if scaled >> bit & 1 == 1 {
            result *= root;
        }
    }
    result
}

/// 1 / 21, 1 / 19, to 1.
const LN_SERIES_COEFFICIENTS: [f64; 11] = {
    let (mut factors, mut k) = ([1.0; 11], 0);
    while k < factors.len() {
        factors[k] = 1.0 / (21 - 2 * k) as f64;
        k += 1;
    }
    factors
};

/// The natural logarithm of a finite number of at least 2^-1022: `2 artanh((m - 1) / (m + 1))` of the mantissa in [sqrt 1/2, sqrt 2], by its
/// series to 10^-16.
pub fn ln(x: f64) -> f64 {
    let exponent = (x.to_bits() >> 52) as i64 - 1023;
    let mantissa = f64::from_bits(x.to_bits() << 12 >> 12 | 1023 << 52);
    let (mantissa, exponent) =
        if mantissa > std::f64::consts::SQRT_2 { (mantissa / 2.0, exponent + 1) } else { (mantissa, exponent) };
    let t = (mantissa - 1.0) / (mantissa + 1.0);
    let mut series = 0.0;
    for factor in LN_SERIES_COEFFICIENTS {
        series = series * t * t + factor;
    }
    exponent as f64 * std::f64::consts::LN_2 + 2.0 * t * series
}

/// `e^x` for `x <= 0`, to seven digits: a series of `x / 256`, squared eight times. Below -40 it is `e^-40`.
pub(crate) fn exp(x: f64) -> f64 {
    let small = x.max(-40.0) / 256.0;
    let series = (1..=7).rev().fold(1.0, |sum, k| 1.0 + sum * (small * (1.0 / f64::from(k))));
    (0..8).fold(series, |root, _| root * root)
}

/// The dot product, summed in eight lanes. Values beyond the shorter vector count as 0.
pub fn dot(a: &[f32], b: &[f32]) -> f32 {
    let len = a.len().min(b.len());
    let ((a, a_rest), (b, b_rest)) = (a[..len].as_chunks::<8>(), b[..len].as_chunks::<8>());
    let lanes = a.iter().zip(b).fold([0.0f32; 8], |sums, (a, b)| std::array::from_fn(|at| sums[at] + a[at] * b[at]));
    a_rest.iter().zip(b_rest).fold(lanes.iter().sum(), |sum, (a, b)| sum + a * b)
}

/// One over a vector's length; 0 for a vector of zeros.
pub fn inverse_norm(vector: &[f32]) -> f32 {
    let squares = dot(vector, vector);
    if squares.is_normal() { 1.0 / squares.sqrt() } else { 0.0 }
}

/// Adds `factor` times a vector to `sum`.
pub fn add_scaled(sum: &mut [f32], factor: f32, vector: &[f32]) {
    sum.iter_mut().zip(vector).for_each(|(sum, value)| *sum += factor * value);
}

/// The vector of this direction and length; zeros stay zeros.
pub fn with_norm(mut vector: Vec<f32>, norm: f32) -> Vec<f32> {
    let factor = norm * inverse_norm(&vector);
    vector.iter_mut().for_each(|value| *value *= factor);
    vector
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_agrees_with_powf() {
        let all =
            [(437.2, 1.0), (437.2, 0.5), (3.0, 0.3), (3.0, 1.75), (12.0, 0.0), (0.5, 2.0), (1e-9, 2.5), (7.0, 4.0)];
        for (base, exponent) in all {
            let (ours, theirs) = (power(base, exponent), f64::powf(base, exponent));
            assert!((ours - theirs).abs() < 3e-5 * theirs, "{base}^{exponent}: {ours} {theirs}");
        }
    }

    #[test]
    fn the_logarithm_is_the_logarithm() {
        for x in [1.0f64, 1.0 + 1e-9, 1.4, 1.5, 2.0, 7.3, 1e9, 3e30, 0.9, 0.05, 1e-20] {
            assert!((ln(x) - x.ln()).abs() <= 1e-15 * (1.0 + x.ln().abs()), "{x}");
        }
    }
}
