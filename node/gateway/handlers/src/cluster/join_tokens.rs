//! Lists and revokes join tokens.

use super::ClusterHandlers;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_types::Result;
use docent_types::admission::JoinTokenStatus;
use futures::future::BoxFuture;

impl<'a> ClusterHandlers<'a> {
    /// Lists the join tokens that have been used or revoked, in order of id.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_join_tokens(self) -> BoxFuture<'a, Result<Vec<JoinTokenStatus>>> {
        let work = async move {
            let now_ms = self.gateway.clock().now_ms();
            Ok(self.gateway.router().cluster_metadata.borrow().admission.token_statuses(now_ms))
        };
        self.gateway.admit(Operation::ListJoinTokens, work)
    }

    /// Makes a join token admit no further node, whether or not it has been used.
    ///
    /// # Errors
    /// `Invalid` if `id` is not 32 hexadecimal digits.
    pub fn revoke_join_token(self, id: String) -> BoxFuture<'a, Result<()>> {
        let work =
            async move { self.gateway.change_cluster_metadata(CoordinatorRequest::RevokeJoinToken(id.parse()?)).await };
        self.gateway.admit(Operation::RevokeJoinToken, work)
    }
}
