//! Limits on the pages of a Parquet file that are in memory at once.
//!
//! A row group may have any size, because each column is read one page at a time. A page, however, is decompressed
//! whole, and run-length encoding lets a few bytes stand for a list of billions of values.

use crate::file_system::RandomAccessFile;
use bytes::Bytes;
use parquet::basic::Encoding;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::ParquetError;
use parquet::file::reader::{ChunkReader, Length};
use parquet::schema::types::ColumnDescriptor;
use std::io::{BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const MAX_FOOTER_BYTES: u64 = 64 << 20;
/// The footer's length and the magic number, which end a file.
const TAIL_BYTES: u64 = 8;
/// The longest encoding of the three fields with which a page header begins.
const PAGE_HEADER_PREFIX_BYTES: u64 = 18;
/// What the library allocates for each entry of a dictionary, and for each length in a delta-encoded page of texts.
const DICTIONARY_ENTRY_BYTES: u64 = 32;
const DELTA_ENTRY_BYTES: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct PageLimits {
    /// The size of one page, decompressed. Most writers aim at 1 MiB, and DuckDB at 100 MB.
    pub(super) page_bytes: u64,
    /// The size of the current pages and dictionaries of all columns together.
    pub(super) held_bytes: u64,
    /// The number of values that one column may have in one row.
    pub(super) row_values: u64,
}

impl Default for PageLimits {
    fn default() -> PageLimits {
        PageLimits { page_bytes: 256 << 20, held_bytes: 1 << 30, row_values: 1_000_000 }
    }
}

/// A Parquet file whose reads fail if a page or the footer exceeds its size limit.
pub(super) struct BoundedFile {
    file: Arc<dyn RandomAccessFile>,
    length: u64,
    max_page_bytes: u64,
}

impl BoundedFile {
    pub(super) fn new(
        file: Arc<dyn RandomAccessFile>,
        length: u64,
        limits: PageLimits,
    ) -> Result<BoundedFile, ParquetError> {
        let file = BoundedFile { file, length, max_page_bytes: limits.page_bytes };
        let mut tail = [0; TAIL_BYTES as usize];
        if length >= TAIL_BYTES {
            file.cursor(length - TAIL_BYTES).read_exact(&mut tail)?;
        }
        if !tail.ends_with(b"PAR1") {
            return Err(ParquetError::General("it has no footer, so it is truncated or encrypted".to_owned()));
        }
        let footer_bytes = u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]);
        if u64::from(footer_bytes) > MAX_FOOTER_BYTES {
            let message = format!("its footer is larger than {} MiB; split the file", MAX_FOOTER_BYTES >> 20);
            return Err(ParquetError::General(message));
        }
        Ok(file)
    }

    fn cursor(&self, offset: u64) -> FileCursor {
        FileCursor { file: self.file.clone(), offset }
    }
}

/// Reads a file in order, from an offset on.
pub(super) struct FileCursor {
    file: Arc<dyn RandomAccessFile>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

impl Length for BoundedFile {
    fn len(&self) -> u64 {
        self.length
    }
}

impl ChunkReader for BoundedFile {
    type T = BufReader<FileCursor>;

    /// The library calls this for the file's tail and for page headers. It does not show a header before it has
    /// decompressed the page, so the sizes are read here.
    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        let mut header = Vec::new();
        self.cursor(start).take(PAGE_HEADER_PREFIX_BYTES).read_to_end(&mut header)?;
        let is_tail = start.saturating_add(TAIL_BYTES) >= self.length;
        if !is_tail
            && let Some(bytes) = page_bytes(&header)
            && bytes > self.max_page_bytes
        {
            let message =
                format!("a page has {bytes} bytes, but the limit is {}; write smaller pages", self.max_page_bytes);
            return Err(ParquetError::General(message));
        }
        Ok(BufReader::new(self.cursor(start)))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        if start.saturating_add(length as u64) > self.length {
            return Err(ParquetError::General("a page or the footer extends beyond the end of the file".to_owned()));
        }
        let mut bytes = vec![0; length];
        self.cursor(start).read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

/// Returns the larger of a page's two sizes. Its header begins with three 32-bit fields in Thrift's compact protocol:
/// the page's type, its decompressed size and its compressed size.
fn page_bytes(mut header: &[u8]) -> Option<u64> {
    let _page_type = read_i32_field(&mut header)?;
    let decompressed_bytes = read_i32_field(&mut header)?;
    let compressed_bytes = read_i32_field(&mut header)?;
    Some(decompressed_bytes.max(compressed_bytes))
}

/// Reads the next field of a Thrift struct if it is a 32-bit integer, and drops its sign.
fn read_i32_field(bytes: &mut &[u8]) -> Option<u64> {
    const NEXT_FIELD_IS_I32: u8 = 0x15;
    if *bytes.split_off_first()? != NEXT_FIELD_IS_I32 {
        return None;
    }
    // The lowest bit of a zigzag number is its sign.
    Some(read_varint(bytes)? >> 1)
}

/// Reads an unsigned LEB128 number and advances `bytes` past it.
fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// The memory held by the pages of one row group. Clones share the counters.
#[derive(Clone)]
pub(super) struct PageMemory {
    limits: PageLimits,
    held_bytes: Arc<AtomicU64>,
    /// The number of the row that is being read.
    row: Arc<AtomicU64>,
}

impl PageMemory {
    pub(super) fn new(limits: PageLimits) -> PageMemory {
        PageMemory { limits, held_bytes: Arc::default(), row: Arc::default() }
    }

    pub(super) fn start_row(&self) {
        // Only one thread writes, and an atomic addition would cost more than decoding a value.
        self.row.store(self.row.load(Relaxed) + 1, Relaxed);
    }

