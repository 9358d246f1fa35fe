//! Decompresses the pages of gzip and Brotli columns up to a size limit.
//!
//! The library decodes such a stream to its end before it compares the size with the page's header, so the limit on
//! that header does not bound the memory.

use bytes::Bytes;
use parquet::basic::Compression;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::ChunkReader;
use parquet::file::serialized_reader::SerializedPageReader;
use std::io::Read;
use std::sync::Arc;

const BROTLI_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy)]
enum StreamCodec {
    Gzip,
    Brotli,
}

/// Opens the decompressed pages of one column of a row group with `row_count` rows.
pub(super) fn open_pages<R: ChunkReader + 'static>(
    file: Arc<R>,
    column: &ColumnChunkMetaData,
    row_count: usize,
    max_page_bytes: u64,
) -> Result<Box<dyn PageReader>, ParquetError> {
    let codec = match column.compression() {
        Compression::GZIP(_) => StreamCodec::Gzip,
        Compression::BROTLI(_) => StreamCodec::Brotli,
        _ => return Ok(Box::new(SerializedPageReader::new(file, column, row_count, None)?)),
    };
    // The library hands out the pages as they are stored if it is told that they are not compressed.
    let stored_column = column.clone().into_builder().set_compression(Compression::UNCOMPRESSED).build()?;
    let stored_pages = Box::new(SerializedPageReader::new(file, &stored_column, row_count, None)?);
    Ok(Box::new(DecompressedPages { stored_pages, codec, max_page_bytes }))
}

struct DecompressedPages {
    stored_pages: Box<dyn PageReader>,
    codec: StreamCodec,
    max_page_bytes: u64,
}

impl DecompressedPages {
    /// Decompresses a page whose first `plain_bytes` are not compressed.
    fn decompress(&self, stored: &[u8], plain_bytes: usize) -> Result<Bytes, ParquetError> {
        let Some((plain, compressed)) = stored.split_at_checked(plain_bytes) else {
            return Err(ParquetError::General("a page is shorter than its levels".to_owned()));
        };
        let mut page = plain.to_vec();
        // A page of nulls may have no stream at all.
        if compressed.is_empty() {
            return Ok(page.into());
        }
        let decoder: Box<dyn Read> = match self.codec {
            StreamCodec::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(compressed)),
            StreamCodec::Brotli => Box::new(brotli::Decompressor::new(compressed, BROTLI_BUFFER_BYTES)),
        };
        decoder.take(self.max_page_bytes + 1).read_to_end(&mut page)?;
        if page.len() as u64 > self.max_page_bytes {
            let message = format!("a page has more than {} bytes; write smaller pages", self.max_page_bytes);
            return Err(ParquetError::General(message));
        }
        page.shrink_to_fit();
        Ok(page.into())
    }
}

impl Iterator for DecompressedPages {
    type Item = Result<Page, ParquetError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for DecompressedPages {
    fn get_next_page(&mut self) -> Result<Option<Page>, ParquetError> {
        let Some(mut page) = self.stored_pages.get_next_page()? else { return Ok(None) };
        match &mut page {
            Page::DictionaryPage { buf, .. } | Page::DataPage { buf, .. } => *buf = self.decompress(buf, 0)?,
            Page::DataPageV2 { is_compressed: false, .. } => {}
            Page::DataPageV2 { buf, def_levels_byte_len, rep_levels_byte_len, .. } => {
                let level_bytes = *def_levels_byte_len as usize + *rep_levels_byte_len as usize;
                *buf = self.decompress(buf, level_bytes)?;
            }
        }
        Ok(Some(page))
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>, ParquetError> {
        self.stored_pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<(), ParquetError> {
        self.stored_pages.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool, ParquetError> {
        self.stored_pages.at_record_boundary()
    }
}
