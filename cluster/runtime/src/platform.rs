//! A member's environment as one value, injected at startup so that a whole node runs the same way in simulation as on
//! a machine.

use crate::clock::{Clock, SystemClock};
use crate::descriptors;
use crate::disk::{Disk, RealDisk};
use crate::net::{NetworkProvider, TcpNetwork};
use crate::threads::BlockingExecutor;
use docent_types::upgrade::BuildInfo;
use std::sync::Arc;
use std::time::Duration;

/// A process's access to time, files, the network and threads. Clones share the underlying resources.
#[derive(Clone)]
pub struct Platform {
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
    pub net: Arc<dyn NetworkProvider>,
    pub threads: BlockingExecutor,
    pub engine: StorageEngineKind,
    /// The limit on open files and connections.
    pub max_descriptors: usize,
    /// Returns the simulated duration of the next journal sync, during which its writes stay unsynced. It is used only
    /// with [`BlockingExecutor::Inline`].
    pub sync_latency: Arc<dyn Fn() -> Duration + Send + Sync>,
    /// The running binary, which the member reports to the coordinators.
    pub build: BuildInfo,
    /// A name that all processes on this machine share, also those in containers, if the system has one.
    pub machine: Option<String>,
}

/// The storage engines for a member's state and metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageEngineKind {
    /// fjall and sled, which use the real file system and their own threads.
    Embedded,
    /// Single-threaded in-memory fakes that persist through [`Disk`]. They pass the same tests as the real engines.
    InMemory,
}

impl std::fmt::Debug for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Platform").field("threads", &self.threads).field("engine", &self.engine).finish_non_exhaustive()
    }
}

impl Platform {
    /// Returns the production platform: the system clock, the real disk, TCP and OS threads. It also raises the
    /// process's limit on file descriptors.
    #[must_use]
    pub fn real() -> Platform {
        Platform {
            clock: Arc::new(SystemClock::default()),
            disk: Arc::new(RealDisk),
            net: Arc::new(TcpNetwork),
            threads: BlockingExecutor::Os,
            engine: StorageEngineKind::Embedded,
            max_descriptors: descriptors::raise_limit(),
            sync_latency: Arc::new(|| Duration::ZERO),
            build: BuildInfo::with_commit("unknown"),
            machine: running_kernel_name(),
        }
    }
}

/// Names the machine after the random id that Linux draws when it boots. Containers share that id, but not the host
/// name or `/etc/machine-id`, and cloned disks share the last two.
fn running_kernel_name() -> Option<String> {
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("boot-{}", boot_id.get(..8)?))
}
