//! The operating system's limit on this process's open files and connections.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The fallback if the limit cannot be read: the default on most systems.
const DEFAULT_LIMIT: usize = 1_024;

/// Raises the soft limit on file descriptors to the hard limit, which needs no privileges, and returns the limit that
/// is then in effect.
pub fn raise_limit() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return DEFAULT_LIMIT };
    let is_raised = soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok();
    usize::try_from(if is_raised { hard } else { soft }).unwrap_or(usize::MAX)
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
