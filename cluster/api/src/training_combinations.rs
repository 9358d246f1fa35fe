//! Adds to the OpenAPI document which training settings go together, and which of them a study can search.
//!
//! The keys and ranges of each algorithm come from the registry, and so does the algorithm that a request gets if it
//! names none. The few rules between two settings are code in the algorithms, and are restated here by key.
//! `chaos-tests/openapi/boundaries.py` compares the result with what a cluster accepts.

use crate::conditions::{all_of, any_of, equals, has, has_matching, if_present, lacks, lacks_or_equals, require};
use crate::document::{JSON, SCHEMA_REFERENCE_PREFIX};
use crate::limits::LARGEST_F32_UNDERFLOW;
use crate::operations::Route;
use docent_types::model_import::ModelImportKind;
use docent_types::training::{
    ALGORITHM_KEY, AlgorithmRegistry, AlgorithmSpec, COMMON_SETTINGS, RawSettings, SettingDefault, SettingRange,
    SettingSpec, SettingValue,
};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The setting that chooses the algorithm whose settings a blend inherits.
const BLEND_WITH: &str = "blend_with";
/// The settings that only a job that continues from an earlier version takes.
const CONTINUATION_KEYS: [&str; 2] = ["warm_from", "full_run_hours"];
/// The common settings that a study can search.
const SEARCHABLE_COMMON_KEYS: [&str; 2] = ["min_positives", "history_max"];
/// The most dimensions of a model that has a popularity bias, which takes up one more.
const MAX_DIM_WITH_BIAS: u64 = 511;

/// Adds the ranges and combinations of settings to the document.
///
/// Each request that takes settings has its own conditions, and refers to them by name. Schemathesis expands a
/// schema into alternatives, and gives up on one that includes all of them, or that narrows them further.
pub(crate) fn add_to(document: &mut Value, algorithms: &AlgorithmRegistry) {
    let variants = list_variants(algorithms);
    let shared_ranges = shared_ranges(&variants);

    let schemas = &mut document["components"]["schemas"];
    let mut searched_ranges = Map::new();
    for (key, range) in &shared_ranges {
        for (keyword, value) in range_keywords(*range) {
            schemas["TrainSettings"]["properties"][key][keyword] = value;
        }
        if variants.iter().any(|variant| variant.searchable_settings().any(|setting| setting.key == *key)) {
            searched_ranges.insert((*key).to_owned(), search_range(*range));
        }
    }
    if variants.is_empty() {
        return;
    }

    let names = algorithms.algorithms().iter().map(|algorithm| Value::from(algorithm.name()));
    schemas["TrainSettings"]["properties"][ALGORITHM_KEY]["enum"] = names.chain([Value::Null]).collect();

    let job = any_variant(document, "job", &variants, |variant| variant.job_condition(&shared_ranges));
    let start_training = Route::StartTraining.spec();
    require(&mut document["paths"][start_training.path]["post"]["requestBody"]["content"][JSON]["schema"], job);

    let schedule = any_variant(document, "schedule", &variants, |variant| {
        all_of([variant.job_condition(&shared_ranges), lacks(&["warm_from"])])
    });
    require(&mut document["components"]["schemas"]["SetScheduleRequest"]["properties"]["settings"], schedule);

    let candidate = any_variant(document, "candidate", &variants, |variant| {
        let flags = ["activate", "incremental", "keep_examples"].map(|key| lacks_or_equals(key, false));
        let imports = lacks(&ModelImportKind::ALL.map(ModelImportKind::setting_key));
        all_of([variant.job_condition(&shared_ranges), all_of(flags), lacks_or_equals("warm_epochs", 0), imports])
    });
    require(&mut document["components"]["schemas"]["ComparisonCandidate"]["properties"]["settings"], candidate);

    let study = any_variant(document, "study", &variants, |variant| variant.study_condition(&shared_ranges));
    let space = if_present("space", json!({"properties": searched_ranges}));
    require(&mut document["components"]["schemas"]["StartStudyRequest"], all_of([space, study]));

    let mut imports = Vec::new();
    for kind in ModelImportKind::ALL {
        if let Ok(importer) = algorithms.importer(kind) {
            imports.push(AlgorithmVariant::new(algorithms, importer, None).into_import_condition(kind, &shared_ranges));
        }
    }
    if !imports.is_empty() {
        require(&mut document["components"]["schemas"]["ImportModelRequest"], any_of(imports));
    }
}

