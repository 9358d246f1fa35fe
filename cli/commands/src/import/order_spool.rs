//! Holds the rows of a file of orders in bounded memory, so that all rows of an order can be read together.
//!
//! The rows of a large file are divided among temporary files by a hash of their order. The files have no names, so a
//! killed import leaves no personal data behind.

use docent_ingest::orders::OrderRow;
use docent_ingest::row::ImportRecord;
use docent_types::codec;
use std::fs::File;
use std::hash::BuildHasher;
use std::io::{self, BufWriter, Read, Seek, Write};

const FILE_COUNT: usize = 128;

pub struct OrderSpool {
    rows: Vec<OrderRow>,
    free_bytes: usize,
    files: Vec<BufWriter<File>>,
}

impl OrderSpool {
    /// Creates a spool that uses files once its rows take `max_bytes`.
    pub fn new(max_bytes: usize) -> OrderSpool {
        OrderSpool { rows: Vec::new(), free_bytes: max_bytes, files: Vec::new() }
    }

    pub fn push(&mut self, row: OrderRow) -> io::Result<()> {
        self.free_bytes = self.free_bytes.saturating_sub(row.size_bytes());
        self.rows.push(row);
        if self.free_bytes > 0 {
            return Ok(());
        }
        while self.files.len() < FILE_COUNT {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        for row in std::mem::take(&mut self.rows) {
            let hash = foldhash::quality::FixedState::default().hash_one(row.group_key());
            let file = &mut self.files[(hash % FILE_COUNT as u64) as usize];
            let bytes = codec::encode(&row);
            file.write_all(&(bytes.len() as u32).to_le_bytes())?;
            file.write_all(&bytes)?;
        }
        Ok(())
    }

    /// Returns 1 if the rows are in memory. That part can be read only once.
    pub fn part_count(&self) -> usize {
        self.files.len().max(1)
    }

    /// Returns the rows of some of the orders, in the sequence of their lines.
    pub fn read_part(&mut self, part: usize) -> io::Result<Vec<OrderRow>> {
        let Some(writer) = self.files.get_mut(part) else { return Ok(std::mem::take(&mut self.rows)) };
        let mut bytes = Vec::new();
        writer.rewind()?;
        writer.get_mut().read_to_end(&mut bytes)?;
        let mut rows = Vec::new();
        let mut rest = bytes.as_slice();
        while let Some((length, after)) = rest.split_first_chunk() {
            let (row, after) =
                after.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or(io::ErrorKind::InvalidData)?;
            rows.push(codec::decode("a row of orders", row).map_err(io::Error::other)?);
            rest = after;
        }
        Ok(rows)
    }
}
