//! Replaces the crate `colored`, whose licence (MPL-2.0) is not among the permissive ones of `deny.toml`.
//!
//! `tokenizers` depends on it through `ptr_hash`, which makes one line of its trace log bold. Remove this crate and the
//! patch in `Cargo.toml` once `cargo tree --invert colored` shows no such dependency.

/// The one method that `ptr_hash` calls.
pub trait Colorize: Sized {
    /// Returns the text unchanged.
    fn bold(self) -> Self {
        self
    }
}

impl Colorize for String {}