/// Adds a named condition for each variant to the document, and returns the condition that one of them is met. They
/// are marked as internal, because generators would otherwise declare a type for each.
fn any_variant(
    document: &mut Value,
    request: &str,
    variants: &[AlgorithmVariant],
    build_condition: impl Fn(&AlgorithmVariant) -> Value,
) -> Value {
    let mut references = Vec::new();
    for variant in variants {
        let name = format!("{request}_of_{}", variant.name);
        let description = format!("The settings that a {request} of `{}` takes. This is not a type.", variant.name);
        let mut schema = json!({"description": description, "x-internal": true});
        require(&mut schema, build_condition(variant));
        document["components"]["schemas"][&name] = schema;
        references.push(json!({"$ref": format!("{SCHEMA_REFERENCE_PREFIX}{name}")}));
    }
    any_of(references)
}

/// The ranges of the settings that have the same range in every algorithm, by key.
type SharedRanges = BTreeMap<&'static str, SettingRange>;

/// An algorithm with all the settings that it takes. A blend has one variant for each algorithm that it can include.
struct AlgorithmVariant {
    name: String,
    /// The condition under which a request gets this variant.
    selection: Value,
    /// Whether a request without any settings gets it.
    is_default: bool,
    /// Whether it rejects a `holdout` of 0.
    needs_holdout: bool,
    /// Its own and its inherited settings, without the common ones.
    settings: Vec<&'static SettingSpec>,
}

fn list_variants(algorithms: &AlgorithmRegistry) -> Vec<AlgorithmVariant> {
    let mut variants = Vec::new();
    for &algorithm in algorithms.algorithms() {
        let blend_with = algorithm.tables().iter().copied().flatten().find(|setting| setting.key == BLEND_WITH);
        if let Some(SettingSpec { range: SettingRange::Choice(words), .. }) = blend_with {
            variants.extend(words.iter().map(|word| AlgorithmVariant::new(algorithms, algorithm, Some(word))));
        } else {
            variants.push(AlgorithmVariant::new(algorithms, algorithm, None));
        }
    }
    variants
}

fn shared_ranges(variants: &[AlgorithmVariant]) -> SharedRanges {
    let mut settings: Vec<&SettingSpec> = COMMON_SETTINGS.iter().collect();
    settings.extend(variants.iter().flat_map(|variant| &variant.settings));
    let mut ranges = SharedRanges::new();
    for setting in &settings {
        if settings.iter().all(|other| other.key != setting.key || other.range == setting.range) {
            ranges.insert(setting.key, setting.range);
        }
    }
    ranges
}

impl AlgorithmVariant {
    fn new(algorithms: &AlgorithmRegistry, algorithm: &dyn AlgorithmSpec, blend_with: Option<&str>) -> Self {
        let name = algorithm.name();
        let mut unnamed = RawSettings::default();
        if let Some(word) = blend_with {
            unnamed = unnamed.with(BLEND_WITH, SettingValue::Text(word.to_owned()));
        }
        let named = unnamed.clone().with(ALGORITHM_KEY, SettingValue::Text(name.to_owned()));
        let defaults = algorithms.parse_settings(named.clone()).expect("an algorithm accepts its defaults");
        let inherited = algorithm.inherited_tables(&defaults.algorithm).expect("the settings were just parsed");

        let is_chosen = |given| algorithms.parse_settings(given).is_ok_and(|parsed| parsed.algorithm.name == name);
        let mut selections = Vec::new();
        let mut named_selection = vec![equals(ALGORITHM_KEY, name)];
        if let Some(word) = blend_with {
            let only_name = RawSettings::default().with(ALGORITHM_KEY, SettingValue::Text(name.to_owned()));
            let is_default_word = algorithms.parse_settings(only_name).is_ok_and(|parsed| parsed == defaults);
            named_selection.push(if is_default_word {
                lacks_or_equals(BLEND_WITH, word)
            } else {
                equals(BLEND_WITH, word)
            });
        }
        selections.push(all_of(named_selection));

        // These are the settings that can make another algorithm the default.
        let mut deciding_settings = vec![
            (RawSettings::default(), json!({})),
            (RawSettings::default().with("holdout", SettingValue::Integer(0)), equals("holdout", 0)),
            (RawSettings::default().with("warm_epochs", SettingValue::Integer(1)), has_warm_start()),
        ];
        deciding_settings.extend(blend_with.map(|word| (unnamed, equals(BLEND_WITH, word))));
        for (given, condition) in deciding_settings {
            if is_chosen(given) {
                selections.push(all_of([lacks(&[ALGORITHM_KEY]), condition]));
            }
        }

        AlgorithmVariant {
            name: blend_with.map_or_else(|| name.to_owned(), |word| format!("{name}_with_{word}")),
            selection: any_of(selections),
            is_default: is_chosen(RawSettings::default()),
            needs_holdout: !is_chosen(named.with("holdout", SettingValue::Integer(0))),
            settings: algorithm.tables().iter().copied().chain(inherited).flatten().collect(),
        }
    }

