//! Offline comparisons, in which one job judges several candidates on the same held-out events.
//! See `node/README.md#a-comparison`.
//!
//! A candidate is either a stored version, or a model that the job trains and then discards. The cluster metadata has
//! the candidates and the [`ComparisonReport`]. What concerns single users stays in the memory of the job's driver.

mod report;

pub use report::{CandidateVerdict, ComparedList, ComparisonFigure, ComparisonReport, FigureKey, LikeKind, UserNdcgs};

use crate::collection::CollectionState;
use crate::error::{Error, ErrorKind, Result};
use crate::event::validate_name;
use crate::metadata::RegisteredModel;
use crate::model_import::ModelImportKind;
use crate::ranker_examples::KEEP_EXAMPLES_KEY;
use crate::schema::attribute::AttributeType;
use crate::schema::{EventType, FeedbackKind, MAX_TYPES, Schema};
use crate::training::{AlgorithmRegistry, RawSettings, SettingValue, TrainSettings};
use crate::{ItemId, UserId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const MIN_CANDIDATES: usize = 2;
pub const MAX_CANDIDATES: usize = 8;
/// The default of [`Comparison::users_max`].
pub const DEFAULT_COMPARED_USERS: u32 = 10_000;
/// The largest [`Comparison::users_max`].
pub const MAX_COMPARED_USERS: u32 = 100_000;
/// The length of the compared lists, and so the cutoff of their NDCG.
pub const COMPARED_LIST_LENGTH: usize = 20;
/// The time for which the lists of single users can be read after a comparison.
pub const KEPT_LISTS_HOURS: u64 = 6;

/// A comparison as a client has sent it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ComparisonInput {
    pub candidates: Vec<CandidateInput>,
    pub cut_ms: Option<i64>,
    pub users_max: Option<u32>,
}

/// A [`Candidate`] in the form in which clients send and receive it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CandidateInput {
    pub name: Option<String>,
    pub version: Option<u64>,
    pub settings: RawSettings,
    pub weights: BTreeMap<String, f32>,
    pub item_attributes: BTreeMap<String, String>,
    pub user_attributes: BTreeMap<String, String>,
}

/// What a comparison's job is to do, and how far it has come.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The first is the baseline.
    pub candidates: Vec<Candidate>,
    /// The time from which events are held out, in Unix milliseconds, or `None` if the job chooses the split.
    pub cut_ms: Option<i64>,
    /// The number of users beyond which a sample is compared.
    pub users_max: u32,
    /// The index of the candidate that the job's current or next attempt judges.
    pub current: u32,
    /// It is set when the job succeeds.
    pub report: Option<ComparisonReport>,
}

/// One of the models that are compared.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    pub name: String,
    pub model: CandidateModel,
}

/// Where a candidate's model comes from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CandidateModel {
    /// The version with this number.
    Stored(u64),
    /// The model that a job would train if the held-out events did not exist.
    Trained { settings: Box<TrainSettings>, schema_changes: SchemaChanges },
}

/// How a candidate's schema differs from the collection's. Nothing in it can affect privacy or the ids of items.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SchemaChanges {
    /// By event type. A weight of 0 leaves a type out, and any other makes a neutral type positive.
    pub weights: BTreeMap<String, f32>,
    pub item_attributes: BTreeMap<String, AttributeType>,
    pub user_attributes: BTreeMap<String, AttributeType>,
}

/// What the driver reports at the end of one attempt of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ComparisonProgress {
    /// The next attempt is to judge the candidate with this index. It is 0 if the earlier results were lost.
    Next(u32),
    Finished(ComparisonReport),
}

/// Decides which events a comparison holds out. It depends on nothing that differs between candidates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSplit {
    /// Events from this time on are held out. With `None`, a random share of each user's items is.
    pub cut_ms: Option<i64>,
    /// For each user virtual worker, the log position up to which a stored candidate has read. Such events are never
    /// held out. It is empty without a stored candidate.
    pub read_positions: Vec<u64>,
}

/// One user's personal lists of discoveries. It is personal data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparedUser {
    pub user_id: UserId,
    /// The share of the baseline's list that the most different other list lacks, from 0 to 1.
    pub change: f64,
    /// The held-out items that were new to the user.
    pub liked: Vec<ItemId>,
    /// One for each candidate.
    pub lists: Vec<CandidateList>,
}

/// The list that one candidate gave a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CandidateList {
    /// Best first.
    pub item_ids: Vec<ItemId>,
    pub ndcg: f64,
}

