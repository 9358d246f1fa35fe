//! Builds librdkafka's settings from the flags, the environment and the properties file.
//!
//! No error or log line quotes a value of the properties file that may be a secret.

use super::group_names::shared_group;
use docent_commands::commands::connect::{BrokerFlags, KafkaArgs, SaslMechanism};
use docent_commands::error::{CliError, Result};
use docent_commands::global_flags::variable;
use docent_commands::settings_file;
use docent_types::collection::DEFAULT_COLLECTION_NAME;
use rdkafka::ClientConfig;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaConfRes;
use std::collections::BTreeMap;
use std::path::Path;

const PASSWORD_VARIABLE: &str = "DOCENT_KAFKA_PASSWORD";

/// A setting on which a guarantee of the connector depends.
struct FixedSetting {
    name: &'static str,
    value: &'static str,
    /// What another value would do.
    harm: &'static str,
}

const FIXED_SETTINGS: [FixedSetting; 10] = [
    FixedSetting {
        name: "enable.auto.offset.store",
        value: "false",
        harm: "offsets would be committed before the records are stored",
    },
    // What is committed in the background are only the offsets that the connector has released.
    FixedSetting { name: "enable.auto.commit", value: "true", harm: "no offset would be committed" },
    FixedSetting { name: "isolation.level", value: "read_committed", harm: "aborted transactions would be stored" },
    FixedSetting {
        name: "auto.offset.reset",
        value: "earliest",
        harm: "records would be skipped after an offset out of range; --start chooses where a new group starts",
    },
    FixedSetting { name: "group.protocol", value: "classic", harm: INCREMENTAL_REBALANCES },
    FixedSetting { name: "partition.assignment.strategy", value: "roundrobin", harm: INCREMENTAL_REBALANCES },
    FixedSetting { name: "enable.partition.eof", value: "false", harm: "the end of a partition would be an error" },
    FixedSetting { name: "allow.auto.create.topics", value: "false", harm: "a mistyped topic would be created" },
    FixedSetting { name: "acks", value: "all", harm: "dead letters could be lost" },
    FixedSetting { name: "delivery.report.only.error", value: "false", harm: "no dead letter would be confirmed" },
];
const INCREMENTAL_REBALANCES: &str = "the connector must hand back all its partitions in a rebalance";

/// Settings that the properties file may change.
const DEFAULT_SETTINGS: [(&str, &str); 7] = [
    ("client.id", "docent"),
    ("auto.commit.interval.ms", "1000"),
    ("check.crcs", "true"),
    // These two bound the records that are fetched ahead.
    ("queued.max.messages.kbytes", "16384"),
    ("fetch.max.bytes", "16777216"),
    // librdkafka's default of one second would leave the connector idle whenever that queue has been full.
    ("fetch.queue.backoff.ms", "20"),
    // A dead letter that has not been confirmed by then is reported, and sent again.
    ("message.timeout.ms", "30000"),
];
/// With `--until-end` the exit waits for a commit, so commits are more frequent.
const UNTIL_END_COMMIT_INTERVAL_MS: &str = "100";

/// Other names that librdkafka accepts for the settings that are set here.
const ALIASES: [(&str, &str); 5] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("request.required.acks", "acks"),
    ("auto.commit.enable", "enable.auto.commit"),
    ("delivery.timeout.ms", "message.timeout.ms"),
];

/// librdkafka's settings by name. They may hold passwords.
type Settings = BTreeMap<String, String>;

/// What to read, and how to reach it.
#[derive(Clone)]
pub(super) struct KafkaConfig {
    /// Sorted and without repeats.
    pub(super) topics: Vec<String>,
    pub(super) group: String,
    /// True if the user has named the group. Otherwise it is only a stand-in until the cluster has been reached.
    pub(super) is_group_given: bool,
    pub(super) brokers: String,
    settings: Settings,
}