    fn has_setting(&self, key: &str) -> bool {
        self.settings.iter().any(|setting| setting.key == key)
    }

    fn can_exceed_dim_with_bias(&self) -> bool {
        let allows_more = |range| matches!(range, SettingRange::Integer { max, .. } if max > MAX_DIM_WITH_BIAS);
        self.has_setting("popularity_bias")
            && self.settings.iter().any(|setting| setting.key == "dim" && allows_more(setting.range))
    }

    /// Returns the condition under which settings select this variant and have no key of another one.
    fn key_condition(&self, shared_ranges: &SharedRanges) -> Value {
        let mut properties = Map::new();
        properties.insert(ALGORITHM_KEY.to_owned(), json!({}));
        for setting in COMMON_SETTINGS.iter().chain(self.settings.iter().copied()) {
            let is_shared = shared_ranges.contains_key(setting.key);
            let keywords = if is_shared { Map::new() } else { range_keywords(setting.range) };
            properties.insert(setting.key.to_owned(), keywords.into());
        }
        all_of([self.selection.clone(), json!({"properties": properties, "additionalProperties": {"type": "null"}})])
    }

    /// Returns the condition under which the settings of a job are valid for this variant.
    fn job_condition(&self, shared_ranges: &SharedRanges) -> Value {
        let mut conditions = vec![self.key_condition(shared_ranges)];
        let refits = lacks_or_equals("refit", true);
        if self.needs_holdout {
            conditions.push(holds_out());
        }
        if self.has_setting("incremental") {
            let full_run = all_of([lacks_or_equals("incremental", false), lacks(&CONTINUATION_KEYS)]);
            conditions.push(any_of([full_run, all_of([equals("incremental", true), refits.clone()])]));
        }
        if self.has_setting("keep_examples") {
            conditions.push(any_of([lacks_or_equals("keep_examples", false), lacks_or_equals("incremental", false)]));
        }
        if self.has_setting("warm_epochs") {
            let full_run = all_of([lacks_or_equals("warm_epochs", 0), lacks(&CONTINUATION_KEYS)]);
            conditions.push(any_of([full_run, all_of([has_warm_start(), any_of([refits, equals("holdout", 0)])])]));
        }
        if self.has_setting("length_share") {
            conditions.push(any_of([lacks(&["length_share"]), equals("item_norm", "length")]));
        }
        if self.can_exceed_dim_with_bias() {
            conditions.push(any_of([lacks_or_equals("popularity_bias", 0), has_dim_for_bias()]));
        }
        all_of(conditions)
    }

    /// Returns the condition under which a request is a valid import of `kind` with this variant.
    fn into_import_condition(mut self, kind: ModelImportKind, shared_ranges: &SharedRanges) -> Value {
        self.selection = lacks_or_equals(ALGORITHM_KEY, self.name.as_str());
        let settings = all_of([
            self.job_condition(shared_ranges),
            lacks_or_equals("incremental", false),
            lacks(&[kind.setting_key()]),
        ]);
        let samples = if kind == ModelImportKind::Ranker { has("samples") } else { lacks(&["samples"]) };
        all_of([samples, if_present("settings", settings)])
    }

