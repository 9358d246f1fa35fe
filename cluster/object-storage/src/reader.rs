//! Reads files in order or at any offset, in bounded memory and without a copy on disk.
//!
//! An object is read in ranges, each of which is a request with its own retries. One long response would time out
//! whenever its consumer pauses, as an import does during an election.

use crate::bucket::{BackgroundRequest, ObjectLocation};
use crate::location::{Location, StoredFile};
use bytes::{Buf, Bytes};
use object_store::{GetOptions, ObjectStore};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The first range of a sequential read is small, because many readers want only a file's header.
const FIRST_RANGE_BYTES: u64 = 64 << 10;
const RANGE_BYTES: u64 = 4 << 20;
/// The number of ranges that are requested ahead of a sequential read.
const MAX_RANGES_AHEAD: usize = 2;
/// Random reads keep the latest blocks, so that the columns of a Parquet file can be read side by side.
const BLOCK_BYTES: u64 = 1 << 20;
const MAX_CACHED_BLOCKS: usize = 128;

impl StoredFile {
    /// Opens the file for reading from its start. A read fails if the object has been replaced since it was looked up.
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        match &self.location {
            Location::Local(path) => Ok(Box::new(File::open(path)?)),
            Location::Bucket(object) => Ok(Box::new(SequentialReader {
                ranges: RangeFetcher::new(object, self.size_bytes),
                current: Bytes::new(),
                requested: VecDeque::new(),
                requested_until: 0,
            })),
        }
    }

    /// Opens the file for reading at any offset.
    pub fn open_random_access(&self) -> io::Result<RandomAccessReader> {
        let source = match &self.location {
            Location::Local(path) => RandomAccessSource::Local(File::open(path)?),
            Location::Bucket(object) => {
                let ranges = RangeFetcher::new(object, self.size_bytes);
                RandomAccessSource::Bucket(Mutex::new(BlockCache { ranges, blocks: VecDeque::new() }))
            }
        };
        Ok(RandomAccessReader(source))
    }
}

/// A range of an object, with the size and the entity tag of the version that it belongs to.
struct FetchedRange {
    bytes: Bytes,
    expected_length: u64,
    object_bytes: u64,
    e_tag: Option<String>,
}

/// Fetches ranges of one object, and checks that all belong to the same version of it.
struct RangeFetcher {
    object: ObjectLocation,
    size_bytes: u64,
    /// The entity tag of the first response.
    e_tag: Option<String>,
}

impl RangeFetcher {
    fn new(object: &ObjectLocation, size_bytes: u64) -> RangeFetcher {
        RangeFetcher { object: object.clone(), size_bytes, e_tag: None }
    }

    fn request(&self, range: Range<u64>) -> io::Result<BackgroundRequest<FetchedRange>> {
        let client = self.object.client()?;
        let key = self.object.object_key()?;
        let expected_length = range.end - range.start;
        BackgroundRequest::start(async move {
            let response = client.get_opts(&key, GetOptions::new().with_range(Some(range))).await?;
            let object_bytes = response.meta.size;
            let e_tag = response.meta.e_tag.clone();
            Ok(FetchedRange { bytes: response.bytes().await?, expected_length, object_bytes, e_tag })
        })
    }

    fn receive(&mut self, request: BackgroundRequest<FetchedRange>) -> io::Result<Bytes> {
        let range = request.wait()?;
        let is_same_version =
            range.object_bytes == self.size_bytes && (self.e_tag.is_none() || self.e_tag == range.e_tag);
        if !is_same_version {
            return Err(io::Error::other("the object was replaced while it was read; run the command again"));
        }
        if range.bytes.len() as u64 != range.expected_length {
            return Err(io::Error::other("the server sent another part of the object than was requested"));
        }
        self.e_tag = range.e_tag;
        Ok(range.bytes)
    }
}

struct SequentialReader {
    ranges: RangeFetcher,
    /// The unread rest of the latest range.
    current: Bytes,
    requested: VecDeque<BackgroundRequest<FetchedRange>>,
    requested_until: u64,
}

impl SequentialReader {
    /// Requests ranges of `range_bytes` until `count` are under way or the object ends.
    fn request_ranges(&mut self, count: usize, range_bytes: u64) -> io::Result<()> {
        while self.requested.len() < count && self.requested_until < self.ranges.size_bytes {
            let end = self.ranges.size_bytes.min(self.requested_until.saturating_add(range_bytes));
            self.requested.push_back(self.ranges.request(self.requested_until..end)?);
            self.requested_until = end;
        }
        Ok(())
    }
}

impl Read for SequentialReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            if self.requested_until == 0 {
                self.request_ranges(1, FIRST_RANGE_BYTES)?;
            } else {
                self.request_ranges(1 + MAX_RANGES_AHEAD, RANGE_BYTES)?;
            }
            let Some(request) = self.requested.pop_front() else { return Ok(0) };
            self.current = self.ranges.receive(request)?;
        }
        (&mut self.current).reader().read(buffer)
    }
}

/// A file that can be read at any offset. For an object, it keeps up to 128 MiB in memory.
pub struct RandomAccessReader(RandomAccessSource);

enum RandomAccessSource {
    Local(File),
    Bucket(Mutex<BlockCache>),
}

impl RandomAccessReader {
    /// Reads bytes at `offset` and returns their number. That may be less than fit, but is 0 only at the file's end.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.0 {
            RandomAccessSource::Local(file) => file.read_at(buffer, offset),
            RandomAccessSource::Bucket(cache) => cache.lock().read_at(buffer, offset),
        }
    }
}

struct CachedBlock {
    start: u64,
    bytes: Bytes,
}

struct BlockCache {
    ranges: RangeFetcher,
    /// The most recently used block is the first.
    blocks: VecDeque<CachedBlock>,
}

impl BlockCache {
    fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset >= self.ranges.size_bytes {
            return Ok(0);
        }
        let start = offset - offset % BLOCK_BYTES;
        let position = self.blocks.iter().position(|block| block.start == start);
        let block = match position.and_then(|position| self.blocks.remove(position)) {
            Some(block) => block,
            None => {
                let end = self.ranges.size_bytes.min(start.saturating_add(BLOCK_BYTES));
                let request = self.ranges.request(start..end)?;
                CachedBlock { start, bytes: self.ranges.receive(request)? }
            }
        };
        let mut available = &block.bytes[(offset - start) as usize..];
        let length = available.read(buffer)?;
        self.blocks.push_front(block);
        self.blocks.truncate(MAX_CACHED_BLOCKS);
        Ok(length)
    }
}
