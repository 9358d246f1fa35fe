//! Rows of 16 bits a value: bfloat16, the upper half of an f32 with 8 bits of significand, two values to a word.
//!
//! Of each 16 values the first eight lie in the low halves of eight words and the others in the high ones: a shift and a mask make two
//! registers of f32 of one of words. What half a pass reads is half as long, on the wire and in the caches (decision 0028).

/// Values that are laid out together.
const VALUES_PER_CHUNK: usize = 16;

/// Words of a row of `dim` values, the last ones filled up with zeros.
#[must_use]
pub const fn words_per_row(dim: usize) -> usize {
    dim.div_ceil(VALUES_PER_CHUNK) * VALUES_PER_CHUNK / 2
}

/// Rounds values, which are finite, to the nearest that there is, ties to the even one.
pub fn round(values: &mut [f32]) {
    values.iter_mut().for_each(|value| {
        let bits = value.to_bits();
        *value = f32::from_bits(bits.wrapping_add(0x7fff + ((bits >> 16) & 1)) & 0xffff_0000);
    });
}

/// Puts a rounded row into the bytes of its words, little-endian; `bytes` has four for each of [`words`].
pub fn pack_row(row: &[f32], bytes: &mut [u8]) {
    let (whole, rest) = row.as_chunks::<VALUES_PER_CHUNK>();
    let mut last = [0.0; VALUES_PER_CHUNK];
    last[..rest.len()].copy_from_slice(rest);
    for (values, bytes) in whole.iter().chain([&last]).zip(bytes.as_chunks_mut::<{ VALUES_PER_CHUNK * 2 }>().0) {
        let (low, high) = values.split_at(VALUES_PER_CHUNK / 2);
        for ((word, low), high) in bytes.as_chunks_mut().0.iter_mut().zip(low).zip(high) {
            *word = (low.to_bits() >> 16 | high.to_bits() & 0xffff_0000).to_le_bytes();
        }
    }
}

/// The words of rounded rows of `dim` values.
#[must_use]
pub fn pack_rows(dim: usize, rows: &[f32]) -> Vec<u32> {
    let mut bytes = vec![0; words_per_row(dim) * size_of::<u32>()];
    let pack = |row| {
        pack_row(row, &mut bytes);
        bytes.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word)).collect::<Vec<_>>()
    };
    rows.chunks_exact(dim).flat_map(pack).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ties_go_to_the_even_one() {
        let mut values = [1.0f32, 1.0 + 1.0 / 256.0, 1.0 + 3.0 / 256.0, -1.0 - 1.0 / 256.0, 1.0 + 1.1 / 256.0, 0.0];
        round(&mut values);
        assert_eq!(values, [1.0, 1.0, 1.0 + 4.0 / 256.0, -1.0, 1.0 + 2.0 / 256.0, 0.0]);
    }
}
