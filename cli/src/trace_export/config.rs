//! Combines `[telemetry.traces]` with OpenTelemetry's standard environment variables. A setting takes precedence over
//! the variable of the same meaning.

use docent_commands::error::{CliError, Result};
use docent_commands::settings_file;
use docent_runtime::traces::TraceSettings;
use opentelemetry_sdk::trace::Sampler;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Certificate, Url};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DEFAULT_SAMPLE_RATIO: f64 = 0.01;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The path of traces below a collector's base URL.
const TRACES_PATH: &str = "/v1/traces";

/// Returns the value of an environment variable, or `None` if it is unset or empty.
type ReadVariable<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Everything that the exporter needs.
#[derive(Debug)]
pub(super) struct ExportConfig {
    /// The URL that spans are posted to.
    pub(super) url: Url,
    pub(super) sampler: Sampler,
    pub(super) headers: HeaderMap,
    /// The authorities of the collector's certificate. If there are none, the system's apply.
    pub(super) authorities: Vec<Certificate>,
    /// The time limit of one export.
    pub(super) timeout: Duration,
}

/// An environment variable that is set.
struct Variable {
    name: String,
    value: String,
}

impl ExportConfig {
    /// Returns the configuration, or `None` if tracing is off.
    ///
    /// # Errors
    /// A usage error that names an invalid setting, variable or file. It never quotes a URL or a header, because both
    /// can hold credentials.
    pub(super) fn resolve(settings: &TraceSettings, read_variable: ReadVariable<'_>) -> Result<Option<ExportConfig>> {
        if is_turned_off(read_variable) {
            return Ok(None);
        }
        let Some(url) = resolve_url(settings, read_variable)? else { return Ok(None) };
        check_protocol(read_variable)?;

        let ca_variable = exporter_variable("CERTIFICATE", read_variable);
        let ca_file = settings.ca_file.clone().or(ca_variable.map(|variable| PathBuf::from(variable.value)));
        Ok(Some(ExportConfig {
            url,
            sampler: resolve_sampler(settings, read_variable)?,
            headers: settings.headers_file.as_deref().map(read_headers).transpose()?.unwrap_or_default(),
            authorities: ca_file.as_deref().map(read_authorities).transpose()?.unwrap_or_default(),
            timeout: resolve_timeout(read_variable)?,
        }))
    }

    /// Returns the collector's scheme, host and port, which are safe to log.
    pub(super) fn collector_name(&self) -> String {
        self.url.origin().ascii_serialization()
    }
}

fn is_turned_off(read_variable: ReadVariable<'_>) -> bool {
    let is_sdk_disabled = read_variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    is_sdk_disabled || read_variable("OTEL_TRACES_EXPORTER").is_some_and(|value| value == "none")
}

/// Returns the exporter's variable for traces with this suffix, or else the one for all signals.
fn exporter_variable(suffix: &str, read_variable: ReadVariable<'_>) -> Option<Variable> {
    for name in [format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}"), format!("OTEL_EXPORTER_OTLP_{suffix}")] {
        if let Some(value) = read_variable(&name) {
            return Some(Variable { name, value });
        }
    }
    None
}

fn resolve_url(settings: &TraceSettings, read_variable: ReadVariable<'_>) -> Result<Option<Url>> {
    if let Some(endpoint) = settings.endpoint.as_deref().filter(|endpoint| !endpoint.is_empty()) {
        return parse_url("telemetry.traces.endpoint", endpoint).map(append_traces_path).map(Some);
    }
    let Some(variable) = exporter_variable("ENDPOINT", read_variable) else { return Ok(None) };
    let url = parse_url(&variable.name, &variable.value)?;
    // The specification has the variable for traces name the whole URL, and the general one a base URL.
    let is_whole_url = variable.name == "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
    Ok(Some(if is_whole_url { url } else { append_traces_path(url) }))
}

fn parse_url(source: &str, text: &str) -> Result<Url> {
    let Some(url) = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https")) else {
        return Err(CliError::usage(format!("{source} must be an http or https URL, such as http://localhost:4318")));
    };
    if !url.username().is_empty() || url.password().is_some() {
        let message = format!("{source} must not hold credentials; put them into telemetry.traces.headers_file");
        return Err(CliError::usage(message));
    }
    Ok(url)
}

