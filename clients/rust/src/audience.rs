//! Runs the scan for an item's audience to its end, and merges the responses.

use crate::cluster_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Error;
use docent_types::audience::{
    DEFAULT_AUDIENCE_SIZE, MAX_AUDIENCE_PAGE_USERS, MAX_AUDIENCE_SIZE, size_with_replacements,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time for which each call scans if the request does not say. It is the interval between reports of progress.
const SCAN_TIME: Duration = Duration::from_secs(2);

impl ClusterClient {
    /// Returns the best `request.n` users for an item among all users, best first. `report_progress` is called with each
    /// response.
    ///
    /// If a node fails, the scan continues on another. At the end the users are checked again, so that nobody is
    /// returned who opted out, was erased or got the item during the scan.
    ///
    /// ```no_run
    /// # use docent_client::{ClusterClient, Error, v1};
    /// # async fn example(cluster: &ClusterClient) -> Result<(), Error> {
    /// let request = v1::GetAudienceRequest { item_id: "oolong".to_owned(), n: 50_000, ..Default::default() };
    /// let audience = cluster.scan_audience(request, |response| eprintln!("{}", response.progress)).await?;
    /// println!("{} users under version {}", audience.users.len(), audience.version);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of `GetAudience` and `CheckAudience`, if they persist. There is no partial result.
    pub async fn scan_audience(
        &self,
        mut request: v1::GetAudienceRequest,
        mut report_progress: impl FnMut(&v1::AudienceResponse),
    ) -> Result<v1::AudienceResponse, Error> {
        let size = if request.n == 0 { DEFAULT_AUDIENCE_SIZE } else { request.n };
        if size > MAX_AUDIENCE_SIZE {
            return Err(Error::invalid("n", format!("n is {size}; it must be from 1 to {MAX_AUDIENCE_SIZE}")));
        }
        let kept_count = size_with_replacements(size);
        request.n = kept_count.min(MAX_AUDIENCE_SIZE);
        if request.scan_ms == 0 {
            request.scan_ms = SCAN_TIME.min(self.timeout() / 4).as_millis().max(1) as u32;
        }

        let mut best_users = Vec::new();
        let mut response = self.call_idempotent(GrpcClient::get_audience, request.clone()).await?;
        loop {
            report_progress(&response);
            best_users.append(&mut response.users);
            best_users.sort_by(|a: &v1::AudienceMember, b| b.score.total_cmp(&a.score));
            best_users.truncate(kept_count as usize);
            if response.next_cursor.is_empty() {
                break;
            }
            request.cursor = response.next_cursor;
            response = self.call_with_retries(GrpcClient::get_audience, &request).await?;
        }

        let mut users = Vec::new();
        for chunk in best_users.chunks(MAX_AUDIENCE_PAGE_USERS) {
            let user_ids = chunk.iter().map(|user| user.user_id.clone()).collect();
            let check = v1::CheckAudienceRequest { item_id: request.item_id.clone(), user_ids };
            let checked = self.call_with_retries(GrpcClient::check_audience, &check).await?;
            let eligible_ids: BTreeSet<String> = checked.user_ids.into_iter().collect();
            users.extend(chunk.iter().filter(|user| eligible_ids.contains(&user.user_id)).cloned());
        }
        users.truncate(size as usize);
        Ok(v1::AudienceResponse { users, ..response })
    }
}
