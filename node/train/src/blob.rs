//! Blobs on their way between hosts: what they are read from, and how they are read.
use crate::{
    TrainError,
    message::{BlobStream, MAX_PAGE_BYTES},
};
use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};
use std::{ops::Range, sync::Arc, time::Duration};
use zerocopy::IntoBytes;

/// Largest blob that a host accepts from another: 16 GiB, far beyond what fits a training host.
const MAX_BLOB_BYTES: u64 = 16 << 30;
/// Maximum allocation for an announced length before the bytes arrive: 64 MiB.
pub const MAX_PREALLOCATED_BYTES: usize = 64 << 20;
const MAX_ATTEMPTS: u32 = 4;

/// Appends some of a blob's rows.
type RowPacker = Box<dyn Fn(Range<usize>, &mut Vec<u8>) -> Result<(), TrainError> + Send + Sync>;

/// The source of a blob: bytes in one or more parts, rows packed a page at a time as they are sent, or selected rows of
/// a table sent in place.
pub enum BlobContent {
    Chunks(Vec<Bytes>),
    Rows { count: usize, row_bytes: usize, pack: RowPacker },
    Table { table: Bytes, row_bytes: usize, list: Arc<Vec<u32>> },
}

/// Rows that others read while they stay where they are.
struct SharedRows(Arc<Vec<f32>>);

impl AsRef<[u8]> for SharedRows {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Rows as bytes, where they lie.
pub fn rows_as_bytes(rows: Arc<Vec<f32>>) -> Bytes {
    Bytes::from_owner(SharedRows(rows))
}

impl From<Bytes> for BlobContent {
    fn from(whole: Bytes) -> Self {
        Self::Chunks(vec![whole])
    }
}

impl BlobContent {
    /// `count` rows of `row_bytes`, where `push` appends row `n`.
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

    /// The rows of `list`, of `dim` values each; zeros for those that are beyond the table.
    pub fn from_table(rows: Arc<Vec<f32>>, dim: usize, list: Arc<Vec<u32>>) -> Self {
        Self::Table { table: rows_as_bytes(rows), row_bytes: dim * size_of::<f32>(), list }
    }

    fn len(&self) -> usize {
        match self {
            Self::Chunks(parts) => parts.iter().map(Bytes::len).sum(),
            Self::Rows { count, row_bytes, .. } => count * row_bytes,
            Self::Table { list, row_bytes, .. } => list.len() * row_bytes,
        }
    }

