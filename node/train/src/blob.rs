//! Streams large byte strings (blobs) between workers.
//!
//! The sender describes a blob as [`BlobContent`] and produces it one page at a time. The receiver reads it with
//! retries, and resumes a broken stream at the offset that it had reached.
use crate::{
    TrainError,
    message::{BlobStream, MAX_PAGE_BYTES},
};
use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};
use std::{ops::Range, sync::Arc, time::Duration};
use zerocopy::IntoBytes;

/// The largest blob that a worker accepts: 16 GiB, far more than fits in a training worker's memory.
const MAX_BLOB_BYTES: u64 = 16 << 30;
/// The maximum memory that is allocated for a blob's announced length before its bytes arrive: 64 MiB.
pub const MAX_PREALLOCATED_BYTES: usize = 64 << 20;
const MAX_ATTEMPTS: u32 = 4;

/// Appends the encoding of a range of a blob's rows to a buffer.
type RowPacker = Box<dyn Fn(Range<usize>, &mut Vec<u8>) -> Result<(), TrainError> + Send + Sync>;

/// The data behind a blob, in a form that can be sent without building the whole blob in memory.
pub enum BlobContent {
    /// Existing buffers, sent one after another.
    Chunks(Vec<Bytes>),
    /// Fixed-size rows that are encoded one page at a time as they are sent.
    Rows { count: usize, row_bytes: usize, pack: RowPacker },
    /// The rows of `table` whose indexes are in `list`, in that order.
    Table { table: Bytes, row_bytes: usize, list: Arc<Vec<u32>> },
}

/// Lets [`Bytes`] share ownership of a table of floats.
struct SharedRows(Arc<Vec<f32>>);

impl AsRef<[u8]> for SharedRows {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Returns a view of `rows` as bytes, without copying them.
pub fn rows_as_bytes(rows: Arc<Vec<f32>>) -> Bytes {
    Bytes::from_owner(SharedRows(rows))
}

impl From<Bytes> for BlobContent {
    fn from(bytes: Bytes) -> Self {
        Self::Chunks(vec![bytes])
    }
}

impl BlobContent {
    /// Creates a blob of `count` rows of `row_bytes` each. `push(index, buffer)` must append the row at `index`.
    pub fn from_rows(
        count: usize,
        row_bytes: usize,
        push: impl Fn(usize, &mut Vec<u8>) + Send + Sync + 'static,
    ) -> Self {
        let pack = move |rows: Range<usize>, bytes: &mut Vec<u8>| {
            rows.for_each(|row| push(row, bytes));
            Ok(())
        };
        Self::Rows { count, row_bytes, pack: Box::new(pack) }
    }

    /// Creates a blob of the rows whose indexes are in `list`, each of `dim` values. An index beyond the table gives a
    /// row of zeros.
    pub fn from_table(rows: Arc<Vec<f32>>, dim: usize, list: Arc<Vec<u32>>) -> Self {
        Self::Table { table: rows_as_bytes(rows), row_bytes: dim * size_of::<f32>(), list }
    }

    fn len(&self) -> usize {
        match self {
            Self::Chunks(chunks) => chunks.iter().map(Bytes::len).sum(),
            Self::Rows { count, row_bytes, .. } => count * row_bytes,
            Self::Table { list, row_bytes, .. } => list.len() * row_bytes,
        }
    }

    /// Returns the page that starts at byte `offset`.
    fn page(&self, offset: usize) -> Result<Bytes, TrainError> {
        match self {
            Self::Chunks(chunks) => Ok(page_from_chunks(chunks, offset, MAX_PAGE_BYTES.min(self.len() - offset))),
            Self::Rows { count, row_bytes, pack } => {
                let first = offset / row_bytes;
                let end = (*count).min(first + (MAX_PAGE_BYTES / row_bytes).max(1));
                let mut bytes = Vec::with_capacity((end - first) * row_bytes);
                pack(first..end, &mut bytes)?;
                Ok(Bytes::from(bytes).slice(offset % row_bytes..))
            }
            Self::Table { table, row_bytes, list } => {
                Ok(table_page(table, *row_bytes, &list[offset / row_bytes..]).slice(offset % row_bytes..))
            }
        }
    }

    /// Returns the whole blob for a local reader, without copying buffers that already exist.
    pub fn into_chunks(self) -> Result<Vec<Bytes>, TrainError> {
        match self {
            Self::Chunks(chunks) => Ok(chunks),
            content => Ok(vec![content.into_bytes()?]),
        }
    }

