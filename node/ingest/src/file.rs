//! Opens an input file: detects its compression, decodes its text, and rejects unsupported formats by name.

use crate::column_formats::UploadFormats;
use crate::error::{IngestError, Result};
use crate::file_system::{InputPath, PathKind, RandomAccessFile};
use crate::lines::LineReader;
use bytes::{Buf, Bytes};
use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The size of the read buffers.
const BUFFER_BYTES: usize = 1 << 18;
/// The number of bytes at the start of a file that tell its format.
const MAGIC_BYTES: usize = 4;

/// A column whose value is the same for a whole file, and is stored in the name of a folder or in a table's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionColumn {
    pub name: String,
    pub value: Option<String>,
}

/// A regular file that holds text, compressed text or Parquet, or a chunk of an uploaded text file.
#[derive(Clone, Debug)]
pub struct InputFile {
    path: InputPath,
    name: String,
    size_bytes: u64,
    modified_ms: i64,
    format: FileFormat,
    encoding: Option<&'static Encoding>,
    partition: Vec<PartitionColumn>,
    /// The name of the workbook or archive of which this is a part.
    pub container: Option<String>,
    /// Bytes of the file that were read so far.
    bytes_read: Arc<AtomicU64>,
    lines_read: Arc<AtomicU64>,
    /// If set, this is read instead of the file at `path`.
    chunk: Option<UploadedChunk>,
    /// Set for an upload, whose chunks share what its start has settled.
    pub(crate) upload_formats: Option<UploadFormats>,
}

/// The bytes of a chunk that are still to be read.
#[derive(Clone, Debug)]
struct UploadedChunk {
    bytes: Bytes,
    /// Whether the file ends with this chunk. If not, reading past its end fails.
    is_last: bool,
}

impl Read for UploadedChunk {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.bytes.is_empty() && !self.is_last {
            return Err(std::io::Error::other("a row is longer than the uploaded part; use `docent import`"));
        }
        (&mut self.bytes).reader().read(buffer)
    }
}

/// The compression or container format, detected from the first bytes and not from the file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileFormat {
    Plain,
    Gzip,
    Zstd,
    /// Not text: each row is read as a JSON object.
    Parquet,
    /// A workbook or a zip archive, whose parts are read once they are unpacked.
    Packed,
}

impl FileFormat {
    pub(crate) fn from_magic_bytes(head: &[u8]) -> FileFormat {
        match &head[..head.len().min(MAGIC_BYTES)] {
            [0x1f, 0x8b, ..] => FileFormat::Gzip,
            // The second pattern is a skippable frame, with which the files of pzstd begin.
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => FileFormat::Zstd,
            b"PAR1" => FileFormat::Parquet,
            magic if docent_unpack::is_packed(magic) => FileFormat::Packed,
            _ => FileFormat::Plain,
        }
    }

    pub(crate) fn is_compressed(self) -> bool {
        matches!(self, FileFormat::Gzip | FileFormat::Zstd | FileFormat::Packed)
    }
}

/// The magic bytes, description and hint for formats that people often try to import.
const UNSUPPORTED_FORMATS: [(&[u8], &str, &str); 3] = [
    (b"BZh", "compressed with bzip2", "unpack it first: bunzip2; .gz and .zst files need no unpacking"),
    (&[0xfd, b'7', b'z', b'X'], "compressed with xz", "unpack it first: unxz; .gz and .zst files need no unpacking"),
    (b"SQLi", "an SQLite database", "query it as a local file: docent import FILE --sql 'SELECT ...'"),
];

impl InputFile {
    /// Like [`InputFile::open_at`], for a file on this machine.
    pub fn open(path: &Path) -> Result<InputFile> {
        InputFile::open_at(&InputPath::local(path))
    }