fn append_traces_path(mut url: Url) -> Url {
    let base_path = url.path().trim_end_matches('/').trim_end_matches(TRACES_PATH);
    let path = format!("{base_path}{TRACES_PATH}");
    url.set_path(&path);
    url
}

fn check_protocol(read_variable: ReadVariable<'_>) -> Result<()> {
    match exporter_variable("PROTOCOL", read_variable) {
        Some(Variable { name, value }) if value != "http/protobuf" => Err(CliError::usage(format!(
            "{name} is {value}, but Docent sends traces as http/protobuf; set OTEL_EXPORTER_OTLP_TRACES_PROTOCOL to \
             that and use the collector's HTTP port, usually 4318"
        ))),
        _ => Ok(()),
    }
}

fn resolve_sampler(settings: &TraceSettings, read_variable: ReadVariable<'_>) -> Result<Sampler> {
    if let Some(ratio) = settings.sample_ratio {
        return ratio_sampler("telemetry.traces.sample_ratio", Some(ratio)).map(follow_parent);
    }
    let ratio = read_variable("OTEL_TRACES_SAMPLER_ARG").map_or(Some(DEFAULT_SAMPLE_RATIO), |text| text.parse().ok());
    let name = read_variable("OTEL_TRACES_SAMPLER").unwrap_or_else(|| "parentbased_traceidratio".to_owned());
    let root_name = name.strip_prefix("parentbased_");
    let sampler = match root_name.unwrap_or(&name) {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => ratio_sampler("OTEL_TRACES_SAMPLER_ARG", ratio)?,
        _ => {
            return Err(CliError::usage(format!(
                "OTEL_TRACES_SAMPLER is {name}; it must be always_on, always_off or traceidratio, with or without the \
                 prefix parentbased_"
            )));
        }
    };
    Ok(if root_name.is_some() { follow_parent(sampler) } else { sampler })
}

/// Returns a sampler that takes over the decision of a span's parent, and asks `root` if there is no parent.
fn follow_parent(root: Sampler) -> Sampler {
    Sampler::ParentBased(Box::new(root))
}

fn ratio_sampler(source: &str, ratio: Option<f64>) -> Result<Sampler> {
    match ratio {
        Some(ratio) if (0.0..=1.0).contains(&ratio) => Ok(Sampler::TraceIdRatioBased(ratio)),
        _ => Err(CliError::usage(format!("{source} must be a number from 0 to 1"))),
    }
}

fn resolve_timeout(read_variable: ReadVariable<'_>) -> Result<Duration> {
    let Some(variable) = exporter_variable("TIMEOUT", read_variable) else { return Ok(DEFAULT_TIMEOUT) };
    match variable.value.parse::<u32>() {
        Ok(milliseconds) if milliseconds > 0 => Ok(Duration::from_millis(milliseconds.into())),
        _ => Err(CliError::usage(format!("{} must be a positive number of milliseconds", variable.name))),
    }
}

/// Reads a file that a setting names. A file that cannot be read is an invalid setting like any other.
fn read_file(setting: &str, path: &Path) -> Result<String> {
    settings_file::read(path).map_err(|failure| CliError::usage(format!("{setting}: {}", failure.error.message)))
}

/// Reads lines of the form `Name: value`. Empty lines and lines that start with `#` are skipped.
fn read_headers(path: &Path) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (index, line) in read_file("telemetry.traces.headers_file", path)?.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let is_added = parse_header(line).is_some_and(|(name, value)| headers.try_append(name, value).is_ok());
        if !is_added {
            let location = format!("line {} of {}", index + 1, path.display());
            return Err(CliError::usage(format!("telemetry.traces.headers_file: {location} must be `Name: value`")));
        }
    }
    Ok(headers)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    let name = HeaderName::from_bytes(name.trim().as_bytes()).ok()?;
    let mut value = HeaderValue::from_str(value.trim()).ok()?;
    value.set_sensitive(true);
    Some((name, value))
}

