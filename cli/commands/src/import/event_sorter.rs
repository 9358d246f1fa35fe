//! Sorts events by user in bounded memory, because a shard stores a user's events far more cheaply together.
//!
//! This is an external merge sort, and it is stable. Events are packed into a run as they arrive. A full run is grouped
//! by user and written to a temporary file, and the runs are merged at the end. The files have no names, so a killed
//! import leaves no personal data behind.

use crate::import::packed_event::{self, EventGroup, PackedEvent};
use docent_proto::v1;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Seek, Write};
use std::path::PathBuf;
use std::sync::Arc;

/// The memory that a run spends on a user, without the key.
const USER_BYTES: usize = 128;
/// In a sorted run, each group starts with the length of its key, its number of events and their length.
const GROUP_HEADER_BYTES: usize = 3 * size_of::<u32>();
const READ_BUFFER_BYTES: usize = 256 << 10;

/// How much memory and how many temporary files an [`EventSorter`] may use, and where.
#[derive(Clone, Debug)]
pub struct SortLimits {
    /// The size of a run, below 4 GiB. Sorting it takes as much memory again.
    pub run_bytes: usize,
    /// The most runs in temporary files at a time.
    pub max_files: usize,
    /// The folder of the temporary files.
    pub folder: PathBuf,
}

impl Default for SortLimits {
    fn default() -> Self {
        SortLimits { run_bytes: 128 << 20, max_files: 128, folder: std::env::temp_dir() }
    }
}

/// Collects events, and returns them grouped by user.
pub(super) struct EventSorter {
    limits: SortLimits,
    open_run: OpenRun,
    /// The sorted runs, oldest first.
    runs: Vec<Box<dyn BufRead>>,
}

impl EventSorter {
    pub(super) fn new(limits: SortLimits) -> EventSorter {
        EventSorter { limits, open_run: OpenRun::default(), runs: Vec::new() }
    }

    /// Adds an event. Returns false if there is no room for more, as on a full disk, until the events are taken.
    #[must_use]
    pub(super) fn push(&mut self, line: u64, event: &v1::Event) -> bool {
        self.open_run.push(line, event);
        if self.open_run.size_bytes() < self.limits.run_bytes {
            return true;
        }
        let sorted = self.open_run.take_sorted();
        if self.runs.len() < self.limits.max_files {
            match self.write_file(&sorted) {
                Ok(file) => {
                    self.runs.push(Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, file)));
                    return true;
                }
                Err(error) => tracing::debug!(%error, "cannot write a temporary file; sending the events so far"),
            }
        }
        self.runs.push(Box::new(Cursor::new(sorted)));
        false
    }

    fn write_file(&self, run: &[u8]) -> io::Result<File> {
        let mut file = tempfile::tempfile_in(&self.limits.folder)?;
        file.write_all(run)?;
        file.rewind()?;
        Ok(file)
    }

    /// Removes and returns all events.
    pub(super) fn take_events(&mut self) -> io::Result<SortedEvents> {
        let mut runs = std::mem::take(&mut self.runs);
        runs.push(Box::new(Cursor::new(self.open_run.take_sorted())));
        let mut events =
            SortedEvents { runs, heads: BinaryHeap::new(), user_groups: VecDeque::new(), group: None, offset: 0 };
        for run in 0..events.runs.len() {
            events.read_head(run)?;
        }
        Ok(events)
    }
}

/// Usual keys lie in the hash table itself, which saves a cache miss for each event.
type UserKey = SmallVec<[u8; 24]>;

/// Events in the order of their lines.
#[derive(Default)]
struct OpenRun {
    /// The users are numbered as they appear.
    user_numbers: HashMap<UserKey, u32, foldhash::fast::RandomState>,
    /// The memory of `user_numbers`.
    user_bytes: usize,
    events: Vec<u8>,
    /// The number of each event's user.
    event_users: Vec<u32>,
    key_buffer: Vec<u8>,
}

#[derive(Clone, Copy, Default)]
struct GroupSize {
    event_count: u32,
    event_bytes: u32,
}

impl OpenRun {
    fn push(&mut self, line: u64, event: &v1::Event) {
        let key = packed_event::user_key(event, &mut self.key_buffer);
        let user = match self.user_numbers.get(key) {
            Some(user) => *user,
            None => {
                let user = self.user_numbers.len() as u32;
                self.user_numbers.insert(key.into(), user);
                self.user_bytes += USER_BYTES + key.len();
                user
            }
        };
        self.event_users.push(user);
        packed_event::pack(line, event, &mut self.events);
    }