    /// Returns the numeric settings that have a value even if a request gives none, which are those that a study can
    /// replace. `length_share` has one under a condition.
    fn searchable_settings(&self) -> impl Iterator<Item = &'static SettingSpec> {
        let common = COMMON_SETTINGS.iter().filter(|setting| SEARCHABLE_COMMON_KEYS.contains(&setting.key));
        common.chain(self.settings.iter().copied()).filter(|setting| {
            let is_numeric = !matches!(setting.range, SettingRange::Flag | SettingRange::Choice(_));
            let has_value = !matches!(setting.default, SettingDefault::Unset(_)) || setting.key == "length_share";
            is_numeric && has_value
        })
    }

    /// Returns the condition under which a study of this variant is valid.
    fn study_condition(&self, shared_ranges: &SharedRanges) -> Value {
        let mut dimensions = Map::new();
        for setting in self.searchable_settings() {
            let is_shared = shared_ranges.contains_key(setting.key);
            dimensions.insert(setting.key.to_owned(), if is_shared { json!({}) } else { search_range(setting.range) });
        }
        let settings = all_of([
            self.job_condition(shared_ranges),
            holds_out(),
            lacks_or_equals("incremental", false),
            lacks_or_equals("warm_epochs", 0),
        ]);
        let mut conditions = vec![
            if self.is_default { if_present("settings", settings) } else { has_matching("settings", settings) },
            if_present("space", json!({"properties": dimensions, "additionalProperties": false})),
        ];

        if self.has_setting("length_share") {
            let normalizes_by_length = has_matching("settings", equals("item_norm", "length"));
            conditions.push(any_of([if_present("space", lacks(&["length_share"])), normalizes_by_length]));
        }
        if self.can_exceed_dim_with_bias() {
            let dims = search_range(SettingRange::Integer { min: 1, max: MAX_DIM_WITH_BIAS, step: 1 });
            let no_bias = search_range(SettingRange::Number { min: 0.0, max: 0.0 });
            conditions.push(any_of([
                if_present("settings", lacks_or_equals("popularity_bias", 0)),
                if_present("space", if_present("dim", dims)),
            ]));
            conditions.push(any_of([
                if_present("settings", has_dim_for_bias()),
                if_present("space", if_present("popularity_bias", no_bias)),
            ]));
        }
        all_of(conditions)
    }
}

fn holds_out() -> Value {
    if_present("holdout", json!({"exclusiveMinimum": 0}))
}

fn has_warm_start() -> Value {
    has_matching("warm_epochs", json!({"type": "integer", "minimum": 1}))
}

fn has_dim_for_bias() -> Value {
    if_present("dim", json!({"maximum": MAX_DIM_WITH_BIAS}))
}

/// Returns the keywords that limit a setting to its range or to `null`.
fn range_keywords(range: SettingRange) -> Map<String, Value> {
    let keywords: Vec<(&str, Value)> = match range {
        SettingRange::Flag => Vec::new(),
        SettingRange::Integer { min, max, step: 1 } => vec![("minimum", min.into()), ("maximum", max.into())],
        SettingRange::Integer { min, max, step } => {
            vec![("minimum", min.into()), ("maximum", max.into()), ("multipleOf", step.into())]
        }
        SettingRange::Number { min, max } => vec![("minimum", min.into()), ("maximum", max.into())],
        SettingRange::Positive { max } => {
            vec![("exclusiveMinimum", LARGEST_F32_UNDERFLOW.into()), ("maximum", max.into())]
        }
        SettingRange::Choice(words) => {
            vec![("enum", words.iter().copied().map(Value::from).chain([Value::Null]).collect())]
        }
    };
    keywords.into_iter().map(|(keyword, value)| (keyword.to_owned(), value)).collect()
}

/// Returns the condition under which a `SearchRangeSpec` stays within the range of its setting.
fn search_range(range: SettingRange) -> Value {
    let value = match range {
        // A study rounds the values of an integer setting.
        SettingRange::Integer { min, max, step: 1 } => {
            json!({"minimum": (min as f64 - 0.5).max(0.0), "exclusiveMaximum": max as f64 + 0.5})
        }
        // An interval would include the numbers between the steps.
        SettingRange::Integer { .. } => {
            return has_matching("one_of", json!({"type": "array", "items": range_keywords(range)}));
        }
        _ => range_keywords(range).into(),
    };
    json!({"properties": {"low": value, "high": value, "one_of": {"items": value}}})
}
