//! The node's identity, stored in its data directory. A directory without one is a new node and gets a new id.

use docent_meta::LocalMetaStore;
use docent_runtime::entropy;
use docent_types::{ClusterId, Error, ErrorKind, NodeId, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const IDENTITY_KEY: &str = "identity";

/// The identity as stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRecord {
    /// Drawn once; makes a repeated join harmless.
    pub nonce: u128,
    /// The cluster and id, once joined.
    pub member: Option<(ClusterId, NodeId)>,
}

/// The identity record and the process-wide identity that it feeds.
#[derive(Debug)]
pub struct NodeIdentity {
    pub record: IdentityRecord,
    meta_store: LocalMetaStore,
    process: Arc<docent_rpc::ProcessIdentity>,
}

impl NodeIdentity {
    /// The identity in `meta`; draws the nonce of a new directory.
    pub fn open(meta: &LocalMetaStore, process: Arc<docent_rpc::ProcessIdentity>) -> Result<NodeIdentity> {
        let internal = |error: &dyn std::fmt::Display| Error::new(ErrorKind::Internal, error.to_string());
        let record = match meta.get(IDENTITY_KEY).map_err(|error| internal(&error))? {
            Some(record) => record,
            None => {
                let nonce = entropy::u128().map_err(|error| internal(&error))?;
                let record = IdentityRecord { nonce, member: None };
                meta.put(IDENTITY_KEY, &record).map_err(|error| internal(&error))?;
                record
            }
        };
        if let Some((cluster, node)) = record.member {
            process.set_cluster(cluster)?;
            process.set_node(node)?;
        }
        Ok(NodeIdentity { record, meta_store: meta.clone(), process })
    }

    /// Keeps what a join gave; another cluster's answer is refused.
    pub fn record_join(&mut self, cluster: ClusterId, node: NodeId) -> Result<()> {
        self.process.set_cluster(cluster)?;
        self.process.set_node(node)?;
        if self.record.member != Some((cluster, node)) {
            self.record.member = Some((cluster, node));
            let kept = self.meta_store.put(IDENTITY_KEY, &self.record);
            kept.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
        }
        Ok(())
    }
}
