//! Rows stored as bfloat16, the upper 16 bits of an `f32`, with two values in each 32-bit word.
//!
//! In each chunk of 16 values, the first eight occupy the low halves of eight words and the last eight the high halves.
//! One shift and one mask therefore expand a SIMD register of words into two registers of `f32`. The format halves the
//! bytes that a half pass reads from the network and from the CPU caches.

/// The number of values that are interleaved as one chunk.
const VALUES_PER_CHUNK: usize = 16;

/// Returns the number of 32-bit words in a packed row of `dim` values. The last chunk is padded with zeros.
#[must_use]
pub const fn words_per_row(dim: usize) -> usize {
    dim.div_ceil(VALUES_PER_CHUNK) * VALUES_PER_CHUNK / 2
}

/// Rounds finite values in place to the nearest bfloat16, with ties to even.
pub fn round(values: &mut [f32]) {
    for value in values {
        let bits = value.to_bits();
        *value = f32::from_bits(bits.wrapping_add(0x7fff + ((bits >> 16) & 1)) & 0xffff_0000);
    }
}

/// Packs a row that was rounded by [`round`] into little-endian words. `bytes` must hold four bytes for each of the
/// row's [`words_per_row`].
pub fn pack_row(row: &[f32], bytes: &mut [u8]) {
    let (full_chunks, tail) = row.as_chunks::<VALUES_PER_CHUNK>();
    let mut padded_tail = [0.0; VALUES_PER_CHUNK];
    padded_tail[..tail.len()].copy_from_slice(tail);
    for (values, bytes) in
        full_chunks.iter().chain([&padded_tail]).zip(bytes.as_chunks_mut::<{ VALUES_PER_CHUNK * 2 }>().0)
    {
        let (low, high) = values.split_at(VALUES_PER_CHUNK / 2);
        for ((word, low), high) in bytes.as_chunks_mut().0.iter_mut().zip(low).zip(high) {
            *word = (low.to_bits() >> 16 | high.to_bits() & 0xffff_0000).to_le_bytes();
        }
    }
}

/// Packs rounded rows of `dim` values each into words.
#[cfg(test)]
pub(crate) fn pack_rows(dim: usize, rows: &[f32]) -> Vec<u32> {
    let mut bytes = vec![0; words_per_row(dim) * size_of::<u32>()];
    let mut words = Vec::new();
    for row in rows.chunks_exact(dim) {
        pack_row(row, &mut bytes);
        words.extend(bytes.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word)));
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_breaks_ties_to_even() {
        let mut values = [1.0f32, 1.0 + 1.0 / 256.0, 1.0 + 3.0 / 256.0, -1.0 - 1.0 / 256.0, 1.0 + 1.1 / 256.0, 0.0];
        round(&mut values);
        assert_eq!(values, [1.0, 1.0, 1.0 + 4.0 / 256.0, -1.0, 1.0 + 2.0 / 256.0, 0.0]);
    }
}
