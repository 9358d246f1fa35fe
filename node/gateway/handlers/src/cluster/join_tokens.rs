//! Lists and revokes join tokens.

use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_types::Result;
use docent_types::admission::JoinTokenStatus;

impl Gateway {
    /// Lists the join tokens that have been used or revoked, in order of id.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn list_join_tokens(&self) -> Result<Vec<JoinTokenStatus>> {
        let work = async {
            let now_ms = self.inner.clock.now_ms();
            Ok(self.inner.router.cluster_metadata.borrow().admission.token_statuses(now_ms))
        };
        self.admit(Operation::ListJoinTokens, work).await
    }

    /// Makes a join token admit no further node, whether or not it has been used.
    ///
    /// # Errors
    /// `Invalid` if `id` is not 32 hexadecimal digits.
    pub async fn revoke_join_token(&self, id: String) -> Result<()> {
        let work = async { self.change_cluster_metadata(CoordinatorRequest::RevokeJoinToken(id.parse()?)).await };
        self.admit(Operation::RevokeJoinToken, work).await
    }
}
