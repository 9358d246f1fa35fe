//! A host's users: read from its shards, or taken over from an earlier run of the attempt.
use super::{Context, histories};
use crate::{
    Error, ItemNumbers, family,
    load::{self, Loaded, Splitting, UserSide},
    message::Open,
    plan::Hosts,
};
use crossbeam::queue::ArrayQueue;
use docent_model::parallel;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// This host's users and what it exchanges with each owner.
pub struct Users {
    pub side: UserSide,
    /// Per owner, touched items in the order of its rows.
    pub touched: BTreeMap<u64, Arc<Vec<u32>>>,
    /// Per owner, the user rows that it reads.
    pub readers: BTreeMap<u64, Arc<Vec<u32>>>,
}

/// An earlier run and its users.
pub(super) type Known = Option<(Arc<Open>, Arc<Users>)>;

impl Users {
    /// The users of a run. All runs of an attempt read the same cut with the same seed, so what one read serves those that come after it.
    pub(super) fn of(known: Known, context: &Context, open: &Open, stop: &AtomicBool) -> Result<Arc<Self>, Error> {
        // A provisional family may have split them in its own way.
        let side = match known.filter(|(earlier, _)| earlier.algorithm.name == open.algorithm.name) {
            Some((earlier, users)) if earlier.hold_out == open.hold_out => return Ok(users),
            Some((_, users)) if open.hold_out.is_none() => users.side.whole(),
            _ => read(context, open, stop)?,
        };
        Ok(Arc::new(Self::new(side, &open.hosts)))
    }

    pub(super) fn new(side: UserSide, hosts: &Hosts) -> Self {
        let shared =
            |lists: BTreeMap<u64, Vec<u32>>| lists.into_iter().map(|(node, list)| (node, Arc::new(list))).collect();
        let (touched, readers) = (shared(side.touched_by_owner(hosts)), shared(side.readers(hosts)));
        Self { side, touched, readers }
    }
}

/// Reads and sorts every user virtual worker of this host, as far as no earlier job did: each thread takes one after the other.
fn read(context: &Context, open: &Open, stop: &AtomicBool) -> Result<UserSide, Error> {
    let input = context.parts.inputs.users(open.key.job, open.key.epoch)?;
    let own = Hosts::vworkers_of(&open.hosts.users, context.options.node);
    let mut earlier = context.histories.take(input.schema());
    let (threads, queue) = (context.options.threads, ArrayQueue::new(own.len().max(1)));
    for vworker in &own {
        // The queue holds exactly as many as there are.
        let _ = queue.push((*vworker, earlier.users.remove(vworker)));
    }
    let read = |_| {
        let (mut items, mut loaded) = (ItemNumbers::after(earlier.items.clone()), Vec::new());
        while let Some((vworker, known)) = queue.pop() {
            if stop.load(Ordering::Relaxed) {
                return Err(Error::Cancelled);
            }
            loaded.push(load::vworker(vworker, histories::users(&*input, vworker, known, &mut items)?)?);
        }
        Ok(load::Read { items, loaded })
    };
    let read = parallel::map(threads, (0..threads).collect(), read).into_iter().collect::<Result<_, _>>()?;
    let live = open.incumbent.as_ref().map(|live| &live.family);
    let is_ordered =
        |name: &String| family::named(&context.parts.families, name).is_ok_and(|family| family.is_ordered());
    let splitting = Splitting {
        is_ordered: is_ordered(&open.algorithm.name) || live.is_some_and(is_ordered),
        has_newcomers: open.hold_out.is_some()
            && family::named(&context.parts.families, &open.algorithm.name)?.has_newcomers(open),
        hold_out: open.hold_out,
        seed: open.seed,
        history_max: open.history_max as usize,
        cuts: open.incumbent.as_ref().map_or(&[], |live| &live.cuts),
    };
    let (side, loaded) = load::join(threads, read, splitting, context.options.histories_bytes_max)?;
    let with_cut = |Loaded(vworker, users)| Ok((vworker, (input.cut(vworker)?, users)));
    let users = loaded.into_iter().map(with_cut).collect::<Result<_, Error>>()?;
    context.histories.put((context.parts.clock.monotonic(), input.schema()), side.touched.clone(), users);
    Ok(side)
}
