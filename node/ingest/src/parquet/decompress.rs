//! Decompresses the pages of gzip and Brotli columns up to a size limit.
//!
//! The library decodes such a stream to its end before it compares the size with the page's header, so the limit on
//! that header does not bound the memory.

use super::pages::process_pages;
use parquet::basic::Compression;
use parquet::column::page::{Page, PageReader};
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::ChunkReader;
use parquet::file::serialized_reader::SerializedPageReader;
use std::io::Read;
use std::sync::Arc;

const BROTLI_BUFFER_BYTES: usize = 64 << 10;

/// Opens the decompressed pages of one column of a row group with `row_count` rows.
pub(super) fn open_pages<R: ChunkReader + 'static>(
    file: Arc<R>,
    column: &ColumnChunkMetaData,
    row_count: usize,
    max_page_bytes: u64,
) -> Result<Box<dyn PageReader>, ParquetError> {
    let codec = column.compression();
    if !matches!(codec, Compression::GZIP(_) | Compression::BROTLI(_)) {
        return Ok(Box::new(SerializedPageReader::new(file, column, row_count, None)?));
    }
    // The library hands out the pages as they are stored if it is told that they are not compressed.
    let stored_column = column.clone().into_builder().set_compression(Compression::UNCOMPRESSED).build()?;
    let stored_pages = Box::new(SerializedPageReader::new(file, &stored_column, row_count, None)?);
    Ok(process_pages(stored_pages, move |page| decompress(page, codec, max_page_bytes)))
}

fn decompress(page: &mut Page, codec: Compression, max_page_bytes: u64) -> Result<(), ParquetError> {
    // The levels of the second format are not compressed.
    let (buffer, plain_bytes) = match page {
        Page::DictionaryPage { buf, .. } | Page::DataPage { buf, .. } => (buf, 0),
        Page::DataPageV2 { is_compressed: false, .. } => return Ok(()),
        Page::DataPageV2 { buf, def_levels_byte_len, rep_levels_byte_len, .. } => {
            (buf, *def_levels_byte_len as usize + *rep_levels_byte_len as usize)
        }
    };
    let Some((plain, compressed)) = buffer.split_at_checked(plain_bytes) else {
        return Err(ParquetError::General("a page is shorter than its levels".to_owned()));
    };
    // A page of nulls may have no stream at all.
    if compressed.is_empty() {
        return Ok(());
    }
    let decoder: Box<dyn Read> = match codec {
        Compression::GZIP(_) => Box::new(flate2::bufread::MultiGzDecoder::new(compressed)),
        _ => Box::new(brotli::Decompressor::new(compressed, BROTLI_BUFFER_BYTES)),
    };
    let mut bytes = plain.to_vec();
    decoder.take(max_page_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_page_bytes {
        return Err(ParquetError::General(format!("a page has more than {max_page_bytes} bytes; write smaller pages")));
    }
    bytes.shrink_to_fit();
    *buffer = bytes.into();
    Ok(())
}