    /// Returns the whole blob as one buffer, for a local reader.
    pub fn into_bytes(self) -> Result<Bytes, TrainError> {
        match self {
            Self::Chunks(chunks) => Ok(page_from_chunks(&chunks, 0, chunks.iter().map(Bytes::len).sum())),
            Self::Rows { count, row_bytes, pack } => {
                let mut bytes = Vec::with_capacity(count * row_bytes);
                pack(0..count, &mut bytes)?;
                Ok(bytes.into())
            }
            Self::Table { table, row_bytes, list } => {
                let mut bytes = Vec::with_capacity(list.len() * row_bytes);
                list.iter().for_each(|row| push_row(&table, row_bytes, *row, &mut bytes));
                Ok(bytes.into())
            }
        }
    }

    /// Streams pages from `offset`. Holds at most one page besides the source, and releases the source with the last
    /// page.
    pub(crate) fn into_stream(self, offset: u64) -> Result<BlobStream, TrainError> {
        let len = self.len();
        let start = usize::try_from(offset).ok().filter(|start| *start <= len);
        let start =
            start.ok_or_else(|| TrainError::Invalid(format!("offset {offset} is beyond the blob's {len} bytes")))?;

        // The first page is built eagerly, so that a bad request fails the call instead of the stream.
        let first_page = self.page(start)?;
        let next_offset = start + first_page.len();
        let remaining = (next_offset < len).then_some((self, next_offset));
        let later_pages = stream::unfold(remaining, |remaining| async move {
            let (content, offset) = remaining?;
            let page = content.page(offset);
            let next_offset = offset + page.as_ref().map_or(0, Bytes::len);
            let has_more = offset < next_offset && next_offset < content.len();
            Some((page, has_more.then_some((content, next_offset))))
        });
        let first_page = stream::iter((!first_page.is_empty()).then_some(Ok(first_page)));
        Ok(BlobStream { size_bytes: (len - start) as u64, pages: first_page.chain(later_pages).boxed() })
    }
}

/// Returns `len` bytes of the concatenated `chunks`, starting at `offset`. Copies only if they span several chunks.
fn page_from_chunks(chunks: &[Bytes], mut offset: usize, len: usize) -> Bytes {
    let mut page = Vec::new();
    for chunk in chunks {
        if offset >= chunk.len() {
            offset -= chunk.len();
            continue;
        }
        let range = offset..chunk.len().min(offset + len - page.len());
        if range.len() == len {
            return chunk.slice(range);
        }
        page.reserve_exact(len - page.len());
        page.extend_from_slice(&chunk[range]);
        offset = 0;
        if page.len() == len {
            break;
        }
    }
    page.into()
}

/// Appends one row of `table` to `bytes`, or zeros if the row is beyond the table.
fn push_row(table: &[u8], row_bytes: usize, row: u32, bytes: &mut Vec<u8>) {
    match table.get((row as usize).saturating_mul(row_bytes)..).and_then(|rest| rest.get(..row_bytes)) {
        Some(row) => bytes.extend_from_slice(row),
        None => bytes.resize(bytes.len() + row_bytes, 0),
    }
}

/// Returns one page of the first rows in `list`. Consecutive rows are sliced from the table; others are copied.
///
/// The page is always filled, because the overhead of an extra page exceeds the cost of the copy.
fn table_page(table: &Bytes, row_bytes: usize, list: &[u32]) -> Bytes {
    let list = &list[..list.len().min((MAX_PAGE_BYTES / row_bytes).max(1))];
    let are_consecutive = list.windows(2).all(|pair| pair[0].checked_add(1) == Some(pair[1]));
    let start = list.first().map_or(0, |row| *row as usize * row_bytes);
    let end = start + list.len() * row_bytes;
    if are_consecutive && end <= table.len() {
        return table.slice(start..end);
    }
    let mut bytes = Vec::with_capacity(list.len() * row_bytes);
    list.iter().for_each(|row| push_row(table, row_bytes, *row, &mut bytes));
    bytes.into()
}

/// Concatenates the chunks of a blob as they arrive. A blob that arrives as a single chunk is not copied.
#[derive(Default)]
struct BlobAssembler {
    first_chunk: Bytes,
    /// Empty until a second chunk arrives.
    buffer: Vec<u8>,
}

impl BlobAssembler {
    /// Appends the next chunk of a blob of `total_bytes`.
    fn push(&mut self, total_bytes: u64, chunk: Bytes) {
        if self.buffer.is_empty() && self.first_chunk.is_empty() {
            self.first_chunk = chunk;
            return;
        }
        if self.buffer.is_empty() {
            self.buffer.reserve_exact(MAX_PREALLOCATED_BYTES.min(total_bytes as usize));
            self.buffer.extend_from_slice(&std::mem::take(&mut self.first_chunk));
        }
        self.buffer.extend_from_slice(&chunk);
    }

