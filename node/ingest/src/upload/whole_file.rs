//! Limits on the files that cannot be read from the middle, and that every request therefore carries whole: compressed
//! files, workbooks, archives, and those in which an item takes several rows.

use crate::error::IngestError;
use crate::file::FileFormat;
use bytes::Bytes;
use docent_api::uploads::{MAX_CHUNK_BYTES, UploadedFile};
use docent_types::{Error, Result};
use docent_unpack::{Contents, PackedFile, UnpackLimits};
use std::io::{ErrorKind, Read};

/// The most text that a node takes out of a compressed file.
pub const MAX_DECOMPRESSED_BYTES: usize = UnpackLimits::UPLOAD.max_output_bytes as usize;
/// The limit on a node's memory for what the rows of one file need from each other.
pub const MAX_UPLOAD_INDEX_BYTES: usize = 64 << 20;
/// These limits bound the time of one pass over a file. Short rows are filled up, so they cost as much as full ones.
const MAX_LINES: usize = 1_000_000;
const MAX_CELLS: usize = 100_000_000;

/// Returns true for the start of a file that is compressed: gzip, zstd, a zip archive or a workbook.
pub fn is_compressed(head: &[u8]) -> bool {
    FileFormat::from_magic_bytes(head).is_compressed()
}

/// Returns the text of a compressed file that has `size_bytes` and starts with `data`. Of a workbook or an
/// archive, that is the text of `part` or else of the first one, and the list of its contents is returned too.
pub(super) fn decompress(name: &str, data: &[u8], size_bytes: u64, part: Option<&str>) -> Result<(Bytes, Contents)> {
    let too_large = || {
        let message = format!(
            "{name} is too large: a compressed file or a workbook may have {} MiB, and {} MiB as text; upload it as \
             plain CSV, or use `docent import`",
            MAX_CHUNK_BYTES >> 20,
            MAX_DECOMPRESSED_BYTES >> 20
        );
        Error::invalid("file", message)
    };
    if data.len() as u64 != size_bytes {
        return Err(too_large());
    }
    let mut text = Vec::new();
    if docent_unpack::is_packed(data) {
        let contents =
            docent_unpack::unpack(PackedFile::Bytes(data), UnpackLimits::UPLOAD, &mut text).map_err(|error| {
                let hint =
                    if error.kind() == ErrorKind::FileTooLarge { "; `docent import` has higher limits" } else { "" };
                Error::invalid("file", format!("{name} cannot be unpacked: {error}{hint}"))
            })?;
        let Some(chosen) = contents.parts.iter().find(|candidate| part.is_none_or(|part| part == candidate.name))
        else {
            return Err(Error::invalid("options.part", format!("{name} has no such sheet or file")));
        };
        let text = Bytes::from(text).slice(chosen.bytes.start as usize..chosen.bytes.end as usize);
        return Ok((text, contents));
    }
    open_decoder(data)
        .and_then(|decoder| decoder.take(MAX_DECOMPRESSED_BYTES as u64 + 1).read_to_end(&mut text))
        .map_err(|error| Error::invalid("file", format!("{name} cannot be unpacked: {error}")))?;
    if text.len() > MAX_DECOMPRESSED_BYTES {
        return Err(too_large());
    }
    Ok((text.into(), Contents::default()))
}

fn open_decoder(data: &[u8]) -> std::io::Result<Box<dyn Read + '_>> {
    if FileFormat::from_magic_bytes(data) == FileFormat::Gzip {
        return Ok(Box::new(flate2::bufread::MultiGzDecoder::new(data)));
    }
    let mut decoder = zstd::stream::read::Decoder::with_buffer(data)?;
    // A frame chooses the size of its window, which must fit into the memory that is reserved for the rows.
    decoder.window_log_max(MAX_DECOMPRESSED_BYTES.ilog2())?;
    Ok(Box::new(decoder))
}

/// Returns the error for a file of items that does not fit into a request. Its field tells a client to compress it.
pub(super) fn too_large_error(file: &UploadedFile) -> Error {
    let message = format!(
        "{} must be read whole, because its items span several lines. Such an upload may have {} MiB, if gzip \
         compresses it to {} MiB; export some categories at a time, or use `docent import`",
        file.name,
        MAX_DECOMPRESSED_BYTES >> 20,
        MAX_CHUNK_BYTES >> 20
    );
    Error::invalid("file.size_bytes", message)
}

/// Checks that one request can afford to read all of a table.
pub(super) fn check_line_count(text: &[u8], column_count: usize) -> Result<(), IngestError> {
    let max_lines = MAX_LINES.min(MAX_CELLS / column_count.max(1));
    if text.split(|byte| *byte == b'\n').count() > max_lines {
        return Err(IngestError::unreadable(format!(
            "the file must be read whole, and has more than {max_lines} lines"
        ))
        .with_hint("import it with `docent import`"));
    }
    Ok(())
}
