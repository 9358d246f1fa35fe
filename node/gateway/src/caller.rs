//! The caller of a request. Every method of a [`Gateway`](crate::Gateway) acts for the caller of its handle.

use docent_types::{Error, Kind, Result, TenantId};

/// A client as the gateway knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The tenant whose users and items it reads and writes.
    pub tenant: TenantId,
    /// Its name in refusals; a program's or an operator's, never a user id.
    pub subject: String,
    pub rights: Vec<Right>,
}

/// A class of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Queries, single objects, and the state of the cluster.
    Read,
    /// Permission to make any change.
    Write,
    /// Whole shards: exports, backups and their comparison.
    Export,
}

impl Caller {
    /// Every client until there is access control: all rights in the default tenant.
    pub fn anonymous() -> Caller {
        let rights = vec![Right::Read, Right::Write, Right::Export];
        Caller { tenant: TenantId::default(), subject: "anonymous".to_owned(), rights }
    }

    pub(crate) fn check(&self, right: Right) -> Result<()> {
        let refused = || Error::new(Kind::Unauthenticated, format!("{} lacks the right {right:?}", self.subject));
        self.rights.contains(&right).then_some(()).ok_or_else(refused)
    }
}
