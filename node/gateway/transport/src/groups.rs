//! Names the groups of handlers. Only the transport knows all of them.

use docent_gateway::Gateway;
use docent_gateway::data::erasure_list::ErasureListExporter;
use docent_gateway::data::events::EventIngester;
use docent_handlers::backups::BackupHandlers;
use docent_handlers::cluster::ClusterHandlers;
use docent_handlers::collections::CollectionHandlers;
use docent_handlers::collector::CollectorHandlers;
use docent_handlers::event_deleter::EventDeleter;
use docent_handlers::experiments::ExperimentHandlers;
use docent_handlers::exports::ExportHandlers;
use docent_handlers::imports::ImportHandlers;
use docent_handlers::items::ItemHandlers;
use docent_handlers::keys::KeyHandlers;
use docent_handlers::order_reader::OrderReader;
use docent_handlers::quality::QualityHandlers;
use docent_handlers::results::ResultsHandlers;
use docent_handlers::scenarios::ScenarioHandlers;
use docent_handlers::schema::SchemaHandlers;
use docent_handlers::training::TrainingHandlers;
use docent_handlers::users::UserHandlers;
use docent_recommend::RecommendHandlers;

/// The groups of handlers, each of which acts for the caller of a [`Gateway`].
pub trait HandlerGroups {
    fn backups(&self) -> BackupHandlers<'_>;
    fn cluster(&self) -> ClusterHandlers<'_>;
    fn collections(&self) -> CollectionHandlers<'_>;
    fn collector(&self) -> CollectorHandlers<'_>;
    fn erasure_list(&self) -> ErasureListExporter<'_>;
    fn event_deleter(&self) -> EventDeleter<'_>;
    fn events(&self) -> EventIngester<'_>;
    fn experiments(&self) -> ExperimentHandlers<'_>;
    fn exports(&self) -> ExportHandlers<'_>;
    fn imports(&self) -> ImportHandlers<'_>;
    fn items(&self) -> ItemHandlers<'_>;
    fn keys(&self) -> KeyHandlers<'_>;
    fn order_reader(&self) -> OrderReader<'_>;
    fn quality(&self) -> QualityHandlers<'_>;
    fn recommendations(&self) -> RecommendHandlers<'_>;
    fn results(&self) -> ResultsHandlers<'_>;
    fn scenarios(&self) -> ScenarioHandlers<'_>;
    fn schema(&self) -> SchemaHandlers<'_>;
    fn training(&self) -> TrainingHandlers<'_>;
    fn users(&self) -> UserHandlers<'_>;
}

impl HandlerGroups for Gateway {
    fn backups(&self) -> BackupHandlers<'_> {
        BackupHandlers::new(self)
    }

    fn cluster(&self) -> ClusterHandlers<'_> {
        ClusterHandlers::new(self)
    }

    fn collections(&self) -> CollectionHandlers<'_> {
        CollectionHandlers::new(self)
    }

    fn collector(&self) -> CollectorHandlers<'_> {
        CollectorHandlers::new(self)
    }

    fn erasure_list(&self) -> ErasureListExporter<'_> {
        ErasureListExporter::new(self)
    }

    fn event_deleter(&self) -> EventDeleter<'_> {
        EventDeleter::new(self)
    }

    fn events(&self) -> EventIngester<'_> {
        EventIngester::new(self)
    }

    fn experiments(&self) -> ExperimentHandlers<'_> {
        ExperimentHandlers::new(self)
    }

    fn exports(&self) -> ExportHandlers<'_> {
        ExportHandlers::new(self)
    }

    fn imports(&self) -> ImportHandlers<'_> {
        ImportHandlers::new(self)
    }

    fn items(&self) -> ItemHandlers<'_> {
        ItemHandlers::new(self)
    }

    fn keys(&self) -> KeyHandlers<'_> {
        KeyHandlers::new(self)
    }

    fn order_reader(&self) -> OrderReader<'_> {
        OrderReader::new(self)
    }

    fn quality(&self) -> QualityHandlers<'_> {
        QualityHandlers::new(self)
    }

    fn recommendations(&self) -> RecommendHandlers<'_> {
        RecommendHandlers::new(self)
    }

    fn results(&self) -> ResultsHandlers<'_> {
        ResultsHandlers::new(self)
    }

    fn scenarios(&self) -> ScenarioHandlers<'_> {
        ScenarioHandlers::new(self)
    }

    fn schema(&self) -> SchemaHandlers<'_> {
        SchemaHandlers::new(self)
    }

    fn training(&self) -> TrainingHandlers<'_> {
        TrainingHandlers::new(self)
    }

    fn users(&self) -> UserHandlers<'_> {
        UserHandlers::new(self)
    }
}