    fn size_bytes(&self) -> usize {
        self.events.len() + size_of_val(self.event_users.as_slice()) + self.user_bytes
    }

    /// Iterates over the packed events, each with the number of its user.
    fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let mut rest = self.events.as_slice();
        self.event_users.iter().map_while(move |user| {
            let length = packed_event::packed_length(rest)?;
            Some((*user as usize, rest.split_off(..length)?))
        })
    }

    /// Empties the run, and returns its groups in the order of their keys. This is a counting sort: each event is
    /// copied once, and only the users are compared.
    fn take_sorted(&mut self) -> Vec<u8> {
        let mut users: Vec<(UserKey, u32)> = self.user_numbers.drain().collect();
        users.sort_unstable();
        let mut sizes = vec![GroupSize::default(); users.len()];
        for (user, event) in self.iter() {
            sizes[user].event_count += 1;
            sizes[user].event_bytes += event.len() as u32;
        }

        let header_bytes: usize = users.iter().map(|(key, _)| GROUP_HEADER_BYTES + key.len()).sum();
        let mut sorted = Vec::with_capacity(header_bytes + self.events.len());
        let mut next_offsets = vec![0; users.len()];
        for (key, user) in users {
            let GroupSize { event_count, event_bytes } = sizes[user as usize];
            for number in [key.len() as u32, event_count, event_bytes] {
                sorted.extend_from_slice(&number.to_le_bytes());
            }
            sorted.extend_from_slice(&key);
            next_offsets[user as usize] = sorted.len();
            sorted.resize(sorted.len() + event_bytes as usize, 0);
        }
        for (user, event) in self.iter() {
            let offset = next_offsets[user];
            sorted[offset..offset + event.len()].copy_from_slice(event);
            next_offsets[user] += event.len();
        }

        self.events.clear();
        self.event_users.clear();
        self.user_bytes = 0;
        sorted
    }
}

/// The header of a run's next group. Headers are ordered by user, and then by the age of their runs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupHead {
    user_key: Vec<u8>,
    run: usize,
    event_count: usize,
    event_bytes: usize,
}

/// Merges sorted runs. It reads one group at a time, so a user may have more events than fit into memory.
pub(super) struct SortedEvents {
    runs: Vec<Box<dyn BufRead>>,
    heads: BinaryHeap<Reverse<GroupHead>>,
    /// The groups of the current user that have not been read yet.
    user_groups: VecDeque<GroupHead>,
    /// The group that is being read, and the offset of its next event.
    group: Option<Arc<EventGroup>>,
    offset: usize,
}

impl SortedEvents {
    /// Moves on to the next user, once the current one has no events left. Returns that user's number of events.
    pub(super) fn next_user(&mut self) -> Option<usize> {
        let Reverse(first) = self.heads.pop()?;
        self.user_groups.push_back(first);
        while self.heads.peek().is_some_and(|Reverse(head)| head.user_key == self.user_groups[0].user_key) {
            self.user_groups.extend(self.heads.pop().map(|Reverse(head)| head));
        }
        Some(self.user_groups.iter().map(|head| head.event_count).sum())
    }

    /// Returns the next event of the current user.
    pub(super) fn next_event(&mut self) -> io::Result<Option<PackedEvent>> {
        loop {
            if let Some(group) = self.group.as_ref().filter(|group| self.offset < group.events.len()) {
                let event = PackedEvent::at(group, self.offset).ok_or(io::ErrorKind::InvalidData)?;
                self.offset = event.end_offset();
                return Ok(Some(event));
            }
            let Some(head) = self.user_groups.pop_front() else { return Ok(None) };
            let events = read_bytes(&mut *self.runs[head.run], head.event_bytes)?;
            self.group = Some(Arc::new(EventGroup { user_key: head.user_key, events }));
            self.offset = 0;
            self.read_head(head.run)?;
        }
    }

    fn read_head(&mut self, run: usize) -> io::Result<()> {
        let reader = &mut *self.runs[run];
        if reader.fill_buf()?.is_empty() {
            return Ok(());
        }
        let key_bytes = read_length(reader)?;
        let event_count = read_length(reader)?;
        let event_bytes = read_length(reader)?;
        let user_key = read_bytes(reader, key_bytes)?;
        self.heads.push(Reverse(GroupHead { user_key, run, event_count, event_bytes }));
        Ok(())
    }
}

fn read_length(reader: &mut dyn BufRead) -> io::Result<usize> {
    let mut bytes = [0; 4];
    reader.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes) as usize)
}

fn read_bytes(reader: &mut dyn BufRead, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}