impl KafkaConfig {
    /// Reads the files and the variable that the flags refer to.
    ///
    /// # Errors
    /// A file is unreadable, or a setting is unknown, invalid, missing, or in conflict with a flag or a guarantee.
    pub(super) fn from_args(args: &KafkaArgs) -> Result<KafkaConfig> {
        let mut topics = args.topics.clone();
        topics.sort();
        topics.dedup();

        let mut settings = match &args.connection.properties {
            Some(path) => parse_properties(&settings_file::read(path)?, path)?,
            None => Settings::new(),
        };
        apply_broker_flags(&mut settings, &args.connection, variable(PASSWORD_VARIABLE))?;
        set_from_flag(&mut settings, "group.id", "--group", args.group.clone())?;
        let is_group_given = settings.contains_key("group.id");
        set_default(&mut settings, "group.id", &shared_group(DEFAULT_COLLECTION_NAME, &topics));
        if args.until_end {
            set_default(&mut settings, "auto.commit.interval.ms", UNTIL_END_COMMIT_INTERVAL_MS);
        }
        for (name, value) in DEFAULT_SETTINGS {
            set_default(&mut settings, name, value);
        }
        for fixed in &FIXED_SETTINGS {
            settings.insert(fixed.name.to_owned(), fixed.value.to_owned());
        }

        let group = required_setting(&settings, "group.id", "--group")?;
        let brokers = required_setting(&settings, "bootstrap.servers", "--brokers")?;
        Ok(KafkaConfig { topics, group, is_group_given, brokers, settings })
    }

    /// Returns the same settings for another consumer group.
    pub(super) fn with_group(&self, group: &str) -> KafkaConfig {
        let mut config = KafkaConfig { group: group.to_owned(), ..self.clone() };
        config.settings.insert("group.id".to_owned(), group.to_owned());
        config
    }

    /// Returns the settings for a client. A consumer ignores those of producers, and a producer those of consumers.
    pub(super) fn client_config(&self) -> ClientConfig {
        let mut config: ClientConfig = self.settings.clone().into_iter().collect();
        let is_debugging = self.settings.contains_key("debug");
        config.set_log_level(if is_debugging { RDKafkaLogLevel::Debug } else { RDKafkaLogLevel::Warning });
        config
    }
}

/// Converts the error of creating a client, without the setting's value that its own text includes.
pub(super) fn client_creation_failed(error: KafkaError) -> CliError {
    let reason = match error {
        KafkaError::ClientConfig(_, reason, ..) | KafkaError::ClientCreation(reason) => reason,
        other => other.to_string(),
    };
    CliError::usage(format!("cannot set up the Kafka client: {reason}"))
}

/// Parses lines of the form `NAME=VALUE`. Empty lines and those that start with `#` are skipped.
fn parse_properties(text: &str, path: &Path) -> Result<Settings> {
    let mut settings = Settings::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let location = format!("{}:{}", path.display(), index + 1);
        let (name, value) = parse_property(line).map_err(|reason| CliError::usage(format!("{location}: {reason}")))?;
        if settings.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(CliError::usage(format!("{location}: {name} is set twice")));
        }
    }
    Ok(settings)
}

/// Returns the main name of a line's setting and its value, after checking both.
fn parse_property(line: &str) -> Result<(&str, &str), String> {
    // A line that does not look like a setting may be a stray password, so it is not quoted.
    const NOT_A_SETTING: &str = "the line is not NAME=VALUE with the name of a setting";
    let (written_name, value) = line.split_once('=').ok_or(NOT_A_SETTING)?;
    let written_name = written_name.trim();
    let value = value.trim();
    match ClientConfig::new().set(written_name, value).create_native_config() {
        Ok(_) => {}
        Err(KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, ..)) if !written_name.contains('.') => {
            return Err(NOT_A_SETTING.to_owned());
        }
        Err(KafkaError::ClientConfig(_, reason, ..)) => return Err(reason),
        Err(_) => return Err("the line has a zero byte".to_owned()),
    }

    let name = main_name(written_name);
    match FIXED_SETTINGS.iter().find(|fixed| fixed.name == name && fixed.value != value) {
        Some(fixed) => Err(format!("{name} must be {} or left out: {}", fixed.value, fixed.harm)),
        None => Ok((name, value)),
    }
}

