//! The classes of callers, which do not compete for resources.

/// The callers who share one pool of slots and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerClass {
    /// Callers with a secret key, the node itself, and callers without a key on a port that needs none.
    Backend,
    /// Publishable keys, user tokens, and callers who have not proved who they are.
    Public,
}
