//! Exports the recommendations of all users, from one model version.

use crate::RecommendHandlers;
use docent_api::operations::Operation;
use docent_gateway::data::export::{ExportReadPoint, PageStream, ShardExporter, unexpected_page_error};
use docent_gateway::data::users::UserAccess;
use docent_pipeline::ResponseDetail;
use docent_proto::internal::shard::{ExportKind, ExportPage};
use docent_types::query::{Degradation, ItemSource, QuerySubject, RecommendRequest, RecommendResponse};
use docent_types::results::ListOrigin;
use docent_types::rules::BusinessRules;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, UserId};
use futures::future::BoxFuture;
use futures::stream::TryChunksError;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// The maximum number of warnings in one page of recommendations.
const MAX_WARNINGS_PER_PAGE: usize = 10;
/// Number of users in one page of recommendations.
const USERS_PER_PAGE: usize = 256;
/// The same with titles, which can make a list a hundred times as long.
const USERS_PER_DETAILED_PAGE: usize = 16;
/// Deadline for one user's recommendations in an export. It is generous, because no end user is waiting.
const RECOMMEND_DEADLINE_MS: u32 = 30_000;

/// A page of users with their top recommendations.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendationPage {
    /// The model version that ranked the items.
    pub version: u64,
    pub users: Vec<UserRecommendations>,
    /// The first few distinct warnings about the lists, including those of users who were skipped.
    pub warnings: Vec<String>,
}

/// One user's list in an export of recommendations.
#[derive(Clone, Debug, PartialEq)]
pub struct UserRecommendations {
    pub user_id: UserId,
    /// Best first.
    pub item_ids: Vec<ItemId>,
    /// With details: the title of each item, which is empty for an item without one.
    pub titles: Vec<String>,
    /// With details: the id that credits clicks to this list.
    pub recommendation_id: Option<String>,
}

/// What an export has found for one user.
struct ExportedList {
    /// `None` if the user is skipped.
    list: Option<UserRecommendations>,
    warnings: Vec<String>,
}

impl RecommendationPage {
    fn from_lists(version: u64, lists: Vec<ExportedList>) -> RecommendationPage {
        let mut page = RecommendationPage { version, users: Vec::new(), warnings: Vec::new() };
        for list in lists {
            for warning in list.warnings {
                if page.warnings.len() < MAX_WARNINGS_PER_PAGE && !page.warnings.contains(&warning) {
                    page.warnings.push(warning);
                }
            }
            page.users.extend(list.list);
        }
        page
    }
}

impl<'a> RecommendHandlers<'a> {
    /// Streams every user's list under `rules` and a scenario, ordered by shard and pseudonym. Users without events
    /// get the list of a new visitor. A user is skipped after an opt-out or an erasure, or if the list is empty. So is
    /// an anonymous visitor without a personal list, whom no mail can reach. Lists `with_details` count in the results.
    ///
    /// # Errors
    /// `Invalid` for the rules; `NotFound` if no model is live or the scenario is unknown. The stream ends with
    /// `Unavailable` if a recommendation is degraded, and with `Conflict` if the live version or the scenario changes.
    pub fn export_recommendations(
        self,
        rules: BusinessRules,
        scenario: Option<String>,
        with_details: bool,
    ) -> BoxFuture<'a, Result<PageStream<RecommendationPage>>> {
        Box::pin(async move {
            let version = self.gateway.live_version()?;
            let operation = Operation::ExportRecommendations;
            let id_pages = ShardExporter::new(self.gateway)
                .export_keyspace(operation, Keyspace::Users, ExportKind::UserIds, ExportReadPoint::Latest)
                .await?;
            // Each user replaces the template's subject.
            let template = Arc::new(RecommendRequest {
                rules,
                scenario,
                deadline_ms: RECOMMEND_DEADLINE_MS,
                ..RecommendRequest::new(QuerySubject::Basket(Vec::new(), None))
            });
            let scenario_revision = self.check_rules(&template).await?;

            let user_ids = id_pages.map_ok(|page| match page {
                ExportPage::UserIds(user_ids) => futures::stream::iter(user_ids.into_iter().map(Ok)).boxed(),
                _ => futures::stream::iter([Err(unexpected_page_error())]).boxed(),
            });

            let gateway = self.gateway.clone();
            let requests = user_ids.try_flatten().map(move |user_id| {
                let gateway = gateway.clone();
                let template = template.clone();
                async move {
                    RecommendHandlers::new(&gateway)
                        .recommend_for_export(user_id?, &template, version, scenario_revision, with_details)
                        .await
                }
            });
            let pages = requests
                .buffered(self.gateway.settings().export_concurrency.clamp(1, 256))
                .try_chunks(if with_details { USERS_PER_DETAILED_PAGE } else { USERS_PER_PAGE })
                .map_err(|TryChunksError(_partial_page, error)| error)
                .map_ok(move |lists| RecommendationPage::from_lists(version, lists));
            Ok(pages.boxed())
        })
    }

    /// Computes one user's list with the rules of `template`.
    async fn recommend_for_export(
        self,
        user_id: UserId,
        template: &RecommendRequest,
        version: u64,
        scenario_revision: Option<u64>,
        with_details: bool,
    ) -> Result<ExportedList> {
        let request = RecommendRequest { subject: QuerySubject::User(user_id.clone()), ..template.clone() };
        let detail = if with_details { ResponseDetail::DetailedExport } else { ResponseDetail::IdsOnly };
        let response = self.recommend_admitted(&request, detail).await?;
        if response.model.version != version {
            let message = format!(
                "version {} went live during the export of version {version}; export again",
                response.model.version
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        if response.scenario.as_ref().map(|(_, revision)| *revision) != scenario_revision {
            return Err(Error::new(ErrorKind::Conflict, "the scenario changed during the export; export again"));
        }
        check_complete(&response)?;
        let is_personalized = response.items.iter().any(|item| item.source == ItemSource::Model);
        let is_unknown_visitor = !is_personalized && UserAccess::new(self.gateway).is_anonymous_visitor(&user_id)?;
        if !response.is_for_consenting_user || response.items.is_empty() || is_unknown_visitor {
            return Ok(ExportedList { list: None, warnings: response.warnings });
        }

        let mut list = UserRecommendations {
            user_id: self.gateway.id_translator().present_user_id(&user_id)?,
            item_ids: response.items.iter().map(|item| item.item_id.clone()).collect(),
            titles: Vec::new(),
            recommendation_id: None,
        };
        if with_details {
            for recommended in response.items {
                let Some(item) = recommended.item else {
                    return Err(Error::new(ErrorKind::Unavailable, "an item's title could not be read; export again"));
                };
                list.titles.push(item.title.unwrap_or_default());
            }
            list.recommendation_id = Some(response.recommendation_id);
            let origin = ListOrigin { scenario: request.scenario, list: request.subject.result_name().to_owned() };
            self.gateway.served_lists().record(self.gateway.collection().id, origin, self.gateway.clock().now_ms());
        }
        Ok(ExportedList { list: Some(list), warnings: response.warnings })
    }
}

/// Rejects a response that lacks a shard or the user's history. Slightly stale items are acceptable.
fn check_complete(response: &RecommendResponse) -> Result<()> {
    for degradation in &response.coverage.degraded {
        if !matches!(degradation, Degradation::StaleItems { .. }) {
            let message = format!("the export stopped at a degraded recommendation ({degradation:?}); export again");
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
    }
    Ok(())
}