    fn into_blob(self) -> Bytes {
        if self.buffer.is_empty() { self.first_chunk } else { self.buffer.into() }
    }
}

/// Reads a whole blob from `node`. `open(offset)` opens a stream that starts at that byte.
pub(crate) async fn fetch<F>(node: u64, open: impl FnMut(u64) -> F) -> Result<Bytes, TrainError>
where
    F: Future<Output = Result<BlobStream, TrainError>>,
{
    let mut assembler = BlobAssembler::default();
    fetch_chunks(node, 1, open, |_, total_bytes, chunk| {
        assembler.push(total_bytes, chunk);
        Ok(())
    })
    .await?;
    Ok(assembler.into_blob())
}

/// Streams a blob of fixed-size records from `node` and returns its length in bytes.
///
/// `consume(offset, total_bytes, chunk)` is called in order, and each chunk contains only whole records. A broken
/// stream is reopened at the first incomplete record. The read fails after a few attempts in a row that make no
/// progress.
pub(crate) async fn fetch_chunks<F>(
    node: u64,
    record_bytes: usize,
    mut open: impl FnMut(u64) -> F,
    mut consume: impl FnMut(u64, u64, Bytes) -> Result<(), TrainError>,
) -> Result<u64, TrainError>
where
    F: Future<Output = Result<BlobStream, TrainError>>,
{
    let mut offset = 0;
    let mut attempt = 1;
    loop {
        let previous_offset = offset;
        let error = match read_records_from_stream(node, record_bytes, open(offset), &mut offset, &mut consume).await {
            Err(error) if error.is_retryable() => error,
            outcome => return outcome,
        };
        attempt = if offset > previous_offset { 1 } else { attempt + 1 };
        back_off(error, attempt).await?;
    }
}

/// Makes one attempt of [`fetch_chunks`]: opens a stream at `offset`, passes its records to `consume`, and returns the
/// blob's length.
///
/// The stream's pages can end in the middle of a record, but `consume` receives only whole records. `offset` is
/// advanced past each of them, so that after an error it tells where the next attempt must start.
async fn read_records_from_stream(
    node: u64,
    record_bytes: usize,
    open: impl Future<Output = Result<BlobStream, TrainError>>,
    offset: &mut u64,
    consume: &mut impl FnMut(u64, u64, Bytes) -> Result<(), TrainError>,
) -> Result<u64, TrainError> {
    let malformed = |reason: &str| TrainError::Malformed { node, reason: reason.to_owned() };
    let BlobStream { size_bytes, mut pages } = open.await?;
    let total_bytes = offset.checked_add(size_bytes).filter(|total| *total <= MAX_BLOB_BYTES);
    let total_bytes = total_bytes.ok_or_else(|| malformed("the announced size of a blob is too large"))?;
    let mut partial_record = BytesMut::new();
    while let Some(page) = pages.next().await {
        let mut page = match page {
            // An error after the last byte does not matter.
            Err(_) if *offset == total_bytes => break,
            page => page?,
        };
        if page.len() as u64 + partial_record.len() as u64 > total_bytes - *offset {
            return Err(malformed("a blob is longer than its announced size"));
        }
        // Only a record that spans two pages is copied. All others are passed on as slices of their page.
        if !partial_record.is_empty() {
            let missing_bytes = record_bytes - partial_record.len();
            let continuation = page.split_to(missing_bytes.min(page.len()));
            partial_record.extend_from_slice(&continuation);
        }
        if partial_record.len() == record_bytes {
            consume(*offset, total_bytes, partial_record.split().freeze())?;
            *offset += record_bytes as u64;
        }
        let whole_records = page.split_to(page.len() - page.len() % record_bytes);
        if whole_records.has_remaining() {
            let chunk_offset = *offset;
            *offset += whole_records.len() as u64;
            consume(chunk_offset, total_bytes, whole_records)?;
        }
        // What is left of the page is the beginning of the next record.
        partial_record.extend_from_slice(&page);
    }
    if *offset == total_bytes { Ok(total_bytes) } else { Err(malformed("a blob is shorter than its announced size")) }
}

/// Retries a call a few times, with backoff, as long as it fails with a retryable error.
pub(crate) async fn retry<T, F>(mut call: impl FnMut() -> F) -> Result<T, TrainError>
where
    F: Future<Output = Result<T, TrainError>>,
{
    let mut attempt = 1;
    loop {
        let error = match call().await {
            Err(error) if error.is_retryable() => error,
            outcome => return outcome,
        };
        attempt += 1;
        back_off(error, attempt).await?;
    }
}

/// Sleeps before attempt number `attempt`, or returns `error` if no attempts are left.
async fn back_off(error: TrainError, attempt: u32) -> Result<(), TrainError> {
    if attempt > MAX_ATTEMPTS {
        return Err(error);
    }
    tracing::debug!(%error, attempt, "retrying a training call");
    let wait = Duration::from_millis(20) * 5u32.pow(attempt.saturating_sub(2));
    tokio::time::sleep(wait).await; // No event signals that a peer is reachable again.
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    const BLOB: &[u8] = b"0123456789";

    fn broken() -> TrainError {
        TrainError::Peer { node: 7, reason: "broken".into() }
    }

    /// Returns a stream that announces `bytes` bytes and delivers `chunks`.
    fn blob_stream(bytes: usize, chunks: Vec<Result<&'static [u8], TrainError>>) -> BlobStream {
        let pages = chunks.into_iter().map(|chunk| chunk.map(Bytes::from_static)).collect::<Vec<_>>();
        BlobStream { size_bytes: bytes as u64, pages: stream::iter(pages).boxed() }
    }

    /// Reads a blob in two-byte units. Returns the bytes and the offsets at which streams were opened.
    async fn read_records(
        open: impl Fn(usize) -> Result<BlobStream, TrainError>,
    ) -> (Result<Vec<u8>, TrainError>, Vec<u64>) {
        let opened_offsets = RefCell::new(Vec::new());
        let mut received = Vec::new();
        let call = |offset: u64| {
            opened_offsets.borrow_mut().push(offset);
            let opened = open(offset as usize);
            async move { opened }
        };
        let take = |offset: u64, total: u64, bytes: Bytes| {
            assert_eq!((offset, total, bytes.len() % 2), (received.len() as u64, 10, 0));
            received.extend_from_slice(&bytes);
            Ok(())
        };
        let outcome = fetch_chunks(7, 2, call, take).await;
        (outcome.map(|total| assert_eq!(total, 10)).map(|()| received), opened_offsets.into_inner())
    }

    #[tokio::test]
    async fn records_arrive_whole_wherever_pages_are_split() {
        for chunk in 1..=10 {
            let (received, _) = read_records(|_| Ok(blob_stream(10, BLOB.chunks(chunk).map(Ok).collect()))).await;
            assert_eq!(received.unwrap(), BLOB, "the blob differs when it is read in chunks of {chunk} bytes");
            let whole = fetch(7, |_| async move { Ok(blob_stream(10, BLOB.chunks(chunk).map(Ok).collect())) }).await;
            assert_eq!(whole.unwrap(), BLOB, "the blob differs when it is read in chunks of {chunk} bytes");
        }
        assert_eq!(fetch(7, |_| async { Ok(blob_stream(0, vec![])) }).await.unwrap(), Bytes::new());
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_stream_resumes_at_the_incomplete_record() {
        // Only one byte of the last record ever arrives.
        let until = |offset: usize| if offset == 8 { 9 } else { offset + 3 };
        let breaking =
            |offset: usize| Ok(blob_stream(10 - offset, vec![Ok(&BLOB[offset..until(offset)]), Err(broken())]));
        let (received, opened_offsets) = read_records(breaking).await;
        assert_eq!((received, opened_offsets), (Err(broken()), vec![0, 2, 4, 6, 8, 8, 8, 8]));
        let (received, opened_offsets) = read_records(|offset| match offset {
            6 => Ok(blob_stream(4, vec![Ok(&BLOB[6..]), Err(broken())])),
            offset => breaking(offset),
        })
        .await;
        assert_eq!((received.unwrap(), opened_offsets), (BLOB.to_vec(), vec![0, 2, 4, 6]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_worker_is_retried_a_limited_number_of_times() {
        let (received, opened_offsets) = read_records(|_| Err(broken())).await;
        assert_eq!((received, opened_offsets.len()), (Err(broken()), MAX_ATTEMPTS as usize));
        let (received, opened_offsets) = read_records(|_| Err(TrainError::NotOpen { job: 3 })).await;
        assert_eq!((received, opened_offsets.len()), (Err(TrainError::NotOpen { job: 3 }), 1));
    }

    #[tokio::test]
    async fn streams_of_the_wrong_length_are_rejected() {
        let wrong: [(&str, usize, &'static [u8]); 4] = [
            ("shorter than announced", 10, b"12345678"),
            ("longer than announced", 6, b"12345678"),
            ("half a row", 10, b"1234567"),
            ("too large to allocate", usize::MAX, b"12"),
        ];
        for (case, bytes, chunk) in wrong {
            let received =
                fetch_chunks(7, 2, |_| async { Ok(blob_stream(bytes, vec![Ok(chunk)])) }, |_, _, _| Ok(())).await;
            assert!(matches!(received, Err(TrainError::Malformed { node: 7, .. })), "{case}: {received:?}");
        }
    }

    /// Concatenates all pages from `offset` on.
    async fn pages(content: BlobContent, offset: u64) -> Vec<u8> {
        let mut blob_stream = content.into_stream(offset).unwrap();
        let mut received = Vec::new();
        while let Some(page) = blob_stream.pages.next().await {
            let page = page.unwrap();
            assert!(!page.is_empty() && page.len() <= MAX_PAGE_BYTES);
            received.extend_from_slice(&page);
        }
        assert_eq!(blob_stream.size_bytes as usize, received.len());
        received
    }

    #[tokio::test]
    async fn content_is_read_from_any_offset() {
        let count = MAX_PAGE_BYTES / 8 + 5;
        let content = || BlobContent::from_rows(count, 16, |row, bytes| bytes.extend((row as u128).to_le_bytes()));
        let whole = content().into_bytes().unwrap();
        assert_eq!(whole.len(), count * 16);
        for offset in [0, 1, 15, 16, 17, MAX_PAGE_BYTES, whole.len() - 17, whole.len() - 1, whole.len()] {
            assert_eq!(pages(content(), offset as u64).await, whole[offset..], "{offset}");
            for index in [0, 1, MAX_PAGE_BYTES + 3, whole.len() - 5] {
                let parts = vec![whole.slice(..index), Bytes::new(), whole.slice(index..)];
                assert_eq!(
                    pages(BlobContent::Chunks(parts), offset as u64).await,
                    whole[offset..],
                    "wrong bytes from offset {offset} in case {index}"
                );
            }
        }
        for offset in [whole.len() as u64 + 1, u64::MAX] {
            assert!(matches!(content().into_stream(offset), Err(TrainError::Invalid(_))), "{offset}");
        }
    }

    #[tokio::test]
    async fn rows_of_a_table_are_sent_as_they_are_listed() {
        const DIM: usize = 64;
        let row =
            |row: u32| (0..DIM).map(move |index| if row < 4_000 { row as f32 + index as f32 / 64.0 } else { 0.0 });
        let table: Arc<Vec<f32>> = Arc::new((0..4_000).flat_map(row).collect());
        // Long ranges, short ranges, single rows, a duplicate, ranges that extend beyond the table, and no rows.
        let lists = [
            (0..4_000).collect::<Vec<u32>>(),
            (0..4_000).filter(|row| row % 97 > 1 && !(800..900).contains(row)).collect(),
            (0..4_000).step_by(2).chain([7, 7]).chain(100..1_500).collect(),
            (3_990..4_100).chain([u32::MAX, 5, u32::MAX]).collect(),
            vec![],
        ];
        for list in lists {
            let expected: Vec<u8> = list.iter().flat_map(|index| row(*index)).flat_map(f32::to_le_bytes).collect();
            let list = Arc::new(list);
            let content = || BlobContent::from_table(table.clone(), DIM, list.clone());
            assert_eq!(pages(content(), 0).await, expected);
            let middle = expected.len() / 3;
            assert_eq!(pages(content(), middle as u64).await, expected[middle..]);
            assert_eq!(content().into_bytes().unwrap(), expected);
        }
        assert_eq!(Arc::strong_count(&table), 1, "the table should be released after sending");
    }
}