/// Resolves an alias. librdkafka also accepts each setting of a topic with the prefix `topic.`.
fn main_name(name: &str) -> &str {
    let bare_name = name.strip_prefix("topic.").unwrap_or(name);
    let resolved = ALIASES.iter().find(|(alias, _)| *alias == bare_name).map_or(bare_name, |(_, main)| *main);
    let is_set_here =
        FIXED_SETTINGS.iter().any(|fixed| fixed.name == resolved) || ALIASES.iter().any(|(_, main)| *main == resolved);
    if is_set_here { resolved } else { name }
}

fn apply_broker_flags(settings: &mut Settings, flags: &BrokerFlags, password_variable: Option<String>) -> Result<()> {
    set_from_flag(settings, "bootstrap.servers", "--brokers", flags.brokers.clone())?;
    let tls_files = [
        ("ssl.ca.location", "--broker-ca-file", &flags.broker_ca_file),
        ("ssl.certificate.location", "--client-cert-file", &flags.client_cert_file),
        ("ssl.key.location", "--client-key-file", &flags.client_key_file),
    ];
    let mut wants_tls = flags.broker_tls;
    for (name, flag, path) in tls_files {
        let Some(path) = path else { continue };
        std::fs::File::open(path).map_err(|error| CliError::usage(format!("{flag} {}: {error}", path.display())))?;
        set_from_flag(settings, name, flag, Some(path.display().to_string()))?;
        wants_tls = true;
    }
    let uses_sasl = apply_sasl_flags(settings, flags, password_variable)?;

    // A password crosses the network without TLS only if the properties file asks for that.
    if uses_sasl {
        set_default(settings, "security.protocol", "sasl_ssl");
    } else if wants_tls {
        set_default(settings, "security.protocol", "ssl");
    }
    let protocol = settings.get("security.protocol").map(|name| name.to_ascii_lowercase()).unwrap_or_default();
    if wants_tls && !protocol.ends_with("ssl") {
        return Err(CliError::usage(format!("the flags ask for TLS, but security.protocol is {protocol}")));
    }
    if uses_sasl && !protocol.starts_with("sasl") {
        return Err(CliError::usage(format!("a SASL mechanism is given, but security.protocol is {protocol}")));
    }
    Ok(())
}

/// Returns true if a flag or the properties file names a SASL mechanism.
fn apply_sasl_flags(settings: &mut Settings, flags: &BrokerFlags, password_variable: Option<String>) -> Result<bool> {
    let mechanism = flags.sasl.map(|mechanism| match mechanism {
        SaslMechanism::Plain => "PLAIN".to_owned(),
        SaslMechanism::ScramSha256 => "SCRAM-SHA-256".to_owned(),
        SaslMechanism::ScramSha512 => "SCRAM-SHA-512".to_owned(),
    });
    set_from_flag(settings, "sasl.mechanism", "--sasl", mechanism)?;
    set_from_flag(settings, "sasl.username", "--sasl-username", flags.sasl_username.clone())?;
    let password = flags.sasl_password_file.as_deref().map(read_password).transpose()?;
    set_from_flag(settings, "sasl.password", "--sasl-password-file", password)?;

    let Some(mechanism) = settings.get("sasl.mechanism") else {
        if settings.contains_key("sasl.username") || settings.contains_key("sasl.password") {
            return Err(CliError::usage("a user name or a password for SASL needs a mechanism: add --sasl"));
        }
        return Ok(false);
    };
    if mechanism != "PLAIN" && !mechanism.starts_with("SCRAM-") {
        return Err(CliError::usage(format!("sasl.mechanism {mechanism} is not supported"))
            .with_hint("use PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512"));
    }
    if let Some(password) = password_variable {
        set_default(settings, "sasl.password", &password);
    }
    required_setting(settings, "sasl.username", "--sasl-username")?;
    required_setting(settings, "sasl.password", &format!("--sasl-password-file or {PASSWORD_VARIABLE}"))?;
    Ok(true)
}

