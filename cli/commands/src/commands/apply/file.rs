//! The configuration file: its tables, the checks that need no cluster, and the lines of its mistakes.

use crate::byte_size::ByteSize;
use crate::commands::training_flags::algorithm_registry;
use crate::error::{CliError, Result};
use docent_api::rules::Scenario;
use docent_api::schedules::SetScheduleRequest;
use docent_proto::v1;
use docent_rules::grammar::ParseContext;
use docent_rules::rules::CompiledRules;
use docent_types::Error;
use docent_types::collection::{CollectionLimits, CollectionName};
use docent_types::rules::{self, BusinessRules};
use docent_types::schedule::{TrainingSchedule, check_name};
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{AttributeTypes, Schema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

/// The configuration of one collection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CollectionConfig {
    /// The scope with which the collection is created, so that its backups can be restored into it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pseudonym_scope: Option<CollectionName>,
    #[serde(skip_serializing_if = "LimitsConfig::is_empty")]
    pub(super) limits: LimitsConfig,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schema: Option<SchemaSpec>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) scenarios: BTreeMap<String, Scenario>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) schedules: BTreeMap<String, SetScheduleRequest>,
}

/// The configuration of several collections.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    pub(super) collections: BTreeMap<CollectionName, CollectionConfig>,
}

/// The two forms of the file. They cannot be mixed, because the tables at the top name no collection.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum ConfigContent {
    /// For the collection that the flag or the key selects, or else the default one.
    Selected(Box<CollectionConfig>),
    Named(ClusterConfig),
}

impl ConfigContent {
    /// Formats the file.
    pub(super) fn into_toml(self) -> Result<String, toml::ser::Error> {
        let mut sections = vec!["# `docent apply FILE` makes a cluster match this file.\n".to_owned()];
        match self {
            ConfigContent::Selected(mut config) => {
                let schema = config.schema.take();
                sections.push(toml::to_string(&config)?);
                sections.extend(schema.map(|spec| format_schema("schema", &spec)));
            }
            ConfigContent::Named(cluster) => {
                for (name, mut config) in cluster.collections {
                    let table = format!("collections.{name}.schema");
                    let schema = config.schema.take();
                    sections.push(toml::to_string(&ClusterConfig { collections: [(name, config)].into() })?);
                    sections.extend(schema.map(|spec| format_schema(&table, &spec)));
                }
            }
        }
        Ok(sections.join("\n"))
    }
}

/// Moves the text of `docent schema show`, which has one line for each entry, into `table` and removes its comments.
fn format_schema(table: &str, spec: &SchemaSpec) -> String {
    let mut text = format!("[{table}]\n");
    for line in docent_backup::schema::to_toml(spec).lines() {
        if let Some(header) = line.strip_prefix('[') {
            text += &format!("\n[{table}.{header}\n");
        } else if !line.is_empty() && !line.starts_with('#') {
            text += &format!("{line}\n");
        }
    }
    text
}

/// [`CollectionLimits`] with sizes that may have units.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LimitsConfig {
    pub(super) requests_per_second: Option<u32>,
    pub(super) stored_bytes: Option<ByteSize>,
    pub(super) model_bytes: Option<ByteSize>,
}

impl LimitsConfig {
    fn is_empty(&self) -> bool {
        *self == LimitsConfig::default()
    }
}

impl From<v1::CollectionLimits> for LimitsConfig {
    fn from(limits: v1::CollectionLimits) -> LimitsConfig {
        LimitsConfig {
            requests_per_second: limits.requests_per_second,
            stored_bytes: limits.stored_bytes.map(ByteSize),
            model_bytes: limits.model_bytes.map(ByteSize),
        }
    }
}

impl From<LimitsConfig> for CollectionLimits {
    fn from(limits: LimitsConfig) -> CollectionLimits {
        CollectionLimits {
            requests_per_second: limits.requests_per_second,
            stored_bytes: limits.stored_bytes.map(|size| size.0),
            model_bytes: limits.model_bytes.map(|size| size.0),
        }
    }
}

/// A file that has passed all checks that need no cluster.
#[derive(Debug)]
pub struct ConfigFile {
    path: PathBuf,
    text: String,
    pub(super) content: ConfigContent,
}

impl ConfigFile {
    /// Parses and checks the text of a file.
    ///
    /// # Errors
    /// A usage error with the line and the field of the first mistake.
    pub fn parse(path: &Path, text: String) -> Result<ConfigFile> {
        let content = parse_content(&text).map_err(|error| {
            mistake_at(path, &text, error.span().map_or(0, |span| span.start), error.message().trim())
        })?;
        let file = ConfigFile { path: path.to_owned(), text, content };
        match &file.content {
            // A failed export leaves an empty file, with which `--prune` would remove everything.
            ConfigContent::Selected(config) if **config == CollectionConfig::default() => {
                let error = CliError::usage(format!("{} configures nothing", path.display()));
                return Err(error.with_hint("`docent config export` prints a file to start from"));
            }
            ConfigContent::Selected(config) => {
                validate(config).map_err(|error| file.mistake(&CollectionName::default(), error))?;
            }
            ConfigContent::Named(cluster) => {
                for (name, config) in &cluster.collections {
                    validate(config).map_err(|error| file.mistake(name, error))?;
                }
            }
        }
        Ok(file)
    }

