//! Lists what the candidates of a comparison have recommended to single users.

use super::ExportHandlers;
use docent_api::operations::Operation;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_proto::internal::ServiceId;
use docent_proto::internal::comparison::{ComparedUserPage, ComparisonAction, ComparisonRequest};
use docent_runtime::Deadline;
use docent_types::comparison::{ComparedUser, KEPT_LISTS_HOURS};
use docent_types::listing::{DEFAULT_PAGE_LIMIT, PAGE_BYTES, Page, PageRequest};
use docent_types::metadata::{JobState, TrainingJob};
use docent_types::{Error, ErrorKind, Result, codec};
use futures::future::BoxFuture;

/// The memory that is reserved for a page, which is held as it arrived, decoded, and encoded for the client.
const PAGE_MEMORY_BYTES: usize = 8 * PAGE_BYTES;

/// A page of a comparison's users as the caller may see it.
#[derive(Clone, Debug, PartialEq)]
pub struct ExportedComparedUsers {
    pub page: Page<ComparedUser>,
    /// The number of users who were removed from the page, because they have opted out or were erased or merged.
    pub omitted_users: u32,
}

impl<'a> ExportHandlers<'a> {
    /// Returns a page of a comparison's users, those whose lists changed most first.
    ///
    /// # Errors
    /// `NotFound` for an unknown job; `Conflict` if it has no lists, or no longer has them; `Unavailable` if they or
    /// the consent of their users cannot be read now.
    pub fn list_compared_users(self, job: u64, request: PageRequest) -> BoxFuture<'a, Result<ExportedComparedUsers>> {
        let work = async move {
            let budget = request.budget(DEFAULT_PAGE_LIMIT)?;
            let cursors = ListCursorCodec::new(self.gateway, Operation::ListComparedUsers).with_scope(&job.to_string());
            let start = request.cursor.map(|cursor| cursors.decode(&cursor)).transpose()?.unwrap_or(0);
            let collection = self.gateway.collection();
            let Some(job) = collection.jobs.get(&job) else {
                return Err(Error::new(ErrorKind::NotFound, format!("the cluster does not know job {job}")));
            };
            let deadline = self.gateway.write_deadline();
            self.gateway.memory_budget().reserve(PAGE_MEMORY_BYTES, deadline).await?.hold_until_response_is_sent();

            let action = ComparisonAction::ReadUsers { start, budget };
            let ComparedUserPage { mut users, next_start } = self.fetch_compared_users(job, action, deadline).await?;
            let exportable = self.exportable_users(users.iter().map(|user| &user.user_id).collect(), deadline).await?;
            let stored_count = users.len();
            users.retain(|user| exportable.contains(&user.user_id));
            let mut ids = self.gateway.id_translator();
            for user in &mut users {
                user.user_id = ids.present_user_id(&user.user_id)?;
            }
            Ok(ExportedComparedUsers {
                omitted_users: (stored_count - users.len()) as u32,
                page: Page { entries: users, next_cursor: next_start.map(|next| cursors.encode(&next)) },
            })
        };
        self.gateway.admit(Operation::ListComparedUsers, work)
    }

    /// Asks the node that drove the job's last attempt.
    async fn fetch_compared_users(
        self,
        job: &TrainingJob,
        action: ComparisonAction,
        deadline: Deadline,
    ) -> Result<ComparedUserPage> {
        let id = job.id;
        let reason = match job.state {
            _ if job.comparison.is_none() => Some("is not a comparison"),
            JobState::Succeeded => None,
            JobState::Queued | JobState::Running => Some("has not finished; wait for it"),
            JobState::Failed | JobState::Cancelled => Some("has not succeeded, so it has no lists"),
        };
        if let Some(reason) = reason {
            return Err(Error::new(ErrorKind::Conflict, format!("job {id} {reason}")));
        }

        let mut page = None;
        if let Some(driver) = job.driver.filter(|driver| self.gateway.newest_metadata().is_node_alive(*driver)) {
            let body = codec::encode(&ComparisonRequest { job: id, epoch: job.epoch, action });
            let call = self.gateway.router().peer_client.call(driver, ServiceId::Comparisons, body, deadline);
            page = codec::decode("a page of compared users", &deadline.run_with_timeout("a node", call).await?)?;
        }
        page.ok_or_else(|| {
            let message = format!(
                "the users' lists of job {id} are gone; they last {KEPT_LISTS_HOURS} hours, unless a node stops, a \
                 purge runs or newer comparisons take their place. Compare again"
            );
            Error::new(ErrorKind::Conflict, message)
        })
    }
}