    /// Inspects a file and detects its format from the first bytes.
    ///
    /// # Errors
    /// The file cannot be read, is empty, or has an unsupported format.
    pub fn open_at(path: &InputPath) -> Result<InputFile> {
        let input = InputFile::open_or_empty(path)?;
        if input.size_bytes == 0 {
            return Err(IngestError::unreadable(format!("{path} is empty")));
        }
        Ok(input)
    }

    /// Like [`InputFile::open_at`], but accepts an empty file as one without records.
    ///
    /// # Errors
    /// The file cannot be read, or has an unsupported format.
    pub fn open_or_empty(path: &InputPath) -> Result<InputFile> {
        let (size_bytes, modified_ms) = match path.kind()? {
            PathKind::File { size_bytes, modified_ms } => (size_bytes, modified_ms),
            PathKind::Folder => return Err(IngestError::invalid_options(format!("{path} is a directory, not a file"))),
            PathKind::Special => {
                return Err(IngestError::invalid_options(format!("{path} is not a regular file"))
                    .with_hint("write the data to a file first; .gz and .zst files need no unpacking"));
            }
        };
        let mut magic = Vec::new();
        let read = path.open().and_then(|file| file.take(MAGIC_BYTES as u64).read_to_end(&mut magic));
        read.map_err(|error| path.read_error(&error))?;
        InputFile::new(path.clone(), &magic, size_bytes, modified_ms)
    }

    /// Describes a file that starts with `head`, unless its format is not supported.
    fn new(path: InputPath, head: &[u8], size_bytes: u64, modified_ms: i64) -> Result<InputFile> {
        if let Some((_, description, hint)) = UNSUPPORTED_FORMATS.iter().find(|(magic, ..)| head.starts_with(magic)) {
            return Err(IngestError::unreadable(format!("{path} is {description}")).with_hint(*hint));
        }
        Ok(InputFile {
            name: path.to_string(),
            path,
            size_bytes,
            modified_ms,
            format: FileFormat::from_magic_bytes(head),
            encoding: None,
            partition: Vec::new(),
            container: None,
            bytes_read: Arc::default(),
            lines_read: Arc::default(),
            upload_formats: None,
            chunk: None,
        })
    }

    /// Creates an input of bytes in memory. Unless `is_last` is set, more of the file follows them.
    ///
    /// # Errors
    /// The bytes are not plain text.
    pub(crate) fn from_chunk(name: &str, modified_ms: i64, bytes: Bytes, is_last: bool) -> Result<InputFile> {
        let input = InputFile::new(InputPath::local(name), &bytes, bytes.len() as u64, modified_ms)?;
        if input.is_compressed() {
            return Err(IngestError::unreadable(format!("{name} is compressed twice")).with_hint("unpack it"));
        }
        // A crafted file can make the Parquet library overflow its stack, which would end the node.
        if input.is_parquet() {
            return Err(IngestError::unreadable(format!("{name} is a Parquet file, which a node does not decode"))
                .with_hint("send its rows as JSON Lines, or use the console, the Python client or `docent import`"));
        }
        Ok(InputFile { chunk: Some(UploadedChunk { bytes, is_last }), ..input })
    }

    /// Sets the text encoding. UTF-8, and UTF-16 with a byte order mark, are recognized without it.
    #[must_use]
    pub fn with_encoding(self, encoding: Option<&'static Encoding>) -> InputFile {
        InputFile { encoding: encoding.or(self.encoding), ..self }
    }

    /// Sets the partition columns, which are added to every record that does not have them.
    #[must_use]
    pub fn with_partition(self, partition: Vec<PartitionColumn>) -> InputFile {
        InputFile { partition, ..self }
    }

    /// Returns a copy that can be read without changing the position of this one.
    pub(crate) fn detached(&self) -> InputFile {
        InputFile { bytes_read: Arc::default(), lines_read: Arc::default(), ..self.clone() }
    }