fn read_password(path: &Path) -> Result<String> {
    // The path is not quoted, because it may be the password itself, given by mistake.
    let text = settings_file::read(path)
        .map_err(|_| CliError::usage("--sasl-password-file must name a readable text file that holds the password"))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Applies a flag that was given. It must not contradict the properties file, because one of the two would be ignored.
fn set_from_flag(settings: &mut Settings, name: &str, flag: &str, value: Option<String>) -> Result<()> {
    let Some(value) = value else { return Ok(()) };
    if settings.get(name).is_some_and(|in_file| *in_file != value) {
        return Err(CliError::usage(format!("{flag} differs from {name} in the properties file; remove one of them")));
    }
    settings.insert(name.to_owned(), value);
    Ok(())
}

fn set_default(settings: &mut Settings, name: &str, value: &str) {
    settings.entry(name.to_owned()).or_insert_with(|| value.to_owned());
}

fn required_setting(settings: &Settings, name: &str, source: &str) -> Result<String> {
    let value = settings.get(name).filter(|value| !value.is_empty());
    value.cloned().ok_or_else(|| CliError::usage(format!("{name} is missing or empty: set it with {source}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Settings> {
        parse_properties(text, Path::new("kafka.properties"))
    }

    fn apply(properties: &str, flags: &BrokerFlags) -> Result<Settings> {
        let mut settings = parse(properties)?;
        apply_broker_flags(&mut settings, flags, Some("hunter2".to_owned()))?;
        Ok(settings)
    }

    fn scram_flags() -> BrokerFlags {
        let sasl_username = Some("docent".to_owned());
        BrokerFlags { sasl: Some(SaslMechanism::ScramSha512), sasl_username, ..BrokerFlags::default() }
    }

    #[test]
    fn a_setting_that_breaks_a_guarantee_is_refused_under_any_of_its_names() {
        for line in [
            "enable.auto.offset.store=true",
            "isolation.level = read_uncommitted",
            "topic.auto.offset.reset=latest",
            "request.required.acks=0",
            "topic.request.required.acks=1",
            "auto.commit.enable=false",
            "partition.assignment.strategy=cooperative-sticky",
        ] {
            let message = parse(&format!("# A comment.\n\n{line}")).unwrap_err().to_string();
            assert!(message.starts_with("kafka.properties:3: ") && message.contains("or left out"), "{message}");
        }
        let settings = parse("isolation.level=read_committed\ntopic.metadata.refresh.interval.ms=9000").unwrap();
        assert_eq!(settings["topic.metadata.refresh.interval.ms"], "9000");
    }

    #[test]
    fn an_error_names_the_line_and_quotes_no_secret() {
        let cases = [
            ("hunter2", "not NAME=VALUE"),
            ("hunter2==", "not NAME=VALUE"),
            ("sasl.pasword=hunter2", "sasl.pasword"),
            ("sasl.jaas.config=PlainLoginModule required password='hunter2';", "JAAS"),
            ("sasl.password=hunter2\0", "zero byte"),
            ("sasl.password=hunter2\nsasl.password=hunter2", "set twice"),
        ];
        for (text, expected) in cases {
            let message = parse(text).unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
        assert!(!read_password(Path::new("hunter2")).unwrap_err().to_string().contains("hunter2"));
    }

    #[test]
    fn sasl_uses_tls_unless_the_properties_file_says_otherwise() {
        let settings = apply("", &scram_flags()).unwrap();
        assert_eq!(settings["security.protocol"], "sasl_ssl");
        assert_eq!(settings["sasl.password"], "hunter2");
        let settings = apply("security.protocol=SASL_PLAINTEXT", &scram_flags()).unwrap();
        assert_eq!(settings["security.protocol"], "SASL_PLAINTEXT");
    }

    #[test]
    fn a_flag_is_never_ignored_in_favor_of_the_properties_file() {
        let tls_flags = BrokerFlags { broker_tls: true, ..BrokerFlags::default() };
        assert!(apply("security.protocol=plaintext", &tls_flags).is_err());
        assert!(apply("security.protocol=ssl", &scram_flags()).is_err());
        assert!(apply("sasl.mechanisms=PLAIN", &scram_flags()).is_err());
        assert!(apply("", &BrokerFlags { sasl: None, ..scram_flags() }).is_err());
    }
}
