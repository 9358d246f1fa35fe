//! The foundation of every Docent process: supervised tasks, telemetry, and the traits through which all I/O
//! goes, so that a simulation can replace it.
//!
//! | module | contents |
//! |---|---|
//! | [`background`] | a separate runtime for async work that must not delay queries |
//! | [`clock`] | the clock trait, the system clock and a manual clock for tests |
//! | [`cpu_share`] | the processor time that a thread gets, and when it can afford to yield |
//! | [`deadline`] | request deadlines |
//! | [`descriptors`] | the limit on open files and connections |
//! | [`disk`] | the file system trait, the real disk, and a fake that loses unsynced data |
//! | [`entropy`] | random bytes for identities, tokens and tie-breaks |
//! | [`fair_semaphore`] | a semaphore at which collections take turns |
//! | [`listener`] | a listener that limits the number and idle time of its connections |
//! | [`net`] | the network trait and its TCP implementation |
//! | [`platform`] | the clock, disk, network, executor and storage engines that a member is started with |
//! | [`recent_alerts`] | recently reached limits and undeclared event types, for `docent status` |
//! | [`task_output`] | results with their type erased, so that task code is compiled once |
//! | [`tasks`] | the supervisor that spawns, counts and shuts down all tasks |
//! | [`telemetry`] | logs and metrics |
//! | [`threads`] | running blocking work, and lowering a thread's priority |
//! | [`traces`] | the spans of distributed traces |

pub mod background;
pub mod clock;
pub mod cpu_share;
pub mod deadline;
pub mod descriptors;
pub mod disk;
pub mod entropy;
pub mod fair_semaphore;
pub mod listener;
pub mod net;
pub mod platform;
pub mod recent_alerts;
pub mod task_output;
pub mod tasks;
pub mod telemetry;
pub mod threads;
pub mod traces;

pub use background::BackgroundRuntime;
pub use clock::{Clock, SystemClock};
pub use deadline::Deadline;
// Re-exported for the crates that do not depend on `docent-types`.
pub use docent_types::sabotage;
pub use fair_semaphore::{FairPermit, FairSemaphore};
pub use listener::{ConnectionHandle, LimitedListener};
pub use platform::{Platform, StorageEngineKind};
pub use recent_alerts::RecentAlerts;
pub use tasks::{OnExit, Supervisor};
pub use threads::BlockingExecutor;
