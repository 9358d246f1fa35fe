//! The operating system's limit on this process's open files and connections.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The fallback if the limit cannot be read: the default on most systems.
const DEFAULT_LIMIT: usize = 1_024;

/// Raises the soft limit to the hard one, which needs no privilege, and gives what holds then.
pub fn raise_limit() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return DEFAULT_LIMIT };
    let raised = soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok();
    usize::try_from(if raised { hard } else { soft }).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_as_high_as_it_may_be() {
        let limit = raise_limit();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!((soft, limit as u64), (hard, hard));
    }
}