impl ComparedUser {
    /// Creates a user's record. `lists` begins with the baseline's.
    pub fn new(user_id: UserId, liked: Vec<ItemId>, lists: Vec<CandidateList>) -> ComparedUser {
        let mut change: f64 = 0.0;
        if let Some((baseline, others)) = lists.split_first() {
            for other in others {
                let shared_count = other.item_ids.iter().filter(|id| baseline.item_ids.contains(id)).count();
                let length = other.item_ids.len().max(baseline.item_ids.len());
                change = change.max((length - shared_count) as f64 / length.max(1) as f64);
            }
        }
        ComparedUser { user_id, change, liked, lists }
    }

    /// Returns the difference between the best and the worst NDCG of the user's lists.
    pub fn ndcg_spread(&self) -> f64 {
        let ndcgs = self.lists.iter().map(|list| list.ndcg);
        ndcgs.clone().fold(0.0, f64::max) - ndcgs.fold(1.0, f64::min)
    }
}

/// Returns a function that makes an error name a field of the candidate with this index.
fn in_candidate(index: usize) -> impl Fn(Error) -> Error {
    move |error| error.with_field_prefix(&format!("candidates[{index}]"))
}

fn conflict(field: &str, message: String) -> Error {
    Error { field: Some(field.to_owned()), ..Error::new(ErrorKind::Conflict, message) }
}

impl Comparison {
    /// Validates a client's request and fills in the defaults.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn parse(input: ComparisonInput, algorithms: &AlgorithmRegistry) -> Result<Comparison> {
        if !(MIN_CANDIDATES..=MAX_CANDIDATES).contains(&input.candidates.len()) {
            let message = format!("a comparison needs {MIN_CANDIDATES} to {MAX_CANDIDATES} candidates");
            return Err(Error::invalid("candidates", message));
        }
        let users_max = input.users_max.unwrap_or(DEFAULT_COMPARED_USERS);
        if !(1..=MAX_COMPARED_USERS).contains(&users_max) {
            return Err(Error::invalid("users_max", format!("users_max must be 1 to {MAX_COMPARED_USERS}")));
        }
        if input.cut_ms.is_some_and(|cut_ms| cut_ms < 0) {
            return Err(Error::invalid("cut", "cut must not be before 1970"));
        }
        let mut candidates: Vec<Candidate> = Vec::new();
        for (index, given) in input.candidates.into_iter().enumerate() {
            let candidate = Candidate::parse(given, index, algorithms).map_err(in_candidate(index))?;
            if candidates.iter().any(|earlier| earlier.name == candidate.name) {
                let message = format!("two candidates are named {:?}", candidate.name);
                return Err(in_candidate(index)(Error::invalid("name", message)));
            }
            candidates.push(candidate);
        }
        Ok(Comparison { candidates, cut_ms: input.cut_ms, users_max, current: 0, report: None })
    }

    /// Checks that the collection has the candidates' versions and event types.
    ///
    /// # Errors
    /// `Conflict`, naming the field.
    pub fn check_in(&self, collection: &CollectionState) -> Result<()> {
        for (index, candidate) in self.candidates.iter().enumerate() {
            let checked = match &candidate.model {
                CandidateModel::Stored(version) => {
                    collection.comparable_version(*version, &collection.schema).map(drop)
                }
                CandidateModel::Trained { schema_changes, .. } => schema_changes.apply_to(&collection.schema).map(drop),
            };
            checked.map_err(in_candidate(index))?;
        }
        Ok(())
    }

    /// Returns the candidate that the job's current or next attempt judges.
    pub fn current_candidate(&self) -> Option<&Candidate> {
        self.candidates.get(self.current as usize)
    }

    /// Returns the name of the candidate with this index, or an empty one if there is none.
    pub fn name_of(&self, index: u32) -> &str {
        self.candidates.get(index as usize).map_or("", |candidate| &candidate.name)
    }
}

impl Candidate {
    fn parse(input: CandidateInput, index: usize, algorithms: &AlgorithmRegistry) -> Result<Candidate> {
        let name = input.name.unwrap_or_else(|| char::from(b'A' + index as u8).to_string());
        validate_name("name", &name)?;
        let schema_changes = SchemaChanges {
            weights: check_weights(input.weights)?,
            item_attributes: parse_attribute_types("item_attributes", input.item_attributes)?,
            user_attributes: parse_attribute_types("user_attributes", input.user_attributes)?,
        };
        let Some(version) = input.version else {
            let settings = parse_candidate_settings(input.settings, algorithms)
                .map_err(|error| error.with_field_prefix("settings"))?;
            return Ok(Candidate {
                name,
                model: CandidateModel::Trained { settings: Box::new(settings), schema_changes },
            });
        };
        if !input.settings.0.is_empty() || schema_changes != SchemaChanges::default() {
            let message = "a stored version is compared as it is; give either a version or what to train";
            return Err(Error::invalid("version", message));
        }
        Ok(Candidate { name, model: CandidateModel::Stored(version) })
    }

