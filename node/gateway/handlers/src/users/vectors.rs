//! Writes the users' vectors that belong to a set of imported item vectors.

use super::UserHandlers;
use docent_api::operations::Operation;
use docent_api::user_vectors::PutUserVectorsResponse;
use docent_gateway::data::users::UserAccess;
use docent_gateway::gateway::metadata::METADATA_PROPAGATION_TIMEOUT;
use docent_gateway::identity::pseudonyms::for_field;
use docent_gateway::routing::batch;
use docent_gateway::routing::splits::WrittenProposal;
use docent_proto::internal::shard::unexpected_shard_response;
use docent_runtime::Deadline;
use docent_types::collection::CollectionState;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::user_vector::{SkippedUserVectors, UserVectorRow, validate_user_vector};
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, UserId};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

impl<'a> UserHandlers<'a> {
    /// Stores a batch of vectors. If a user has several, the last one counts.
    ///
    /// # Errors
    /// `Invalid`, naming the row; `NotFound` for an unknown set; any error from the shards. It is safe to retry.
    pub fn put_user_vectors(
        self,
        vector_set: u64,
        mut rows: Vec<UserVectorRow>,
    ) -> BoxFuture<'a, Result<PutUserVectorsResponse>> {
        let work = async move {
            batch::check_size("vectors", rows.len())?;
            let mut ids = self.gateway.id_translator();
            let mut named_ids: BTreeMap<UserId, String> = BTreeMap::new();
            for (index, row) in rows.iter_mut().enumerate() {
                let named_id = row.user_id.to_string();
                row.user_id = validate_user_vector("vector", &row.vector)
                    .and_then(|()| ids.identify_user(&named_id))
                    .map_err(|error| error.with_field_prefix(&format!("vectors[{index}]")))?;
                named_ids.insert(row.user_id.clone(), named_id);
            }
            self.check_vector_lengths(vector_set, &rows).await?;

            let row_count = rows.len();
            let deadline = self.gateway.write_deadline();
            let write = |shard, rows| self.put_vectors_into_shard(shard, vector_set, rows, &named_ids, deadline);
            let written = self.gateway.write_in_proposals(Keyspace::Users, rows, |row| row.user_id.as_str(), write);
            let SkippedUserVectors { mut erased, mut opted_out, mut merged } = SkippedUserVectors::<String>::default();
            for skipped in written.await? {
                erased.extend(skipped.erased);
                opted_out.extend(skipped.opted_out);
                merged.extend(skipped.merged);
            }
            let stored = (row_count - erased.len() - opted_out.len() - merged.len()) as u32;
            Ok(PutUserVectorsResponse { stored, erased, opted_out, merged })
        };
        self.gateway.admit(Operation::PutUserVectors, work)
    }

    async fn check_vector_lengths(self, vector_set: u64, rows: &[UserVectorRow]) -> Result<()> {
        // The upload may just have been started through another node.
        let is_known = move |collection: &CollectionState| dim_of_set(collection, vector_set).is_some();
        self.gateway.wait_for_collection(METADATA_PROPAGATION_TIMEOUT, is_known).await;
        let Some(dim) = dim_of_set(&self.gateway.collection(), vector_set) else {
            let message = format!("no upload, job or version has the vector set {vector_set}");
            return Err(for_field(Error::new(ErrorKind::NotFound, message), "vector_set"));
        };
        if let Some(index) = rows.iter().position(|row| row.vector.len() != dim) {
            let message = format!("the vector has {} numbers, but the items' have {dim}", rows[index].vector.len());
            return Err(Error::invalid(format!("vectors[{index}].vector"), message));
        }
        Ok(())
    }

    /// Writes one proposal, and returns the skipped users as the client named them.
    async fn put_vectors_into_shard(
        self,
        shard: ShardId,
        vector_set: u64,
        rows: Vec<UserVectorRow>,
        named_ids: &BTreeMap<UserId, String>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<SkippedUserVectors<String>>> {
        let names: Vec<String> = rows.iter().map(|row| named_ids[&row.user_id].clone()).collect();
        let command = UserCommand::PutVectors { vector_set, rows };
        let outcome = UserAccess::new(self.gateway).write_user_shard(shard, command, deadline).await?;
        let UserOutcome::VectorsStored(skipped) = outcome else { return Err(unexpected_shard_response(shard)) };
        Ok(WrittenProposal::whole(SkippedUserVectors {
            erased: batch::select_by_index(&names, &skipped.erased),
            opted_out: batch::select_by_index(&names, &skipped.opted_out),
            merged: batch::select_by_index(&names, &skipped.merged),
        }))
    }
}

fn dim_of_set(collection: &CollectionState, vector_set: u64) -> Option<usize> {
    collection.vector_sets().find(|set| set.id == vector_set).map(|set| usize::from(set.dim))
}
