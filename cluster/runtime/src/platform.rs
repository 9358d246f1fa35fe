//! A member's environment as one value, injected at startup so that a whole node runs the same way in simulation as on
//! a machine.

use crate::clock::{Clock, SystemClock};
use crate::descriptors;
use crate::disk::{Disk, RealDisk};
use crate::net::{Net, Tcp};
use crate::threads::Threads;
use std::sync::Arc;
use std::time::Duration;

/// Everything outside of the process. Clones share it.
#[derive(Clone)]
pub struct Platform {
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
    /// Streams to other processes.
    pub net: Arc<dyn Net>,
    pub threads: Threads,
    pub engine: Engine,
    /// The limit on open files and connections.
    pub descriptors: usize,
    /// The simulated duration of the next journal sync under [`Threads::Inline`]; writes stay unsynced for that long. A
    /// real disk has its own latency.
    pub sync_latency: Arc<dyn Fn() -> Duration + Send + Sync>,
}

/// The storage engines for a member's state and metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// fjall and sled, with files and threads of their own.
    Embedded,
    /// Ours, on one thread, in memory, and durable through [`Disk`]. They pass the same tests.
    Twin,
}

impl std::fmt::Debug for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Platform").field("threads", &self.threads).field("engine", &self.engine).finish_non_exhaustive()
    }
}

impl Platform {
    /// The system clock, real disk, TCP and OS threads.
    #[must_use]
    pub fn real() -> Platform {
        Platform {
            clock: Arc::new(SystemClock::default()),
            disk: Arc::new(RealDisk),
            net: Arc::new(Tcp),
            threads: Threads::Os,
            engine: Engine::Embedded,
            descriptors: descriptors::raise(),
            sync_latency: Arc::new(|| Duration::ZERO),
        }
    }
}
