//! The other side's rows that half a pass reads: each is put where it is needed as it comes, and this host's own are copied at the end.

use super::{Blob, host::Solver, precision::Precision};
use bytes::Bytes;
use docent_model::rows::Table;
use docent_train::Error;
use docent_train::message::Side;
use docent_train::worker::no_host;
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use zerocopy::IntoBytes;

/// The rows of one host.
pub(super) struct Share {
    pub(super) node: u64,
    /// The rows' positions in the panel, in the order that the host sends them.
    pub(super) places: Places,
}

/// Places in a panel.
pub(super) enum Places {
    Listed(Arc<Vec<u32>>),
    /// One after the other: the first, and how many.
    From(usize, usize),
}

impl Places {
    fn len(&self) -> usize {
        match self {
            Places::Listed(places) => places.len(),
            Places::From(_, count) => *count,
        }
    }

    fn at(&self, n: usize) -> Option<usize> {
        match self {
            Places::Listed(places) => places.get(n).map(|place| *place as usize),
            Places::From(first, count) => (n < *count).then(|| first + n),
        }
    }
}

/// Rows that have come, and what is still to be copied from this host's own.
pub(super) struct Panel {
    /// Words in the beginning of this, as they travel.
    room: Vec<u32>,
    count: usize,
    own: Option<Own>,
}

/// This host's own share: rows, and which of them go where.
struct Own {
    rows: Arc<Vec<f32>>,
    list: Arc<Vec<u32>>,
    places: Places,
}

impl Panel {
    /// Puts this host's own rows where they belong. Copies tens of megabytes: not on a thread that queries wait for.
    pub(super) fn finish(&mut self, precision: Precision, dim: usize) -> Result<(), Error> {
        let Some(Own { rows, list, places }) = self.own.take() else { return Ok(()) };
        let width = precision.words(dim) * size_of::<u32>();
        if list.len() != places.len() {
            return Err(Error::Internal("a host does not agree with itself about rows".to_owned()));
        }
        for (n, from) in list.iter().enumerate() {
            let to = places.at(n).and_then(|place| row_of(&mut self.room, place, width));
            precision
                .put(row(&rows, *from, dim), to.ok_or_else(|| Error::Internal("a row beyond the panel".to_owned()))?);
        }
        Ok(())
    }

    /// Views all rows as a table.
    pub(super) fn table(&self, precision: Precision, dim: usize) -> Table<'_> {
        precision.table(&self.room[..self.count * precision.words(dim)])
    }

    /// The memory, for the next one: users' and items' are of different sizes, and it stays as large as the larger.
    pub(super) fn into_room(self) -> Vec<u32> {
        self.room
    }
}

/// The bytes of a row in a panel.
fn row_of(room: &mut [u32], place: usize, width: usize) -> Option<&mut [u8]> {
    room.as_mut_bytes().get_mut(place * width..(place + 1) * width)
}

/// A row of a table; none for an item that is not in the model.
pub(super) fn row(rows: &[f32], at: u32, dim: usize) -> Option<&[f32]> {
    rows.get((at as usize).checked_mul(dim)?..)?.get(..dim)
}

impl Solver {
    /// The rows of `side` at `version` that this host needs, `count` of them; `room` is used again.
    pub(super) async fn panel(
        &self,
        side: Side,
        version: u32,
        shares: Vec<Share>,
        count: usize,
        mut room: Vec<u32>,
    ) -> Result<Panel, Error> {
        let (node, dim) = (self.session.node(), self.dim());
        room.resize(room.len().max(count * self.run.precision.words(dim)), 0);
        let (own, others): (Vec<Share>, Vec<Share>) = shares.into_iter().partition(|share| share.node == node);
        let own = match own.into_iter().next() {
            None => None,
            Some(Share { places, .. }) => {
                Some(Own { rows: self.rows(side, version)?, list: self.sent_rows(side, node)?, places })
            }
        };
        // All pulls are polled by this task alone, so nobody ever waits for the lock.
        let room = Mutex::new(room);
        let blob = Blob::Rows { side, version, reader: node };
        try_join_all(others.iter().map(|share| self.pull_into(share, blob, dim, &room))).await?;
        Ok(Panel { room: room.into_inner(), count, own })
    }

    async fn pull_into(&self, share: &Share, blob: Blob, dim: usize, room: &Mutex<Vec<u32>>) -> Result<(), Error> {
        let malformed = || Error::Malformed { node: share.node, reason: "rows of another number".to_owned() };
        let width = self.run.precision.words(dim) * size_of::<u32>();
        let take = |offset: u64, _: u64, bytes: Bytes| {
            let first = usize::try_from(offset).map_err(|_| malformed())? / width;
            let mut panel = room.lock();
            for (n, row) in (first..).zip(bytes.chunks_exact(width)) {
                let to = share.places.at(n).and_then(|place| row_of(&mut panel, place, width));
                to.ok_or_else(malformed)?.copy_from_slice(row);
            }
            Ok(())
        };
        let total = self.session.read_each(share.node, width, blob, take).await?;
        if total == (share.places.len() * width) as u64 { Ok(()) } else { Err(malformed()) }
    }

    /// The rows of a side that this host sends to `reader`, in order. An item that is not in the model has an index
    /// past the last row.
    pub(super) fn sent_rows(&self, side: Side, reader: u64) -> Result<Arc<Vec<u32>>, Error> {
        let list = match side {
            Side::Users => self.session.users()?.readers.get(&reader).cloned(),
            Side::Items => self.session.items()?.places.get(&reader).cloned(),
        };
        list.ok_or_else(|| no_host(reader))
    }
}
