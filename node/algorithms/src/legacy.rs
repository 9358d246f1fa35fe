//! What this crate knows about the model parts of earlier releases.

/// The code of both kinds of part in a hybrid or a blend of release 0.1.0. It must not be used again.
pub(crate) const RETIRED_COMPOSITE_CODE: u8 = 8;

/// The error for a part with [`RETIRED_COMPOSITE_CODE`].
pub(crate) const RETIRED_COMPOSITE_ERROR: &str =
    "the model is from docent 0.1.0, which this binary cannot load; train a new version with `docent train`";