    /// The page that starts at `offset`.
    fn page(&self, offset: usize) -> Result<Bytes, TrainError> {
        match self {
            Self::Chunks(parts) => Ok(page_from_chunks(parts, offset, MAX_PAGE_BYTES.min(self.len() - offset))),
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

    /// All of it, for a reader on this host; parts that are there are not copied.
    pub fn into_chunks(self) -> Result<Vec<Bytes>, TrainError> {
        match self {
            Self::Chunks(parts) => Ok(parts),
            others => Ok(vec![others.into_bytes()?]),
        }
    }

    /// All of it at once, for a reader on this host.
    pub fn into_bytes(self) -> Result<Bytes, TrainError> {
        match self {
            Self::Chunks(parts) => Ok(page_from_chunks(&parts, 0, parts.iter().map(Bytes::len).sum())),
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
        let start = start.ok_or_else(|| TrainError::Invalid(format!("offset {offset} lies beyond {len} bytes")))?;
        // What is wrong with the request is said before the stream.
        let first = self.page(start)?;
        let next = start + first.len();
        let rest = stream::unfold((next < len).then_some((self, next)), |from| async move {
            let (content, offset) = from?;
            let page = content.page(offset);
            let next = offset + page.as_ref().map_or(0, Bytes::len);
            let goes_on = offset < next && next < content.len();
            Some((page, goes_on.then_some((content, next))))
        });
        let first = stream::iter((!first.is_empty()).then_some(Ok(first)));
        Ok(BlobStream { size_bytes: (len - start) as u64, pages: first.chain(rest).boxed() })
    }
}

/// The next `len` bytes of `parts` from `offset` on: from where they lie if one part has them all, or else copied.
fn page_from_chunks(parts: &[Bytes], mut offset: usize, len: usize) -> Bytes {
    let mut page = Vec::new();
    for part in parts {
        if offset >= part.len() {
            offset -= part.len();
            continue;
        }
        let piece = offset..part.len().min(offset + len - page.len());
        if piece.len() == len {
            return part.slice(piece);
        }
        page.reserve_exact(len - page.len());
        page.extend_from_slice(&part[piece]);
        offset = 0;
        if page.len() == len {
            break;
        }
    }
    page.into()
}

/// Appends a row of a table.
fn push_row(table: &[u8], row_bytes: usize, row: u32, bytes: &mut Vec<u8>) {
    match table.get((row as usize).saturating_mul(row_bytes)..).and_then(|rest| rest.get(..row_bytes)) {
        Some(row) => bytes.extend_from_slice(row),
        None => bytes.resize(bytes.len() + row_bytes, 0),
    }
}

/// The rows that `list` begins with, a page of them: neighbours from where they lie, others copied. Always a whole page, as each costs its sender and its
/// reader more than the copy does (decision 0028).
fn table_page(table: &Bytes, row_bytes: usize, list: &[u32]) -> Bytes {
    let list = &list[..list.len().min((MAX_PAGE_BYTES / row_bytes).max(1))];
    let are_neighbours = list.windows(2).all(|two| two[0].checked_add(1) == Some(two[1]));
    let start = list.first().map_or(0, |row| *row as usize * row_bytes);
    let end = start + list.len() * row_bytes;
    if are_neighbours && end <= table.len() {
        return table.slice(start..end);
    }
    let mut bytes = Vec::with_capacity(list.len() * row_bytes);
    list.iter().for_each(|row| push_row(table, row_bytes, *row, &mut bytes));
    bytes.into()
}

/// A blob that comes piece by piece. One piece is not copied.
#[derive(Default)]
struct BlobAssembler {
    first: Bytes,
    all: Vec<u8>,
}

impl BlobAssembler {
    /// Takes the next piece of a blob of `total` bytes.
    fn push(&mut self, total: u64, piece: Bytes) {
        if self.all.is_empty() && self.first.is_empty() {
            self.first = piece;
            return;
        }
        if self.all.is_empty() {
            self.all.reserve_exact(MAX_PREALLOCATED_BYTES.min(total as usize));
            self.all.extend_from_slice(&std::mem::take(&mut self.first));
        }
        self.all.extend_from_slice(&piece);
    }

    fn into_blob(self) -> Bytes {
        if self.all.is_empty() { self.first } else { self.all.into() }
    }
}

/// Reads a whole blob from `node` through `open` (given the offset).
pub(crate) async fn fetch<F>(node: u64, open: impl FnMut(u64) -> F) -> Result<Bytes, TrainError>
where
    F: Future<Output = Result<BlobStream, TrainError>>,
{
    let mut pieces = BlobAssembler::default();
    fetch_chunks(node, 1, open, |_, total, piece| {
        pieces.push(total, piece);
        Ok(())
    })
    .await?;
    Ok(pieces.into_blob())
}

/// Reads a blob of units of `unit` bytes as it comes: `take` has whole units with their offset and the blob's length, in order. Where a stream breaks, the
/// rest is asked for, a few times if nothing comes. Gives the blob's length.
pub(crate) async fn fetch_chunks<F>(
    node: u64,
    unit: usize,
    mut open: impl FnMut(u64) -> F,
    mut take: impl FnMut(u64, u64, Bytes) -> Result<(), TrainError>,
) -> Result<u64, TrainError>
where
    F: Future<Output = Result<BlobStream, TrainError>>,
{
    let (mut offset, mut attempt) = (0, 1);
    loop {
        let before = offset;
        let error = match consume_stream(node, unit, open(offset), &mut offset, &mut take).await {
            Err(error) if error.is_retryable() => error,
            outcome => return outcome,
        };
        attempt = if offset > before { 1 } else { attempt + 1 };
        back_off(error, attempt).await?;
    }
}

/// Takes what comes of one stream, which starts at `offset`; moves that on.
async fn consume_stream(
    node: u64,
    unit: usize,
    open: impl Future<Output = Result<BlobStream, TrainError>>,
    offset: &mut u64,
    take: &mut impl FnMut(u64, u64, Bytes) -> Result<(), TrainError>,
) -> Result<u64, TrainError> {
    let malformed = |reason: &str| TrainError::Malformed { node, reason: reason.to_owned() };
    let BlobStream { size_bytes: bytes, mut pages } = open.await?;
    let total = offset.checked_add(bytes).filter(|total| *total <= MAX_BLOB_BYTES);
    let total = total.ok_or_else(|| malformed("a blob is too large"))?;
    let mut rest = BytesMut::new();
    while let Some(page) = pages.next().await {
        let mut page = match page {
            // All is there: however the stream ends.
            Err(_) if *offset == total => break,
            page => page?,
        };
        if page.len() as u64 + rest.len() as u64 > total - *offset {
            return Err(malformed("more bytes than were announced"));
        }
        // A unit that comes in two pieces is put together; all others are taken as they lie.
        if !rest.is_empty() {
            rest.extend_from_slice(&page.split_to(page.len().min(unit - rest.len())));
        }
        if rest.len() == unit {
            take(*offset, total, rest.split().freeze())?;
            *offset += unit as u64;
        }
        let whole = page.split_to(page.len() - page.len() % unit);
        if whole.has_remaining() {
            let at = std::mem::replace(offset, *offset + whole.len() as u64);
            take(at, total, whole)?;
        }
        rest.extend_from_slice(&page);
    }
    if *offset == total { Ok(total) } else { Err(malformed("fewer bytes than were announced")) }
}

/// Repeats a call that failed on the way, a few times.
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

/// Waits before the given attempt; fails with what ended the one before, when that was the last.
async fn back_off(error: TrainError, attempt: u32) -> Result<(), TrainError> {
    if attempt > MAX_ATTEMPTS {
        return Err(error);
    }
    tracing::debug!(%error, attempt, "training call is repeated");
    let wait = Duration::from_millis(20) * 5u32.pow(attempt.saturating_sub(2));
    tokio::time::sleep(wait).await; // nothing tells when a peer can be reached again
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

    /// A stream that announces so many bytes and brings these pieces.
    fn reading(bytes: usize, pieces: Vec<Result<&'static [u8], TrainError>>) -> BlobStream {
        let pages = pieces.into_iter().map(|piece| piece.map(Bytes::from_static)).collect::<Vec<_>>();
        BlobStream { size_bytes: bytes as u64, pages: stream::iter(pages).boxed() }
    }

    /// Reads a blob in two-byte units. Returns the bytes and the offsets at which streams were opened.
    async fn taken(open: impl Fn(usize) -> Result<BlobStream, TrainError>) -> (Result<Vec<u8>, TrainError>, Vec<u64>) {
        let (asked, mut got) = (RefCell::new(Vec::new()), Vec::new());
        let call = |offset: u64| {
            asked.borrow_mut().push(offset);
            let opened = open(offset as usize);
            async move { opened }
        };
        let take = |offset: u64, total: u64, bytes: Bytes| {
            assert_eq!((offset, total, bytes.len() % 2), (got.len() as u64, 10, 0));
            got.extend_from_slice(&bytes);
            Ok(())
        };
        let outcome = fetch_chunks(7, 2, call, take).await;
        (outcome.map(|total| assert_eq!(total, 10)).map(|()| got), asked.into_inner())
    }

    #[tokio::test]
    async fn rows_are_whole_however_a_stream_is_cut() {
        for piece in 1..=10 {
            let (got, _) = taken(|_| Ok(reading(10, BLOB.chunks(piece).map(Ok).collect()))).await;
            assert_eq!(got.unwrap(), BLOB, "pieces of {piece}");
            let whole = fetch(7, |_| async move { Ok(reading(10, BLOB.chunks(piece).map(Ok).collect())) }).await;
            assert_eq!(whole.unwrap(), BLOB, "pieces of {piece}");
        }
        assert_eq!(fetch(7, |_| async { Ok(reading(0, vec![])) }).await.unwrap(), Bytes::new());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_goes_on_with_the_row_in_which_a_stream_broke() {
        // Of the last row one byte comes at most.
        let until = |offset: usize| if offset == 8 { 9 } else { offset + 3 };
        let breaking = |offset: usize| Ok(reading(10 - offset, vec![Ok(&BLOB[offset..until(offset)]), Err(broken())]));
        let (got, asked) = taken(breaking).await;
        assert_eq!((got, asked), (Err(broken()), vec![0, 2, 4, 6, 8, 8, 8, 8]));
        let (got, asked) = taken(|offset| match offset {
            6 => Ok(reading(4, vec![Ok(&BLOB[6..]), Err(broken())])),
            offset => breaking(offset),
        })
        .await;
        assert_eq!((got.unwrap(), asked), (BLOB.to_vec(), vec![0, 2, 4, 6]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_that_never_answers_is_asked_a_few_times() {
        let (got, asked) = taken(|_| Err(broken())).await;
        assert_eq!((got, asked.len()), (Err(broken()), MAX_ATTEMPTS as usize));
        let (got, asked) = taken(|_| Err(TrainError::NotOpen { job: 3 })).await;
        assert_eq!((got, asked.len()), (Err(TrainError::NotOpen { job: 3 }), 1));
    }

    #[tokio::test]
    async fn streams_that_do_not_fit_are_refused() {
        let wrong: [(&str, usize, &'static [u8]); 4] = [
            ("shorter than announced", 10, b"12345678"),
            ("longer than announced", 6, b"12345678"),
            ("half a row", 10, b"1234567"),
            ("beyond all memory", usize::MAX, b"12"),
        ];
        for (what, bytes, piece) in wrong {
            let got = fetch_chunks(7, 2, |_| async { Ok(reading(bytes, vec![Ok(piece)])) }, |_, _, _| Ok(())).await;
            assert!(matches!(got, Err(TrainError::Malformed { node: 7, .. })), "{what}: {got:?}");
        }
    }

    /// All pages from `offset` on.
    async fn pages(content: BlobContent, offset: u64) -> Vec<u8> {
        let mut reading = content.into_stream(offset).unwrap();
        let mut got = Vec::new();
        while let Some(page) = reading.pages.next().await {
            let page = page.unwrap();
            assert!(!page.is_empty() && page.len() <= MAX_PAGE_BYTES);
            got.extend_from_slice(&page);
        }
        assert_eq!(reading.size_bytes as usize, got.len());
        got
    }

    #[tokio::test]
    async fn content_is_read_from_any_offset() {
        let count = MAX_PAGE_BYTES / 8 + 5;
        let content = || BlobContent::from_rows(count, 16, |row, bytes| bytes.extend((row as u128).to_le_bytes()));
        let whole = content().into_bytes().unwrap();
        assert_eq!(whole.len(), count * 16);
        for offset in [0, 1, 15, 16, 17, MAX_PAGE_BYTES, whole.len() - 17, whole.len() - 1, whole.len()] {
            assert_eq!(pages(content(), offset as u64).await, whole[offset..], "{offset}");
            for at in [0, 1, MAX_PAGE_BYTES + 3, whole.len() - 5] {
                let parts = vec![whole.slice(..at), Bytes::new(), whole.slice(at..)];
                assert_eq!(pages(BlobContent::Chunks(parts), offset as u64).await, whole[offset..], "{offset} of {at}");
            }
        }
        for offset in [whole.len() as u64 + 1, u64::MAX] {
            assert!(matches!(content().into_stream(offset), Err(TrainError::Invalid(_))), "{offset}");
        }
    }

    #[tokio::test]
    async fn rows_of_a_table_are_sent_as_they_are_listed() {
        const DIM: usize = 64;
        let row = |row: u32| (0..DIM).map(move |at| if row < 4_000 { row as f32 + at as f32 / 64.0 } else { 0.0 });
        let table: Arc<Vec<f32>> = Arc::new((0..4_000).flat_map(row).collect());
        // Long runs, short ones, single rows, one that comes twice, none, and runs that lead beyond the table.
        let lists = [
            (0..4_000).collect::<Vec<u32>>(),
            (0..4_000).filter(|row| row % 97 > 1 && !(800..900).contains(row)).collect(),
            (0..4_000).step_by(2).chain([7, 7]).chain(100..1_500).collect(),
            (3_990..4_100).chain([u32::MAX, 5, u32::MAX]).collect(),
            vec![],
        ];
        for list in lists {
            let expected: Vec<u8> = list.iter().flat_map(|at| row(*at)).flat_map(f32::to_le_bytes).collect();
            let list = Arc::new(list);
            let content = || BlobContent::from_table(table.clone(), DIM, list.clone());
            assert_eq!(pages(content(), 0).await, expected);
            let middle = expected.len() / 3;
            assert_eq!(pages(content(), middle as u64).await, expected[middle..]);
            assert_eq!(content().into_bytes().unwrap(), expected);
        }
        assert_eq!(Arc::strong_count(&table), 1, "what was sent is let go of");
    }
}
