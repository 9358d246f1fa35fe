//! A safe wrapper of faiss's 4-bit fast scan, which looks up the codes of 32 rows with one instruction (André,
//! Kermarrec and Le Scouarnec, *Accelerated nearest neighbor search with Quick ADC*, 2017).
//!
//! Where faiss cannot run, a plain loop computes the same sums, so results do not depend on the node.
#![allow(unsafe_code, reason = "this module calls faiss, and each block has a SAFETY comment")]

#[cfg(feature = "faiss")]
use crate::processor::can_run_faiss;

/// The number of rows that are scanned together.
pub(super) const BLOCK_ROWS: usize = 32;

/// 32 bytes with the alignment that faiss needs.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, align(32))]
pub(super) struct AlignedBytes(pub(super) [u8; 32]);

/// One sum for each row of a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C, align(32))]
pub(super) struct QuantizedBlockScores(pub(super) [u16; BLOCK_ROWS]);

#[cfg(feature = "faiss")]
unsafe extern "C" {
    fn docent_fast_scan_pack(codes: *const AlignedBytes, rows: usize, dim: usize, blocks: *mut AlignedBytes);
    fn docent_fast_scan(
        blocks: *const AlignedBytes,
        rows: usize,
        dim: usize,
        tables: *const AlignedBytes,
        sums: *mut QuantizedBlockScores,
    );
}

/// The 4-bit codes of some rows, padded to whole blocks.
#[derive(Debug)]
pub(super) struct FastScanCodes {
    /// The bytes of a row. Each holds the codes of two components, the first in its lower half.
    pair_count: usize,
    /// `pair_count` entries for each block. They have faiss's layout if it is used, and are row-major otherwise.
    blocks: Vec<AlignedBytes>,
}

impl FastScanCodes {
    /// Stores `codes`, which has `pair_count` bytes for each row. That number must be positive.
    pub(super) fn new(pair_count: usize, codes: &[u8]) -> FastScanCodes {
        let row_major = FastScanCodes::row_major(pair_count, codes);
        #[cfg(feature = "faiss")]
        if can_run_faiss() {
            let mut blocks = row_major.blocks.clone();
            let rows = row_major.block_count() * BLOCK_ROWS;
            // SAFETY: Both buffers hold `rows * pair_count` bytes. Rows fill whole blocks, and the dimension is even.
            unsafe { docent_fast_scan_pack(row_major.blocks.as_ptr(), rows, 2 * pair_count, blocks.as_mut_ptr()) };
            return FastScanCodes { pair_count, blocks };
        }
        row_major
    }

    fn row_major(pair_count: usize, codes: &[u8]) -> FastScanCodes {
        let mut blocks = vec![AlignedBytes::default(); codes.len().div_ceil(BLOCK_ROWS * pair_count) * pair_count];
        for (byte, code) in blocks.iter_mut().flat_map(|bytes| &mut bytes.0).zip(codes) {
            *byte = *code;
        }
        FastScanCodes { pair_count, blocks }
    }

    fn block_count(&self) -> usize {
        self.blocks.len() / self.pair_count
    }

    /// Writes the sums of the table entries that the rows of the first `sums.len()` blocks select, modulo 2^16. Each of
    /// `tables` has the 16 entries of two components.
    ///
    /// # Panics
    /// If there are fewer blocks, or if the number of tables is wrong.
    pub(super) fn scan(&self, tables: &[AlignedBytes], sums: &mut [QuantizedBlockScores]) {
        assert!(tables.len() == self.pair_count && sums.len() <= self.block_count());
        #[cfg(feature = "faiss")]
        if can_run_faiss() {
            let rows = sums.len() * BLOCK_ROWS;
            // SAFETY: faiss reads `sums.len()` blocks and `pair_count` tables, as checked above, and writes one sum for
            // each of those rows. All three buffers are aligned by their types, and it keeps no pointer.
            unsafe {
                docent_fast_scan(self.blocks.as_ptr(), rows, 2 * self.pair_count, tables.as_ptr(), sums.as_mut_ptr())
            };
            return;
        }
        self.scan_row_major(tables, sums);
    }

    fn scan_row_major(&self, tables: &[AlignedBytes], sums: &mut [QuantizedBlockScores]) {
        let mut codes = self.blocks.iter().flat_map(|bytes| &bytes.0);
        for sum in sums.iter_mut().flat_map(|block| &mut block.0) {
            *sum = 0;
            for (table, pair) in tables.iter().zip(&mut codes) {
                let first = table.0[usize::from(pair & 15)];
                let second = table.0[16 + usize::from(pair >> 4)];
                *sum = sum.wrapping_add(u16::from(first) + u16::from(second));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::SeededRng;

    #[test]
    fn faiss_and_the_plain_loop_give_the_same_sums() {
        let mut rng = SeededRng::new(1);
        for pair_count in [1, 32, 33, 256] {
            let codes: Vec<u8> = (0..70 * pair_count).map(|_| rng.below(256) as u8).collect();
            let tables: Vec<_> =
                (0..pair_count).map(|_| AlignedBytes(std::array::from_fn(|_| rng.below(256) as u8))).collect();
            let mut sums = [QuantizedBlockScores::default(); 3];
            let mut expected = sums;
            FastScanCodes::new(pair_count, &codes).scan(&tables, &mut sums);
            FastScanCodes::row_major(pair_count, &codes).scan_row_major(&tables, &mut expected);
            assert_eq!(sums, expected);
        }
    }
}
