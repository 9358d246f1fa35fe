//! Loads a member's settings from its file, the environment and `--set` flags, and records where each value came from.
//!
//! A variable's name is the member's prefix and the key in upper case, with `__` for each dot. The two underscores keep
//! settings apart from the variables that Kubernetes creates for services, such as `DOCENT_NODE_PORT`.

use docent_commands::error::{CliError, Result};
use docent_commands::member_flags::MemberArgs;
use docent_coordinator::CoordinatorSettings;
use docent_node::NodeSettings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// The settings of one kind of member.
pub(crate) trait MemberSettings: Default + Serialize + DeserializeOwned {
    /// The prefix of the environment variables that hold these settings.
    const VARIABLE_PREFIX: &'static str;

    /// Fills in the values that follow from others.
    fn derive_values(&mut self) -> docent_types::Result<()> {
        Ok(())
    }
}

impl MemberSettings for NodeSettings {
    const VARIABLE_PREFIX: &'static str = "DOCENT_NODE__";
}

impl MemberSettings for CoordinatorSettings {
    const VARIABLE_PREFIX: &'static str = "DOCENT_COORDINATOR__";

    fn derive_values(&mut self) -> docent_types::Result<()> {
        self.derive_id_from_pod_name()
    }
}

/// The place that gave a setting its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettingSource {
    File(PathBuf),
    Variable(String),
    Flag,
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingSource::File(path) => write!(f, "{}", path.display()),
            SettingSource::Variable(name) => f.write_str(name),
            SettingSource::Flag => f.write_str("--set"),
        }
    }
}

/// Settings with known keys and values of the right types. Their ranges have not been validated.
#[derive(Debug)]
pub(crate) struct LoadedSettings<T> {
    pub(crate) settings: T,
    /// One sentence for each variable that looks like a setting but has no effect.
    pub(crate) warnings: Vec<String>,
    file: Option<PathBuf>,
    file_contents: Table,
    overrides: Vec<SettingOverride>,
}

/// The value of one variable or flag.
#[derive(Debug)]
struct SettingOverride {
    /// A dotted key, such as `raft.heartbeat_interval_ms`.
    key: String,
    text: String,
    source: SettingSource,
}

impl<T> LoadedSettings<T> {
    /// Returns the source of the setting with this dotted key, or `None` if it was not given.
    pub(crate) fn source(&self, key: &str) -> Option<SettingSource> {
        let sets_key = |given: &&SettingOverride| key == given.key || key.starts_with(&format!("{}.", given.key));
        if let Some(given) = self.overrides.iter().rfind(sets_key) {
            return Some(given.source.clone());
        }
        let mut parts = key.split('.');
        let mut value = self.file_contents.get(parts.next()?)?;
        for part in parts {
            value = value.get(part)?;
        }
        self.file.clone().map(SettingSource::File)
    }
}

/// Loads the settings file, then applies this process's environment variables, then the `--set` flags.
///
/// # Errors
/// A usage error that names the file and line, the variable or the flag with an unknown key or a wrong type.
pub(crate) fn load<T: MemberSettings>(args: &MemberArgs) -> Result<LoadedSettings<T>> {
    load_with_environment(args, &std::env::vars_os().collect())
}

fn load_with_environment<T: MemberSettings>(
    args: &MemberArgs,
    environment: &BTreeMap<OsString, OsString>,
) -> Result<LoadedSettings<T>> {
    let file_contents = match &args.config {
        Some(path) => read_file::<T>(path)?,
        None => Table::new(),
    };
    let mut warnings = misspelled_variables::<T>(environment);
    let mut overrides = Vec::new();
    for given in overrides_from_environment(T::VARIABLE_PREFIX, environment)? {
        // Kubernetes and Compose pass an empty value for a label or a variable that does not exist.
        if given.text.is_empty() {
            warnings.push(format!("{} is empty, so it is ignored", given.source));
        } else {
            overrides.push(given);
        }
    }
    for pair in &args.set {
        let (key, text) =
            pair.split_once('=').ok_or_else(|| CliError::usage(format!("--set {pair}: must be KEY=VALUE")))?;
        let (key, text) = (key.trim().to_owned(), text.trim().to_owned());
        overrides.push(SettingOverride { key, text, source: SettingSource::Flag });
    }

    let mut merged = file_contents.clone();
    for given in &overrides {
        merged = apply_override::<T>(&merged, given)
            .map_err(|reason| CliError::usage(format!("setting {} from {}: {reason}", given.key, given.source)))?;
    }
    let mut settings: T = parse_settings(&merged).map_err(CliError::usage)?;
    settings.derive_values().map_err(|error| CliError::usage(error.message))?;
    Ok(LoadedSettings { settings, warnings, file: args.config.clone(), file_contents, overrides })
}

