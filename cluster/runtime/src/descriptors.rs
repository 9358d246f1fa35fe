//! The operating system's limit on this process's open files and connections.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The fallback if the limit cannot be read: the default on most systems.
const DEFAULT_LIMIT: usize = 1_024;

/// macOS reports no hard limit, but may refuse a soft limit above `OPEN_MAX`, which would leave its default of 256. See
/// its setrlimit(2).
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit on file descriptors to the hard limit, which needs no privileges, and returns the limit that
/// is then in effect.
pub fn raise_limit() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return DEFAULT_LIMIT };
    let wanted = if cfg!(target_os = "macos") { hard.min(MACOS_OPEN_MAX) } else { hard };
    let is_raised = soft < wanted && setrlimit(Resource::RLIMIT_NOFILE, wanted, hard).is_ok();
    usize::try_from(if is_raised { wanted } else { soft }).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        let limit = raise_limit();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!((soft, limit as u64), (hard, hard));
    }
}
