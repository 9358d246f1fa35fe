//! The foundation of every Docent process: supervised tasks, settings, telemetry, and the seams to the outside world.
//!
//! | module | owns |
//! |---|---|
//! | [`background`] | where async work is done that steps back behind serving |
//! | [`clock`] | the only place that reads a clock, and its fake |
//! | [`deadline`] | how long a caller still waits |
//! | [`descriptors`] | how many files and connections this process may have |
//! | [`disk`] | files, and a fake disk that loses what was not synced |
//! | [`hits`] | the limits that this process has reached lately, and undeclared types of events |
//! | [`net`] | streams between addresses |
//! | [`port`] | the connections of a listener: how many, how long |
//! | [`cpu_share`] | the processor time that a thread gets, and when it may yield |
//! | [`threads`] | where blocking work is done |
//! | [`platform`] | those four and the storage engines, as one value that a member is started with |
//! | [`entropy`] | ambient randomness: identities, tokens, tie-breaks; never in `apply` or in training |
//! | [`tasks`] | every task of a process: named, counted, ended in order |
//! | [`settings`] | one TOML file per member into one serde tree |
//! | [`telemetry`] | logs and metrics |

pub mod background;
pub mod clock;
pub mod cpu_share;
pub mod deadline;
pub mod descriptors;
pub mod disk;
pub mod entropy;
pub mod listener;
pub mod net;
pub mod platform;
pub mod recent_alerts;
pub mod settings;
pub mod tasks;
pub mod telemetry;
pub mod threads;

pub use background::BackgroundRuntime;
pub use clock::{Clock, SystemClock};
pub use deadline::Deadline;
// For the crates that do not know the vocabulary.
pub use docent_types::sabotage;
pub use listener::{ConnectionHandle, LimitedListener};
pub use platform::{Platform, StorageEngineKind};
pub use recent_alerts::RecentAlerts;
pub use tasks::{OnExit, Supervisor};
pub use threads::BlockingExecutor;