    /// Adds the file and the line to an error about a field of a collection's configuration.
    pub(super) fn mistake(&self, collection: &CollectionName, error: Error) -> CliError {
        let error = match self.content {
            ConfigContent::Selected(_) => error,
            ConfigContent::Named(_) => error.with_field_prefix(&format!("collections.{collection}")),
        };
        let field = error.field.unwrap_or_default();
        let offset = DeTable::parse(&self.text).ok().and_then(|table| find_field(table.get_ref(), &field));
        mistake_at(&self.path, &self.text, offset.unwrap_or(0), &format!("{field}: {}", error.message))
    }
}

fn parse_content(text: &str) -> Result<ConfigContent, toml::de::Error> {
    let mut root = DeTable::parse(text)?;
    if find_field(root.get_ref(), "collections").is_none() {
        add_missing_types(root.get_mut());
        return Box::deserialize(Deserializer::from(root)).map(ConfigContent::Selected);
    }
    if let Some(DeValue::Table(collections)) = root.get_mut().get_mut("collections").map(Spanned::get_mut) {
        for (_, config) in collections.iter_mut() {
            if let DeValue::Table(config) = config.get_mut() {
                add_missing_types(config);
            }
        }
    }
    ClusterConfig::deserialize(Deserializer::from(root)).map(ConfigContent::Named)
}

/// Lets a file leave out the event types, which a whole schema must have.
fn add_missing_types(config: &mut DeTable<'_>) {
    if let Some(DeValue::Table(schema)) = config.get_mut("schema").map(Spanned::get_mut) {
        let no_types = Spanned::new(0..0, DeValue::Table(DeTable::new()));
        schema.entry(Spanned::new(0..0, "types".into())).or_insert(no_types);
    }
}

fn mistake_at(path: &Path, text: &str, offset: usize, message: &str) -> CliError {
    let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    CliError::usage(format!("{}:{line}: {message}", path.display()))
}

/// Returns the offset of the innermost key that the file has of a field such as `scenarios.home.boost[0].factor`.
fn find_field(table: &DeTable<'_>, field: &str) -> Option<usize> {
    table.iter().find_map(|(key, value)| {
        let rest = field.strip_prefix(&**key.get_ref())?;
        if rest.is_empty() || rest.starts_with('[') {
            return Some(key.span().start);
        }
        let inner_field = rest.strip_prefix('.')?;
        let inner_offset = value.get_ref().as_table().and_then(|inner| find_field(inner, inner_field));
        Some(inner_offset.unwrap_or(key.span().start))
    })
}

fn validate(config: &CollectionConfig) -> Result<(), Error> {
    CollectionLimits::from(config.limits).validate().map_err(|error| error.with_field_prefix("limits"))?;
    if let Some(spec) = &config.schema {
        if spec.revision.is_some() {
            return Err(Error::invalid("schema.revision", "the cluster counts the revisions; leave this out"));
        }
        let mut types = SchemaSpec::from(&Schema::default()).types;
        types.extend(spec.types.clone());
        SchemaSpec { types, ..spec.clone() }.into_schema().map_err(|error| error.with_field_prefix("schema"))?;
    }
    for (name, scenario) in &config.scenarios {
        // The types of attributes are checked with the plan, because the cluster may declare more than the file.
        let compiled = check_name(name).and_then(|()| compile_scenario(scenario, &AttributeTypes::new()));
        compiled.map_err(|error| error.with_field_prefix(&format!("scenarios.{name}")))?;
    }
    for (name, request) in &config.schedules {
        parse_schedule(name, request)?;
    }
    Ok(())
}

/// Returns a scenario in the form that is sent, in which an empty list or filter equals an absent one.
pub(super) fn scenario_message(scenario: &Scenario) -> v1::Scenario {
    rules::Scenario { revision: 0, rules: scenario.clone().into() }.into()
}

pub(super) fn compile_scenario(scenario: &Scenario, attribute_types: &AttributeTypes) -> Result<CompiledRules, Error> {
    let rules = BusinessRules::try_from(scenario_message(scenario))?;
    CompiledRules::new(&rules, &BusinessRules::default(), ParseContext { attribute_types, now_ms: 0 })
}

/// Validates a schedule, and fills in the defaults of its settings.
pub(super) fn parse_schedule(name: &str, request: &SetScheduleRequest) -> Result<TrainingSchedule, Error> {
    let schedule = request.clone().into_schedule(name.to_owned(), &algorithm_registry());
    schedule.and_then(|schedule| schedule.validate().map(|()| schedule)).map_err(|error| {
        let is_setting = error.field.as_ref().is_some_and(|field| request.settings.0.contains_key(field));
        let table = if is_setting { ".settings" } else { "" };
        error.with_field_prefix(&format!("schedules.{name}{table}"))
    })
}
