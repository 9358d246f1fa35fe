//! Finds the replicas that serve a request, and calls them.

pub(crate) mod batch;
pub(crate) mod metadata_view;
pub(crate) mod router;
