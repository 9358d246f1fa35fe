//! Reads a cluster's configuration in the form of the file.

use super::call;
use super::file::CollectionConfig;
use crate::commands::collections::is_dropped;
use crate::commands::training_flags::algorithm_registry;
use docent_api::rules::Scenario;
use docent_api::schedules::SetScheduleRequest;
use docent_client::{ClusterClient, CollectionName, GrpcClient};
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::v1;
use docent_types::training::{ALGORITHM_KEY, RawSettings};
use docent_types::{ErrorKind, Result};
use jiff::SignedDuration;
use std::collections::BTreeMap;

/// The collections that the caller can see.
pub(super) struct VisibleCollections {
    pub(super) by_name: BTreeMap<CollectionName, v1::Collection>,
    /// The collection to which the flag or the key confines the command.
    pub(super) selected: Option<CollectionName>,
    pub(super) has_cluster_key: bool,
}

impl VisibleCollections {
    pub(super) async fn fetch(cluster: &ClusterClient) -> Result<VisibleCollections> {
        let selected = cluster.collection().cloned();
        let mut visible = VisibleCollections { by_name: BTreeMap::new(), selected, has_cluster_key: true };
        match call(&cluster.without_collection(), GrpcClient::list_collections, v1::ListCollectionsRequest {}).await {
            Ok(response) => {
                for collection in response.collections {
                    visible.by_name.insert(CollectionName::new(&collection.name)?, collection);
                }
            }
            Err(error) if error.kind == ErrorKind::PermissionDenied => {
                let request = v1::GetCollectionRequest { without_usage: true, ..Default::default() };
                let own = call(cluster, GrpcClient::get_collection, request).await?;
                let name = CollectionName::new(&own.name)?;
                visible.by_name.insert(name.clone(), own);
                visible.selected = Some(name);
                visible.has_cluster_key = false;
            }
            Err(error) => return Err(error),
        }
        Ok(visible)
    }

    /// Returns the names of the collections that are not dropped.
    pub(super) fn active(&self) -> impl Iterator<Item = &CollectionName> {
        self.by_name.iter().filter(|(_, collection)| !is_dropped(collection)).map(|(name, _)| name)
    }

    /// Reads the configuration of one collection. Its schema has the current revision.
    pub(super) async fn fetch_config(
        &self,
        cluster: &ClusterClient,
        name: &CollectionName,
    ) -> Result<CollectionConfig> {
        let client = cluster.with_collection(name.clone());
        let limits = self.by_name.get(name).and_then(|collection| collection.limits).unwrap_or_default();
        let schema = call(&client, GrpcClient::get_schema, v1::GetSchemaRequest {}).await?.try_into()?;
        let mut config = CollectionConfig { limits: limits.into(), schema: Some(schema), ..Default::default() };
        if let Some(collection) = self.by_name.get(name) {
            config.pseudonym_scope = Some(CollectionName::new(&collection.pseudonym_scope)?);
        }
        for (name, message) in call(&client, GrpcClient::list_scenarios, v1::ListScenariosRequest {}).await?.scenarios {
            let stored = docent_types::rules::Scenario { revision: 0, rules: message.try_into()? };
            config.scenarios.insert(name, Scenario { revision: None, ..Scenario::from(stored) });
        }
        for schedule in call(&client, GrpcClient::list_schedules, v1::ListSchedulesRequest {}).await?.schedules {
            let request = SetScheduleRequest {
                settings: explicit_settings(&schedule),
                every: schedule.every_ms.map(|ms| format!("{:#}", SignedDuration::from_millis(ms as i64))),
                after_events: schedule.after_events,
            };
            config.schedules.insert(schedule.name, request);
        }
        Ok(config)
    }
}

/// Returns a schedule's settings without those that the defaults imply. With all of them, a schedule that leaves the
/// choice of the algorithm to each job could not be written down.
fn explicit_settings(schedule: &v1::Schedule) -> RawSettings {
    let registry = algorithm_registry();
    let stored = settings_from_proto(schedule.settings.as_ref());
    let Ok(complete) = registry.parse_settings(stored.clone()) else { return stored };
    let mut explicit = stored.clone();
    for key in stored.0.keys().filter(|key| *key != ALGORITHM_KEY) {
        let mut shorter = explicit.clone();
        shorter.0.remove(key);
        if registry.parse_settings(shorter.clone()).is_ok_and(|implied| implied == complete) {
            explicit = shorter;
        }
    }
    if schedule.is_default_algorithm {
        explicit.0.remove(ALGORITHM_KEY);
    }
    explicit
}