    /// Wraps the pages of a column, so that reading them fails at the limits.
    pub(super) fn meter(&self, pages: Box<dyn PageReader>, column: &ColumnDescriptor) -> Box<dyn PageReader> {
        let mut meter = PageMeter {
            memory: self.clone(),
            column_name: column.path().string(),
            repetition_bits: i16::BITS - column.max_rep_level().leading_zeros(),
            data_bytes: 0,
            loaded_in_row: 0,
            row_values: 0,
        };
        process_pages(pages, move |page| meter.count_memory(page).and_then(|()| meter.count_row_values(page)))
    }
}

/// Counts the pages of one column against the limits.
struct PageMeter {
    memory: PageMemory,
    column_name: String,
    /// The width of a repetition level; 0 for a column outside any list.
    repetition_bits: u32,
    /// The size of the data pages that were loaded for the row `loaded_in_row`. Its values keep all of them alive.
    data_bytes: u64,
    loaded_in_row: u64,
    /// The number of values counted so far for the last row that begins in the pages that have been read.
    row_values: u64,
}

impl PageMeter {
    fn count_memory(&mut self, page: &Page) -> Result<(), ParquetError> {
        let entry_bytes = match page.encoding() {
            _ if page.is_dictionary_page() => DICTIONARY_ENTRY_BYTES,
            Encoding::DELTA_BYTE_ARRAY | Encoding::DELTA_LENGTH_BYTE_ARRAY => DELTA_ENTRY_BYTES,
            _ => 0,
        };
        let bytes = page.buffer().len() as u64 + u64::from(page.num_values()) * entry_bytes;
        if !page.is_dictionary_page() {
            let row = self.memory.row.load(Relaxed);
            if self.loaded_in_row != row {
                // The pages that were loaded for an earlier row have been released by now.
                self.memory.held_bytes.fetch_sub(self.data_bytes, Relaxed);
                self.data_bytes = 0;
                self.loaded_in_row = row;
            }
            self.data_bytes += bytes;
        }
        let limit = self.memory.limits.held_bytes;
        if self.memory.held_bytes.fetch_add(bytes, Relaxed) + bytes > limit {
            let message = format!("the pages of one row take more than {limit} bytes; write smaller row groups");
            return Err(ParquetError::General(message));
        }
        Ok(())
    }

    /// Walks the repetition levels, which are runs and bit-packed groups, without expanding them. Level 0 begins a row.
    /// Corrupt levels end the walk, and are reported by the library.
    fn count_row_values(&mut self, page: &Page) -> Result<(), ParquetError> {
        let mut levels: &[u8] = match page {
            _ if self.repetition_bits == 0 => return Ok(()),
            Page::DictionaryPage { .. } => return Ok(()),
            Page::DataPageV2 { buf, .. } => buf,
            // The levels follow their length.
            Page::DataPage { buf, rep_level_encoding: Encoding::RLE, .. } => buf.get(4..).unwrap_or_default(),
            Page::DataPage { .. } => return self.count_levels(false, page.num_values().into()),
        };
        let bits = self.repetition_bits as usize;
        let mut levels_left = u64::from(page.num_values());
        while levels_left > 0
            && let Some(header) = read_varint(&mut levels)
        {
            let is_run = header & 1 == 0;
            if is_run {
                let Some(level) = levels.split_off(..bits.div_ceil(8)) else { break };
                let count = (header >> 1).min(levels_left);
                self.count_levels(level.iter().all(|byte| *byte == 0), count)?;
                levels_left -= count;
                continue;
            }
            let count = (header >> 1).saturating_mul(8).min(levels_left) as usize;
            let packed = levels.split_off(..(count * bits).div_ceil(8).min(levels.len())).unwrap_or_default();
            for index in 0..count.min(packed.len() * 8 / bits) {
                let is_zero = (index * bits..(index + 1) * bits).all(|bit| packed[bit / 8] >> (bit % 8) & 1 == 0);
                self.count_levels(is_zero, 1)?;
            }
            levels_left -= count as u64;
        }
        Ok(())
    }

    /// Counts `count` consecutive repetition levels, which are either all zero or all above zero.
    fn count_levels(&mut self, are_zero: bool, count: u64) -> Result<(), ParquetError> {
        self.row_values = if are_zero && count > 0 { 1 } else { self.row_values + count };
        let limit = self.memory.limits.row_values;
        if self.row_values > limit {
            let message = format!("a row has more than {limit} values in the column {}", self.column_name);
            return Err(ParquetError::General(message));
        }
        Ok(())
    }
}

/// Wraps `pages`, so that `process` checks or changes each page that is read.
pub(super) fn process_pages(
    pages: Box<dyn PageReader>,
    process: impl FnMut(&mut Page) -> Result<(), ParquetError> + Send + 'static,
) -> Box<dyn PageReader> {
    Box::new(ProcessedPages { pages, process: Box::new(process) })
}

type PageProcessor = dyn FnMut(&mut Page) -> Result<(), ParquetError> + Send;

struct ProcessedPages {
    pages: Box<dyn PageReader>,
    process: Box<PageProcessor>,
}

impl Iterator for ProcessedPages {
    type Item = Result<Page, ParquetError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for ProcessedPages {
    fn get_next_page(&mut self) -> Result<Option<Page>, ParquetError> {
        let mut page = self.pages.get_next_page()?;
        page.as_mut().map(&mut self.process).transpose()?;
        Ok(page)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>, ParquetError> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<(), ParquetError> {
        self.pages.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool, ParquetError> {
        self.pages.at_record_boundary()
    }
}
