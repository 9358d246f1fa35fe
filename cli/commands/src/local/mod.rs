//! The local cluster of separate processes that `docent up` and `docent demo` run.
//!
//! | module | contents |
//! |---|---|
//! | [`layout`] | the data directory: ports, settings files, the secret and join tokens |
//! | [`data_key`] | the data key beside that directory |
//! | [`access`] | the CA and key of `--secure`, and the commands that call the cluster |
//! | `port_settings` | whether a node's settings file requires TLS and keys |
//! | [`children`] | starting, watching and stopping the processes |
//! | [`readiness`] | waiting until the cluster is ready |

pub mod access;
pub mod children;
pub mod data_key;
pub mod layout;
mod port_settings;
pub mod readiness;
