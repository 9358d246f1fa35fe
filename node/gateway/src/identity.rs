//! Who the caller is, what it may do, and the pseudonyms of the ids that it names.

pub mod authenticator;
pub mod browser;
pub mod person;
pub mod principal;
pub mod provider;
pub mod pseudonyms;