    /// Returns the text encoding, if one was set.
    pub(crate) fn encoding(&self) -> Option<&'static Encoding> {
        self.encoding
    }

    pub fn partition(&self) -> &[PartitionColumn] {
        &self.partition
    }

    /// Returns the file's path, which is a URL for a file in a bucket.
    pub fn path(&self) -> &Path {
        self.path.as_path()
    }

    pub(crate) fn open_random_access(&self) -> Result<Arc<dyn RandomAccessFile>> {
        self.path.open_random_access().map_err(|error| self.path.read_error(&error))
    }

    /// Records the progress of a reader that does not use [`InputFile::lines`].
    pub(crate) fn set_position(&self, bytes: u64) {
        self.bytes_read.store(bytes, Relaxed);
    }

    /// Returns a reader of the file's lines from the start, decompressed and converted to UTF-8.
    ///
    /// # Errors
    /// The file cannot be opened, or is a Parquet file.
    pub fn lines(&self) -> Result<LineReader> {
        self.bytes_read.store(0, Relaxed);
        if self.format == FileFormat::Parquet {
            return Err(IngestError::invalid_options(format!("{} is a parquet file", self.name))
                .with_hint("import it with `docent import jsonl`: its columns are read as keys"));
        }
        let decompressed = self.open_decompressed().map_err(|error| self.path.read_error(&error))?;
        // UTF-8 is passed through undecoded, so that an invalid byte rejects its line instead of being replaced.
        let encoding = self.encoding.filter(|encoding| *encoding != encoding_rs::UTF_8);
        let text = DecodeReaderBytesBuilder::new().encoding(encoding).utf8_passthru(true).build(decompressed);
        let lines = LineReader::new(Box::new(BufReader::with_capacity(BUFFER_BYTES, text)));
        Ok(lines.with_counter(self.lines_read.clone()))
    }

    /// Returns the start of the text, without white space before it. A failure is left to the reader of the rows, which
    /// reports it after those that precede it.
    pub(crate) fn read_head(&self, max_bytes: u64) -> Result<String> {
        let mut head = Vec::new();
        let _ = self.lines()?.into_text().take(max_bytes).read_to_end(&mut head);
        Ok(String::from_utf8_lossy(&head).trim_start_matches('\u{feff}').trim_start().to_owned())
    }

    fn open_decompressed(&self) -> std::io::Result<Box<dyn Read + Send>> {
        if let Some(chunk) = &self.chunk {
            return Ok(Box::new(chunk.clone()));
        }
        let file = CountingReader { file: self.path.open()?, bytes_read: self.bytes_read.clone() };
        let file = BufReader::with_capacity(BUFFER_BYTES, file);
        let decompressed: Box<dyn Read + Send> = match self.format {
            FileFormat::Plain | FileFormat::Parquet => Box::new(file),
            FileFormat::Packed => return Err(std::io::Error::other("it is a workbook or an archive; unpack it")),
            FileFormat::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
            FileFormat::Zstd => Box::new(zstd::stream::read::Decoder::with_buffer(file)?),
        };
        Ok(decompressed)
    }

    /// Returns true if a node reads this input, which can spare less memory than the command.
    pub(crate) fn is_uploaded(&self) -> bool {
        self.chunk.is_some()
    }

    /// Returns true for a file that is compressed as a whole.
    pub(crate) fn is_compressed(&self) -> bool {
        self.format.is_compressed()
    }

    /// Returns the path of a workbook or a zip archive, and `None` for any other file.
    pub fn packed_path(&self) -> Option<&InputPath> {
        (self.format == FileFormat::Packed).then_some(&self.path)
    }

    /// Returns true for a Parquet file, which has rows and no lines.
    pub fn is_parquet(&self) -> bool {
        self.format == FileFormat::Parquet
    }

    /// Returns the path as the user wrote it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the file's size as it is stored.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the number of stored bytes that have been read so far.
    pub fn position(&self) -> u64 {
        self.bytes_read.load(Relaxed)
    }

    /// Returns the number of lines that the latest reader of [`InputFile::lines`] has returned.
    pub(crate) fn lines_read(&self) -> u64 {
        self.lines_read.load(Relaxed)
    }

    /// Returns the file's modification time, which is the default for events without a timestamp.
    pub fn modified_ms(&self) -> i64 {
        self.modified_ms
    }
}