    /// Returns the settings with which the candidate is trained, unless it is a stored version.
    pub fn settings(&self) -> Option<&TrainSettings> {
        match &self.model {
            CandidateModel::Stored(_) => None,
            CandidateModel::Trained { settings, .. } => Some(settings),
        }
    }
}

impl From<&Candidate> for CandidateInput {
    fn from(candidate: &Candidate) -> CandidateInput {
        let name = Some(candidate.name.clone());
        match &candidate.model {
            CandidateModel::Stored(version) => CandidateInput { name, version: Some(*version), ..Default::default() },
            CandidateModel::Trained { settings, schema_changes } => CandidateInput {
                name,
                version: None,
                settings: (&**settings).into(),
                weights: schema_changes.weights.clone(),
                item_attributes: format_attribute_types(&schema_changes.item_attributes),
                user_attributes: format_attribute_types(&schema_changes.user_attributes),
            },
        }
    }
}

/// Parses the settings of a job whose model is never served, and starts from nothing that has seen later events.
///
/// # Errors
/// `Invalid`, naming the setting.
pub fn parse_candidate_settings(given: RawSettings, algorithms: &AlgorithmRegistry) -> Result<TrainSettings> {
    for key in ["activate", KEEP_EXAMPLES_KEY] {
        if given.0.get(key).is_some_and(|value| *value != SettingValue::Flag(false)) {
            return Err(Error::invalid(
                key,
                format!("a comparison keeps nothing of its models, so {key} must be false"),
            ));
        }
    }
    let settings = algorithms.parse_settings(given.with("activate", SettingValue::Flag(false)))?;
    let import = ModelImportKind::ALL.into_iter().find(|kind| settings.algorithm.import_source(*kind).is_some());
    if let Some(key) = settings.algorithm.continuation_key().or(import.map(ModelImportKind::setting_key)) {
        let message = format!(
            "a candidate cannot use {key}, because the other version may know the held-out events; train it first, \
             and compare the stored version"
        );
        return Err(Error::invalid(key, message));
    }
    Ok(settings)
}

fn check_names<T>(field: &str, entries: &BTreeMap<String, T>) -> Result<()> {
    if entries.len() > MAX_TYPES {
        return Err(Error::invalid(field, format!("{field} may have at most {MAX_TYPES} entries")));
    }
    entries.keys().try_for_each(|name| validate_name(field, name))
}

fn check_weights(weights: BTreeMap<String, f32>) -> Result<BTreeMap<String, f32>> {
    check_names("weights", &weights)?;
    if let Some((name, _)) = weights.iter().find(|(_, weight)| !(weight.is_finite() && **weight >= 0.0)) {
        return Err(Error::invalid("weights", format!("the weight of {name} must be a finite number of 0 or more")));
    }
    Ok(weights)
}

fn parse_attribute_types(field: &str, given: BTreeMap<String, String>) -> Result<BTreeMap<String, AttributeType>> {
    check_names(field, &given)?;
    let mut types = BTreeMap::new();
    for (name, text) in given {
        let attribute_type = text.parse().map_err(|reason: String| Error::invalid(field, reason))?;
        if attribute_type == AttributeType::User {
            let message = format!("a candidate cannot give {name} the type user, which changes what is stored");
            return Err(Error::invalid(field, message));
        }
        types.insert(name, attribute_type);
    }
    Ok(types)
}

fn format_attribute_types(types: &BTreeMap<String, AttributeType>) -> BTreeMap<String, String> {
    types.iter().map(|(name, attribute_type)| (name.clone(), attribute_type.to_string())).collect()
}

impl SchemaChanges {
    /// Returns the candidate's schema.
    ///
    /// # Errors
    /// `Conflict` for a weight of a type that cannot have one, and if the result is no valid schema.
    pub fn apply_to(&self, base: &Schema) -> Result<Schema> {
        let mut schema = base.clone();
        for (name, &weight) in &self.weights {
            let declared = schema.types.get_mut(name).filter(|declared| declared.meaning != FeedbackKind::Impression);
            let Some(declared) = declared else {
                let message = format!("the schema has no event type {name:?} with a weight; see `docent schema show`");
                return Err(conflict("weights", message));
            };
            if weight == 0.0 {
                *declared = EventType::new(FeedbackKind::Neutral, declared.hides);
            } else if declared.meaning == FeedbackKind::Neutral {
                *declared = EventType { weight, ..EventType::new(FeedbackKind::Positive, declared.hides) };
            } else {
                declared.weight = weight;
            }
        }
        // A removal, such as that from a cart, must not name a type that is left out.
        for declared in schema.types.values_mut() {
            let was_removal = !declared.undoes.is_empty();
            declared.undoes.retain(|undone| self.weights.get(undone) != Some(&0.0));
            if was_removal && declared.undoes.is_empty() {
                *declared = EventType::new(FeedbackKind::Neutral, declared.hides);
            }
        }
        schema.attributes.items.extend(self.item_attributes.clone());
        schema.attributes.users.extend(self.user_attributes.clone());
        schema.validate().map_err(|error| {
            Error::new(ErrorKind::Conflict, format!("the candidate's schema is not valid: {}", error.message))
        })?;
        Ok(schema)
    }
}

