//! Lets the training worker query the live version, which the nodes already serve from memory.

use super::snapshot::TrainingSnapshots;
use crate::queries::user_query::UserQueryServiceFactory;
use crate::replicas::local_collection::LocalCollection;
use docent_feedback::Interaction;
use docent_gateway::Gateway;
use docent_gateway::data::model_search::{ModelSearch, ModelSearcher};
use docent_runtime::Deadline;
use docent_serving::products::ProductDirectory;
use docent_train::{AnonymousHistory, LiveRecommender, TrainError};
use docent_types::{CollectionId, ItemId, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

/// The timeout of one attempt at a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failing query is retried. This outlasts an election or the restart of a node, either of which would
/// otherwise let the new version go live without a comparison.
const RETRY_PERIOD: Duration = Duration::from_secs(20);
/// The pause between two attempts at a query.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The number of variants by which a product is named among the candidates of a query.
const MAX_CANDIDATE_VARIANTS: usize = 4;

/// Builds queries on this node and sends them to the item shards.
#[derive(Clone)]
pub struct ServingRecommender {
    pub user_queries: Arc<UserQueryServiceFactory>,
    pub training_snapshots: Arc<TrainingSnapshots>,
    pub gateway: Gateway,
    /// The runtime that serves clients. Queries run there because they share locks, batches and scan threads with those
    /// of clients, which a low-priority training thread would hold for too long.
    pub serving_runtime: Handle,
}

impl LiveRecommender for ServingRecommender {
    fn top_items(
        &self,
        job: u64,
        version: u64,
        history: AnonymousHistory,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<str>>, TrainError>> {
        async move {
            let query = self.clone().query_with_retries(job, version, history, limit);
            match AbortOnDropHandle::new(self.serving_runtime.spawn(query)).await {
                Ok(result) => result.map_err(|error| TrainError::Input(error.message)),
                Err(error) => Err(TrainError::Internal(format!("a query of the live version was aborted: {error}"))),
            }
        }
        .boxed()
    }
}

impl ServingRecommender {
    async fn query_with_retries(
        self,
        job: u64,
        version: u64,
        history: AnonymousHistory,
        limit: usize,
    ) -> Result<Vec<Arc<str>>> {
        let collection = self.training_snapshots.collection(job)?;
        let retry_deadline = Deadline::after(RETRY_PERIOD);
        loop {
            match self.query(collection, version, &history, limit).await {
                Err(error) if !retry_deadline.has_passed() => {
                    tracing::debug!(version, %error, "could not query the live version; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await; // No event signals that a replica can serve again.
                }
                result => return result,
            }
        }
    }

    async fn query(
        &self,
        collection: CollectionId,
        version: u64,
        history: &AnonymousHistory,
        limit: usize,
    ) -> Result<Vec<Arc<str>>> {
        let deadline = Deadline::after(QUERY_TIMEOUT);
        let gateway = self.gateway.in_collection(collection)?;
        let user_queries = self.user_queries.in_collection(collection)?;
        let ids = Self::id_translation(&user_queries.collection, version)?;
        let mut liked = Vec::with_capacity(history.likes.len());
        for like in &history.likes {
            let item_id = ids.to_serving_id(&like.item_id)?;
            liked.push(Interaction::new(item_id, like.confidence, like.last_ts_ms));
        }
        let attributes = history.attribute_features.clone();
        let query = user_queries.build_offline_query(liked, attributes, history.now_ms, version, deadline).await?;
        let Some(query) = query else { return Ok(Vec::new()) };

        let excluded_ids: Vec<ItemId> =
            history.excluded.iter().map(|id| ids.to_serving_id(id)).collect::<Result<_>>()?;
        let excluded = user_queries.item_rows.fingerprints(&excluded_ids)?;
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let candidates =
            history.candidates.as_ref().map(|candidates| ids.to_all_serving_ids(candidates)).transpose()?;
        let search = ModelSearch {
            version,
            query: &query,
            excluded: &excluded,
            limit,
            candidates: candidates.as_deref(),
            bulk: None,
        };
        let hits = ModelSearcher::new(&gateway).search_model_version(search, deadline).await?;
        Ok(hits.iter().map(|hit| ids.to_training_id(&hit.item_id)).collect())
    }

    fn id_translation(collection: &LocalCollection, version: u64) -> Result<IdTranslation> {
        let loaded = collection.models.get(version)?;
        let directory =
            loaded.product_attribute.as_ref().map(|attribute| collection.product_directories.get(attribute));
        Ok(IdTranslation(directory.transpose()?))
    }
}

/// Translates between training, which names products if there are any, and serving, which names their variants.
struct IdTranslation(Option<Arc<ProductDirectory>>);

impl IdTranslation {
    fn to_serving_id(&self, training_id: &str) -> Result<ItemId> {
        let id = ItemId::new(training_id)?;
        match &self.0 {
            Some(directory) => Ok(directory.variant_ids(&id).into_iter().min().unwrap_or(id)),
            None => Ok(id),
        }
    }

    /// Returns several variants of each product, because the first may be hidden.
    fn to_all_serving_ids(&self, training_ids: &[Arc<str>]) -> Result<Vec<ItemId>> {
        let mut ids = Vec::new();
        for training_id in training_ids {
            let id = ItemId::new(training_id)?;
            if let Some(directory) = &self.0 {
                let mut variants = directory.variant_ids(&id);
                variants.sort_unstable();
                ids.extend(variants.into_iter().take(MAX_CANDIDATE_VARIANTS));
            }
            ids.push(id);
        }
        Ok(ids)
    }

    fn to_training_id(&self, item_id: &ItemId) -> Arc<str> {
        match &self.0 {
            Some(directory) => directory.product_id(item_id).as_arc().clone(),
            None => item_id.as_arc().clone(),
        }
    }
}