fn read_authorities(path: &Path) -> Result<Vec<Certificate>> {
    let pem = read_file("telemetry.traces.ca_file", path)?;
    match Certificate::from_pem_bundle(pem.as_bytes()) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(CliError::usage(format!("telemetry.traces.ca_file: {} holds no PEM certificate", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://general:4318/otlp/");

    fn resolve(settings: &TraceSettings, variables: &[(&str, &str)]) -> Result<Option<ExportConfig>> {
        let read_variable =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        ExportConfig::resolve(settings, &read_variable)
    }

    fn with_endpoint(endpoint: &str) -> TraceSettings {
        TraceSettings { endpoint: Some(endpoint.to_owned()), ..TraceSettings::default() }
    }

    fn url(settings: &TraceSettings, variables: &[(&str, &str)]) -> Option<String> {
        resolve(settings, variables).unwrap().map(|config| config.url.to_string())
    }

    fn sampler(settings: &TraceSettings, variables: &[(&str, &str)]) -> String {
        format!("{:?}", resolve(settings, variables).unwrap().unwrap().sampler)
    }

    #[test]
    fn tracing_is_off_without_an_endpoint_or_when_a_variable_turns_it_off() {
        assert_eq!(url(&TraceSettings::default(), &[]), None);
        assert_eq!(url(&with_endpoint("http://a"), &[("OTEL_SDK_DISABLED", "true")]), None);
        assert_eq!(url(&with_endpoint("http://a"), &[("OTEL_TRACES_EXPORTER", "none")]), None);
    }

    #[test]
    fn the_setting_precedes_the_variable_for_traces_which_precedes_the_general_one() {
        let both = [ENDPOINT, ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "https://traces/in")];
        assert_eq!(url(&TraceSettings::default(), &[ENDPOINT]).unwrap(), "http://general:4318/otlp/v1/traces");
        assert_eq!(url(&TraceSettings::default(), &both).unwrap(), "https://traces/in");
        assert_eq!(url(&with_endpoint("http://a:1"), &both).unwrap(), "http://a:1/v1/traces");
        assert_eq!(url(&with_endpoint("http://a:1/v1/traces"), &[]).unwrap(), "http://a:1/v1/traces");
    }

    #[test]
    fn the_sampler_comes_from_the_setting_or_the_standard_variables() {
        let settings = with_endpoint("http://a");
        let half = ("OTEL_TRACES_SAMPLER_ARG", "0.5");
        assert_eq!(sampler(&settings, &[]), "ParentBased(TraceIdRatioBased(0.01))");
        assert_eq!(sampler(&settings, &[half]), "ParentBased(TraceIdRatioBased(0.5))");
        assert_eq!(sampler(&settings, &[("OTEL_TRACES_SAMPLER", "always_off")]), "AlwaysOff");
        let settings = TraceSettings { sample_ratio: Some(0.25), ..settings };
        assert_eq!(sampler(&settings, &[half]), "ParentBased(TraceIdRatioBased(0.25))");
    }

    #[test]
    fn an_error_names_what_is_invalid_and_quotes_no_credential() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "# A comment.\nAuthorization Bearer hunter2\n").unwrap();
        let valid = with_endpoint("http://a");
        let invalid_settings = [
            (with_endpoint("collector:4318"), "telemetry.traces.endpoint"),
            (with_endpoint("https://ann:hunter2@collector"), "headers_file"),
            (TraceSettings { sample_ratio: Some(1.5), ..valid.clone() }, "sample_ratio"),
            (TraceSettings { sample_ratio: Some(f64::NAN), ..valid.clone() }, "sample_ratio"),
            (TraceSettings { headers_file: Some(file.clone()), ..valid.clone() }, "line 2"),
            (TraceSettings { ca_file: Some(file), ..valid.clone() }, "no PEM certificate"),
            (TraceSettings { ca_file: Some(dir.path().join("missing")), ..valid.clone() }, "ca_file"),
        ];
        for (settings, expected) in invalid_settings {
            let message = resolve(&settings, &[]).unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
        for variable in [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "5s"),
            ("OTEL_TRACES_SAMPLER", "xray"),
            ("OTEL_TRACES_SAMPLER_ARG", "half"),
        ] {
            let message = resolve(&valid, &[variable]).unwrap_err().to_string();
            assert!(message.contains(variable.0), "{message}");
        }
    }
}