/// Reads a settings file, and checks its keys and the types of its values.
fn read_file<T: MemberSettings>(path: &Path) -> Result<Table> {
    let text = docent_commands::settings_file::read(path).map_err(|error| CliError::usage(error.to_string()))?;
    let file_error = |error: toml::de::Error| CliError::usage(format!("settings file {}: {error}", path.display()));
    // The text gives errors with line numbers, which a table lacks.
    toml::from_str::<T>(&text).map_err(file_error)?;
    toml::from_str(&text).map_err(file_error)
}

fn overrides_from_environment(
    prefix: &str,
    environment: &BTreeMap<OsString, OsString>,
) -> Result<Vec<SettingOverride>> {
    let mut overrides = Vec::new();
    for (name, value) in environment {
        let name = name.to_string_lossy();
        let Some(suffix) = name.strip_prefix(prefix) else { continue };
        let text = value.to_str().ok_or_else(|| CliError::usage(format!("the value of {name} is not UTF-8")))?;
        overrides.push(SettingOverride {
            key: suffix.to_ascii_lowercase().replace("__", "."),
            text: text.trim().to_owned(),
            source: SettingSource::Variable(name.to_string()),
        });
    }
    Ok(overrides)
}

/// Describes the variables that would name a setting if they had two underscores in place of one.
fn misspelled_variables<T: MemberSettings>(environment: &BTreeMap<OsString, OsString>) -> Vec<String> {
    let mut messages = Vec::new();
    for key in values_by_key(&T::default()).keys() {
        let correct = format!("{}{}", T::VARIABLE_PREFIX, key.to_ascii_uppercase().replace('.', "__"));
        let misspelled = correct.replace("__", "_");
        if environment.contains_key(&OsString::from(&misspelled)) {
            messages.push(format!("{misspelled} is ignored; the variable for {key} is {correct}"));
        }
    }
    messages
}

/// Returns the value of every setting by its dotted key. A setting without a value is `null`.
pub(crate) fn values_by_key(settings: &impl Serialize) -> BTreeMap<String, serde_json::Value> {
    let mut values = BTreeMap::new();
    let mut pending = vec![(String::new(), serde_json::to_value(settings).unwrap_or_default())];
    while let Some((key, value)) = pending.pop() {
        let serde_json::Value::Object(section) = value else {
            values.insert(key, value);
            continue;
        };
        for (name, value) in section {
            let nested_key = if key.is_empty() { name } else { format!("{key}.{name}") };
            pending.push((nested_key, value));
        }
    }
    values
}