impl CollectionState {
    /// Returns a version that can be a candidate in a comparison that reads events with `schema`.
    ///
    /// # Errors
    /// `Conflict` if the nodes no longer have it, or if it knows other products.
    pub fn comparable_version(&self, version: u64, schema: &Schema) -> Result<&RegisteredModel> {
        let Some(model) = self.stored_models().find(|model| model.version == version) else {
            let message = format!("the nodes do not store version {version}; see `docent models list`");
            return Err(conflict("version", message));
        };
        if model.product_attribute != schema.product_attribute {
            let message = format!("version {version} was trained with another product_attribute than the schema has");
            return Err(conflict("version", message));
        }
        Ok(model)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::training::SettingDefault::Unset;
    use crate::training::{AlgorithmSpec, SettingSpec, SettingsTable, integer};

    struct WarmAlgorithm;

    impl AlgorithmSpec for WarmAlgorithm {
        fn name(&self) -> &'static str {
            "warm"
        }
        fn description(&self) -> &'static str {
            ""
        }
        fn tables(&self) -> &'static [SettingsTable] {
            const TABLE: SettingsTable =
                &[SettingSpec { key: "warm_epochs", range: integer(1, 9), default: Unset(""), help: "" }];
            &[TABLE]
        }
    }

    fn against_default(candidate: CandidateInput) -> Result<Comparison> {
        let input = ComparisonInput { candidates: vec![CandidateInput::default(), candidate], ..Default::default() };
        Comparison::parse(input, &AlgorithmRegistry::from_iter([&WarmAlgorithm as _]))
    }

    fn with_weight(event_type: &str, weight: f32) -> CandidateInput {
        CandidateInput { weights: [(event_type.to_owned(), weight)].into(), ..CandidateInput::default() }
    }

    #[test]
    fn a_candidate_is_never_activated_and_starts_from_no_other_version() {
        let comparison = against_default(CandidateInput::default()).unwrap();
        assert_eq!(comparison.name_of(1), "B");
        assert!(!comparison.candidates[1].settings().unwrap().activate);

        let with =
            |key, value| CandidateInput { settings: RawSettings::default().with(key, value), ..Default::default() };
        let owner = [("owner".to_owned(), "user".to_owned())].into();
        for (candidate, field) in [
            (with("activate", SettingValue::Flag(true)), "settings.activate"),
            (with("warm_epochs", SettingValue::Integer(1)), "settings.warm_epochs"),
            (CandidateInput { version: Some(1), ..with_weight("like", 2.0) }, "version"),
            (CandidateInput { name: Some("A".into()), ..CandidateInput::default() }, "name"),
            (CandidateInput { item_attributes: owner, ..CandidateInput::default() }, "item_attributes"),
            (with_weight("like", -1.0), "weights"),
        ] {
            assert_eq!(against_default(candidate).unwrap_err().field.unwrap(), format!("candidates[1].{field}"));
        }
    }

    #[test]
    fn a_misspelt_event_type_or_a_missing_version_is_refused() {
        for candidate in [with_weight("lkie", 2.0), CandidateInput { version: Some(1), ..CandidateInput::default() }] {
            let error = against_default(candidate).unwrap().check_in(&CollectionState::default()).unwrap_err();
            assert_eq!(error.kind, ErrorKind::Conflict);
        }
    }

    #[test]
    fn any_type_can_be_left_out_or_get_another_weight() {
        let base = Schema::default();
        for (name, declared) in base.types.iter().filter(|(_, declared)| declared.meaning == FeedbackKind::Positive) {
            for weight in [0.0, 4.0] {
                let changes = SchemaChanges { weights: [(name.clone(), weight)].into(), ..SchemaChanges::default() };
                let value = declared.likes_from;
                assert_eq!(changes.apply_to(&base).unwrap().types[name].signal(value), weight, "{name}");
            }
        }
    }

    #[test]
    fn a_users_change_is_that_of_the_most_different_list() {
        let list = |ids: &[&str]| CandidateList {
            item_ids: ids.iter().map(|id| ItemId::new(id).unwrap()).collect(),
            ndcg: 0.0,
        };
        let lists = vec![list(&["a", "b", "c", "d"]), list(&["d", "c", "b", "a"]), list(&["a", "x"])];
        assert_eq!(ComparedUser::new(UserId::new("u").unwrap(), Vec::new(), lists).change, 0.75);
    }
}
