//! The local cluster of separate processes that `docent up` and `docent demo` run.
//!
//! | module | contents |
//! |---|---|
//! | [`layout`] | the data directory: ports, settings files, the secret and join tokens |
//! | [`children`] | starting, watching and stopping the processes |
//! | [`readiness`] | waiting until the cluster is ready |

pub mod children;
pub mod layout;
pub mod readiness;