/// Returns `settings` with one value replaced.
///
/// The text has no type, so it is read as the first of these that the setting accepts: a TOML value, a string, and a
/// list of strings separated by commas. The zone `1` is therefore a string, and one address can be a list.
fn apply_override<T: MemberSettings>(settings: &Table, given: &SettingOverride) -> Result<Table, String> {
    let entries = given.text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let list = Value::Array(entries.map(Value::from).collect());
    let candidates = parse_toml_value(&given.text).into_iter().chain([Value::from(given.text.as_str()), list]);

    let mut first_error = None;
    for value in candidates {
        let mut changed = settings.clone();
        insert_value(&mut changed, &given.key, value)?;
        match parse_settings::<T>(&changed) {
            Ok(_) => return Ok(changed),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_default())
}

fn parse_settings<T: MemberSettings>(table: &Table) -> Result<T, String> {
    table.clone().try_into().map_err(|error: toml::de::Error| error.message().to_owned())
}

/// Sets a dotted key such as `a.b.c`, creating its sections.
fn insert_value(root: &mut Table, dotted_key: &str, value: Value) -> Result<(), String> {
    let mut sections = dotted_key.split('.');
    let key = sections.next_back().unwrap_or_default();
    let mut table = root;
    for section in sections {
        let entry = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        table = entry.as_table_mut().ok_or_else(|| format!("{section} is not a section"))?;
    }
    table.insert(key.to_owned(), value);
    Ok(())
}

/// Parses `text` as the right side of a TOML assignment. Returns `None` unless it is exactly one value. No setting is a
/// date, so text that looks like one is not parsed either.
fn parse_toml_value(text: &str) -> Option<Value> {
    let mut document: Table = format!("value = {text}").parse().ok()?;
    if document.len() != 1 {
        return None;
    }
    document.remove("value").filter(|value| !value.is_datetime())
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_commands::error::ExitStatusCode;
    use docent_commands::local::layout::{LocalClusterLayout, LocalMemberKind, RequestedTopology};

    fn load_from<T: MemberSettings>(args: &MemberArgs, variables: &[(&str, &str)]) -> Result<LoadedSettings<T>> {
        let environment = variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
        load_with_environment(args, &environment.collect())
    }

    fn load_node(variables: &[(&str, &str)]) -> Result<LoadedSettings<NodeSettings>> {
        load_from(&MemberArgs::default(), variables)
    }

    #[test]
    fn a_variable_gets_the_type_of_its_setting() {
        let variables = [
            ("DOCENT_NODE__ZONE", "1"),
            ("DOCENT_NODE__NAME", "true"),
            ("DOCENT_NODE__RAFT__HEARTBEAT_INTERVAL_MS", "250"),
            ("DOCENT_NODE__GATEWAY__TLS", "false"),
            ("DOCENT_NODE__GATEWAY__ALLOWED_HOSTS", "docent"),
        ];
        let settings = load_node(&variables).unwrap().settings;
        assert_eq!(settings.zone, "1");
        assert_eq!(settings.name.as_deref(), Some("true"));
        assert_eq!(settings.raft.heartbeat_interval_ms, 250);
        assert_eq!(settings.gateway.tls, Some(false));
        assert_eq!(settings.gateway.allowed_hosts, ["docent"]);
    }

    #[test]
    fn a_list_is_written_with_commas_or_in_toml() {
        for text in ["[::1]:1,b:2", "[::1]:1, b:2,", r#"["[::1]:1", "b:2"]"#] {
            let loaded = load_node(&[("DOCENT_NODE__COORDINATORS", text)]).unwrap();
            assert_eq!(loaded.settings.coordinators, ["[::1]:1", "b:2"], "{text}");
        }
    }

    #[test]
    fn a_flag_overrides_a_variable_and_a_variable_overrides_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("node.toml");
        std::fs::write(&config, "name = 'file'\nzone = 'file'\ndata_dir = 'file'\n[train]\nthreads = 1\n").unwrap();
        let args = MemberArgs { config: Some(config.clone()), set: vec!["name=flag".to_owned()] };
        let variables = [("DOCENT_NODE__NAME", "variable"), ("DOCENT_NODE__ZONE", "variable")];
        let loaded: LoadedSettings<NodeSettings> = load_from(&args, &variables).unwrap();

        assert_eq!(loaded.settings.name.as_deref(), Some("flag"));
        assert_eq!(loaded.settings.zone, "variable");
        assert_eq!(loaded.source("name"), Some(SettingSource::Flag));
        assert_eq!(loaded.source("zone"), Some(SettingSource::Variable("DOCENT_NODE__ZONE".to_owned())));
        assert_eq!(loaded.source("train.threads"), Some(SettingSource::File(config)));
        assert_eq!(loaded.source("train.niceness"), None);
    }

    #[test]
    fn empty_and_misspelled_variables_are_reported_and_those_of_kubernetes_services_are_not() {
        let variables = [
            ("DOCENT_PORT", "tcp://10.0.0.1:7501"),
            ("DOCENT_NODE_PORT", "tcp://10.0.0.1:7501"),
            ("DOCENT_NODE_SERVICE_HOST", "10.0.0.1"),
            ("DOCENT_NODE_DATA_DIR", "/data"),
            ("DOCENT_NODE__ZONE", ""),
        ];
        let loaded = load_node(&variables).unwrap();
        assert_eq!(values_by_key(&loaded.settings), values_by_key(&NodeSettings::default()));
        let expected = [
            "DOCENT_NODE_DATA_DIR is ignored; the variable for data_dir is DOCENT_NODE__DATA_DIR",
            "DOCENT_NODE__ZONE is empty, so it is ignored",
        ];
        assert_eq!(loaded.warnings, expected);
    }

    #[test]
    fn an_error_names_the_variable_and_does_not_quote_the_value_of_an_unknown_one() {
        let unknown = load_node(&[("DOCENT_NODE__TOKEN", "hunter2")]).unwrap_err();
        assert_eq!(unknown.exit_code, ExitStatusCode::Usage);
        let message = unknown.to_string();
        assert!(message.contains("DOCENT_NODE__TOKEN") && !message.contains("hunter2"), "{message}");

        let wrong_type = load_node(&[("DOCENT_NODE__TRAIN__THREADS", "many")]).unwrap_err().to_string();
        assert!(wrong_type.contains("DOCENT_NODE__TRAIN__THREADS"), "{wrong_type}");
    }

    #[test]
    fn members_accept_the_settings_that_up_writes() {
        let dir = tempfile::tempdir().unwrap();
        let placement_key = Some("0123456789abcdef0123456789abcdef".to_owned());
        let requested = RequestedTopology { placement_key, ..RequestedTopology::default() };
        let layout = LocalClusterLayout::prepare(&dir.path().join("cluster"), &requested).unwrap();
        for member in layout.members() {
            let args = MemberArgs { config: Some(layout.config_path(member)), set: Vec::new() };
            match member.kind {
                LocalMemberKind::Node => load_from::<NodeSettings>(&args, &[]).unwrap().settings.validate().unwrap(),
                LocalMemberKind::Coordinator => {
                    load_from::<CoordinatorSettings>(&args, &[]).unwrap().settings.validate().unwrap();
                }
            }
        }
    }
}