/// A file that counts the bytes read from it, for progress reports.
struct CountingReader {
    file: Box<dyn Read + Send>,
    bytes_read: Arc<AtomicU64>,
}

impl Read for CountingReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.file.read(buffer)?;
        self.bytes_read.fetch_add(read as u64, Relaxed);
        Ok(read)
    }
}

/// Looks up an encoding by its label in HTML and HTTP, such as `latin1`.
///
/// # Errors
/// The label is unknown.
pub fn parse_encoding(text: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label(text.as_bytes()).ok_or_else(|| {
        format!("{text:?} is not a known encoding; common ones are utf-8, latin1, windows-1251, shift_jis, gbk")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::path::PathBuf;

    fn temp_file(bytes: &[u8]) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, bytes).unwrap();
        (dir, path)
    }

    fn first_line(bytes: &[u8], encoding: Option<&str>) -> String {
        let (_dir, path) = temp_file(bytes);
        let input = InputFile::open(&path).unwrap().with_encoding(encoding.map(|name| parse_encoding(name).unwrap()));
        let line = input.lines().unwrap().next_line().unwrap().unwrap();
        assert_eq!(input.position(), input.size_bytes());
        line.text().unwrap().to_owned()
    }

    #[test]
    fn the_error_for_an_empty_or_unsupported_file_names_the_cause() {
        for (bytes, message) in [(&b""[..], "is empty"), (b"BZh9", "bzip2")] {
            let (_dir, path) = temp_file(bytes);
            let failure = InputFile::open(&path).unwrap_err();
            assert!(failure.to_string().contains(message), "{failure}");
        }
    }

    #[test]
    fn a_missing_file_and_a_directory_are_rejected() {
        assert!(InputFile::open(Path::new("/nowhere/at/all")).unwrap_err().to_string().contains("/nowhere/at/all"));
        assert!(InputFile::open(Path::new("/tmp")).unwrap_err().to_string().contains("directory"));
    }

    #[test]
    fn compressed_files_are_decompressed() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all("u,i\n".as_bytes()).unwrap();
        assert_eq!(first_line(&gzip.finish().unwrap(), None), "u,i");
        assert_eq!(first_line(&zstd::encode_all(&b"u,i\n"[..], 1).unwrap(), None), "u,i");
    }

    #[test]
    fn a_compressed_file_that_is_truncated_anywhere_is_an_error() {
        let text: String = (0..40).map(|number| format!("user{number},item{}\n", number * 7)).collect();
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text.as_bytes()).unwrap();
        for packed in [gzip.finish().unwrap(), zstd::encode_all(text.as_bytes(), 1).unwrap()] {
            for length in 4..packed.len() {
                // Every other case also passes through the text decoder, which must not hide the error.
                let encoding = if length % 2 == 0 { None } else { Some(encoding_rs::WINDOWS_1252) };
                let (_dir, path) = temp_file(&packed[..length]);
                let mut lines = InputFile::open(&path).unwrap().with_encoding(encoding).lines().unwrap();
                let has_error = std::iter::from_fn(|| lines.next_line().transpose()).any(|line| line.is_err());
                assert!(has_error, "a file truncated to {length} of {} bytes was read without an error", packed.len());
            }
        }
    }

    #[test]
    fn other_encodings_are_converted_to_utf8() {
        assert_eq!(first_line(b"M\xfcller\n", Some("latin1")), "M\u{fc}ller");
        let utf16: Vec<u8> = "\u{feff}M\u{fc}ller\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(first_line(&utf16, None), "M\u{fc}ller");
        assert!(parse_encoding("martian").is_err());
    }
}
