//! Reads and writes the schema as TOML, and transfers it to and from a cluster.

use crate::error::{BackupError, Result};
use docent_api::text::pluralize;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Error;
use docent_types::schema::AttributeSchema;
use docent_types::schema::collector::CollectorMapping;
use docent_types::schema::feature::FeatureSpec;
use docent_types::schema::recommendation_store::RecommendationStoreSettings;
use docent_types::schema::spec::{EventTypeSpec, SchemaSpec};
use serde_json::json;
use std::fmt::Write;
use std::path::Path;

/// Fetches a cluster's schema, including its revision.
pub async fn fetch(cluster: &ClusterClient) -> Result<SchemaSpec, Error> {
    cluster.call_idempotent(GrpcClient::get_schema, v1::GetSchemaRequest {}).await?.try_into()
}

/// Fetches the types that a cluster's schema declares for attributes.
pub async fn fetch_attribute_types(cluster: &ClusterClient) -> Result<AttributeSchema, Error> {
    Ok(fetch(cluster).await?.into_schema()?.attributes)
}

/// Parses the schema of a backup. If its collection had no automatic expiry, the target must not either.
pub fn parse_saved(file: &Path, text: &str) -> Result<SchemaSpec> {
    let mut spec = parse(file, text)?;
    spec.automatic_expiry.get_or_insert(false);
    Ok(spec)
}

/// Replaces a cluster's schema and returns the changes. With `dry_run`, it only reports what would change.
pub async fn apply(cluster: &ClusterClient, spec: SchemaSpec, dry_run: bool) -> Result<v1::SchemaChange, Error> {
    let request = v1::ApplySchemaRequest { schema: Some(spec.into()), dry_run };
    cluster.call_idempotent(GrpcClient::apply_schema, request).await
}

/// Replaces a cluster's schema with the one from `file`, unless that would delete stored events.
///
/// # Errors
/// A usage error with the number of events if a shorter retention period would, or might, make some expire.
pub async fn apply_without_loss(cluster: &ClusterClient, file: &Path, spec: SchemaSpec) -> Result<v1::SchemaChange> {
    let current = fetch(cluster).await?.into_schema()?;
    if !spec.clone().into_replacement_of(&current)?.expires_more_than(&current) {
        return Ok(apply(cluster, spec, false).await?);
    }

    let preview = apply(cluster, spec.clone(), true).await?;
    let effect = preview.effect.unwrap_or_default();
    if effect.expiring_events > 0 || !effect.is_complete {
        let message = format!("{} shortens a retention period: {}", file.display(), describe_expiry(&effect));
        let hint = format!(
            "nothing was changed; check the periods, and confirm with `docent schema apply {} --accept-loss`",
            file.display()
        );
        return Err(BackupError::invalid_input(message).with_hint(hint));
    }
    let revision = spec.revision.or(Some(preview.revision));
    Ok(apply(cluster, SchemaSpec { revision, ..spec }, false).await?)
}

/// Says how many stored events a schema change would delete.
pub fn describe_expiry(effect: &v1::SchemaEffect) -> String {
    let events = pluralize(effect.expiring_events, "event");
    if effect.is_complete {
        format!("{events} would expire and be deleted")
    } else {
        format!("at least {events} would expire and be deleted; the count timed out")
    }
}

/// Parses and validates a schema file. `file` is used only in error messages.
///
/// # Errors
/// A mistake is reported as a usage error with its line and field.
pub fn parse(file: &Path, text: &str) -> Result<SchemaSpec> {
    let spec: SchemaSpec = toml::from_str(text).map_err(|error| {
        let line = error.span().map(|span| 1 + text[..span.start.min(text.len())].matches('\n').count());
        invalid_schema_error(file, line, error.message())
    })?;
    match spec.clone().into_schema() {
        Ok(_) => Ok(spec),
        Err(error) => {
            let field = error.field.as_deref().unwrap_or_default();
            let message = if error.message.contains(field) {
                error.message.clone()
            } else {
                format!("{field}: {}", error.message)
            };
            Err(invalid_schema_error(file, find_field_line(text, field), &message))
        }
    }
}

fn invalid_schema_error(file: &Path, line: Option<usize>, message: &str) -> BackupError {
    let line = line.map(|line| format!("{line}:")).unwrap_or_default();
    let message = message.trim().replace('\n', ", ");
    BackupError::invalid_input(format!("{}:{line} {message}", file.display()))
        .with_hint("`docent schema show` prints the format; nothing was changed")
}

/// Returns the line, counted from 1, of a field such as `types.rating.weight`.
///
/// The entry (`rating`) may be an inline table or a table of its own. If the field is absent, the result is the line of
/// the entry.
fn find_field_line(text: &str, field: &str) -> Option<usize> {
    let (section, entry_and_key) = field.split_once('.')?;
    let (entry, key) = entry_and_key.rsplit_once('.').unwrap_or((entry_and_key, ""));
    let entry_path = format!("{section}.{}", unquote(entry));
    let field_path = format!("{entry_path}.{key}");

    let mut current_table = String::new();
    let mut header_line = None;
    for (line_number, line) in (1..).zip(text.lines()) {
        if let Some(header) = line.trim().strip_prefix('[') {
            current_table = unquote(header.split(']').next().unwrap_or_default());
            if header_line.is_none() && current_table == entry_path {
                header_line = Some(line_number);
            }
        } else if let Some((line_key, _)) = line.split_once('=') {
            let key = unquote(line_key);
            let path = if current_table.is_empty() { key } else { format!("{current_table}.{key}") };
            if path == field_path || path == entry_path {
                return Some(line_number);
            }
        }
    }
    header_line
}

/// Removes quotes and spaces, so that different spellings of a TOML key compare equal.
fn unquote(key: &str) -> String {
    key.replace(['"', '\'', ' '], "")
}

/// Formats the schema as a commented TOML file with one line for each event type.
pub fn to_toml(spec: &SchemaSpec) -> String {
    let mut text = format!(
        "# What events mean, revision {}. `docent schema apply FILE` replaces the whole schema with a file in this \
         format.\n\
         # meaning: positive, negative, neutral or impression. hides: never, always or a number of days.\n\
         # Optional: weight (1), scale = [MIN, MAX], likes_from and dislikes_below (derived from the scale), \
         counts_as_popular,\n\
         # measure (amount or share), keep_days (default_keep_days above [types], or else unlimited).\n\n",
        spec.revision.unwrap_or_default()
    );
    if let Some(users) = spec.anonymity_threshold {
        let _ = writeln!(text, "anonymity_threshold = {users}\n");
    }
    if let Some(days) = spec.default_keep_days {
        let _ = writeln!(text, "default_keep_days = {days}\n");
    }
    if let Some(attribute) = &spec.product_attribute {
        let _ = writeln!(text, "product_attribute = {}\n", toml_string(attribute));
    }
    if let Some(currency) = &spec.currency {
        let _ = writeln!(text, "currency = {}\n", toml_string(currency));
    }
    if !spec.exchange_rates.is_empty() {
        let rates =
            Vec::from_iter(spec.exchange_rates.iter().map(|(code, rate)| format!("{} = {rate:?}", toml_key(code))));
        let _ = writeln!(text, "exchange_rates = {{ {} }}\n", rates.join(", "));
    }
    if let Some(goal) = &spec.goal {
        let _ = writeln!(text, "goal = {}\n", toml_string(goal));
    }
    if let Some([name, part]) = &spec.series {
        let _ = writeln!(text, "series = [{}, {}]\n", toml_string(name), toml_string(part));
    }
    if !spec.guest_ids.is_empty() {
        let ids: Vec<String> = spec.guest_ids.iter().map(|id| toml_string(id)).collect();
        let _ = writeln!(text, "guest_ids = [{}]\n", ids.join(", "));
    }
    if let Some(zone) = &spec.time_zone {
        let _ = writeln!(text, "time_zone = {}\n", toml_string(zone));
    }
    let flags = [
        ("users_are_items", spec.users_are_items),
        ("daily_training", spec.daily_training),
        ("checkout_is_sale", spec.checkout_is_sale),
        ("automatic_expiry", spec.automatic_expiry),
    ];
    for (name, flag) in flags {
        if let Some(flag) = flag {
            let _ = writeln!(text, "{name} = {flag}\n");
        }
    }
    text.push_str("[types]\n");
    let names: Vec<String> = spec.types.keys().map(|name| toml_key(name)).collect();
    let width = names.iter().map(String::len).max().unwrap_or(0).min(MAX_NAME_WIDTH);
    for (name, event_type) in names.iter().zip(spec.types.values()) {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name:width$} = {{ {} }}", event_type_fields(event_type).join(", "));
    }
    text.push_str(
        "\n# What attributes hold: text, tags, number, time, flag, place, user or \"vector N\". Other values are refused. \
         Undeclared attributes hold any text.\n",
    );
    for (table, attributes) in [("item_attributes", &spec.item_attributes), ("user_attributes", &spec.user_attributes)]
    {
        let _ = writeln!(text, "[{table}]");
        for (name, attribute_type) in attributes {
            let _ = writeln!(text, "{} = \"{}\"", toml_key(name), attribute_type.0);
        }
    }
    if !spec.features.is_empty() {
        text.push_str("\n[features]\n");
    }
    for (name, FeatureSpec { scope, measure, days }) in &spec.features {
        let _ = writeln!(
            text,
            "{} = {{ scope = {}, measure = \"{measure}\", days = {days} }}",
            toml_key(name),
            toml_string(scope)
        );
    }
    if !spec.ancillary_items.is_empty() {
        text.push_str("\n[ancillary_items]\n");
    }
    for (id, is_ancillary) in &spec.ancillary_items {
        let _ = writeln!(text, "{} = {is_ancillary}", toml_key(id));
    }
    if !spec.order_statuses.is_empty() {
        text.push_str("\n[order_statuses]\n");
    }
    for (status, meaning) in &spec.order_statuses {
        let _ = writeln!(text, "{} = \"{meaning}\"", toml_key(status));
    }
    if !spec.order_amounts.is_empty() {
        text.push_str("\n[order_amounts]\n");
    }
    for (column, meaning) in &spec.order_amounts {
        let _ = writeln!(text, "{} = \"{meaning}\"", toml_key(column));
    }
    for (name, CollectorMapping { event_type, item, value }) in &spec.collector {
        let _ = writeln!(text, "\n[collector.{}]", toml_key(name));
        for (key, entry) in [("type", event_type), ("item", item), ("value", value)] {
            if let Some(entry) = entry {
                let _ = writeln!(text, "{key} = {}", toml_string(entry));
            }
        }
    }
    if let Some(RecommendationStoreSettings { keep_days, fatigue, purchases }) = &spec.recommendations {
        let purchases = toml::Value::from(purchases.clone());
        let _ = writeln!(text, "\n[recommendations]\nkeep_days = {keep_days}\nfatigue = {fatigue}");
        let _ = writeln!(text, "purchases = {purchases}");
    }
    text
}

/// Event type names are padded to a common width, up to this many characters.
const MAX_NAME_WIDTH: usize = 24;

/// Formats a TOML key, with quotes only if it needs them.
fn toml_key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'));
    if is_bare { name.to_owned() } else { toml_string(name) }
}

fn toml_string(text: &str) -> String {
    // Every JSON escape is valid in TOML. The only difference is that TOML also requires DEL to be escaped.
    json!(text).to_string().replace('\u{7f}', "\\u007f")
}

fn event_type_fields(event_type: &EventTypeSpec) -> Vec<String> {
    let number = |name: &'static str, value: Option<f64>| value.map(|value| format!("{name} = {value:?}"));
    let fields = [
        Some(format!("meaning = \"{}\"", event_type.meaning.name())),
        number("weight", event_type.weight),
        event_type.scale.map(|[min, max]| format!("scale = [{min:?}, {max:?}]")),
        number("likes_from", event_type.likes_from),
        number("dislikes_below", event_type.dislikes_below),
        event_type.hides.map(|hides| format!("hides = \"{}\"", hides.0)),
        event_type.counts_as_popular.map(|counts| format!("counts_as_popular = {counts}")),
        event_type.measure.map(|measure| format!("measure = \"{}\"", measure.name())),
        event_type.keep_days.map(|days| format!("keep_days = {days}")),
        (!event_type.undoes.is_empty()).then(|| format!("undoes = {}", toml::Value::from(event_type.undoes.clone()))),
    ];
    fields.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::attribute::AttributeType;
    use docent_types::schema::{EventType, FeedbackKind, HidePolicy, RatingScale, Schema as Declared};

    fn error_message(text: &str) -> String {
        parse(Path::new("s.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn a_printed_schema_parses_back_unchanged() {
        let mut schema = Declared::default();
        for name in ["a b", "say \"x\"\n", "ü", "\u{7f}"] {
            schema.types.insert(name.into(), EventType::new(FeedbackKind::Neutral, HidePolicy::Days(3)));
        }
        let rated = EventType::for_rating_scale(RatingScale { min: -0.1, max: 1.0 }, HidePolicy::Always);
        schema.types.insert("odd".into(), EventType { weight: 0.1, keep_days: Some(30), ..rated });
        schema.attributes.items.insert("a b".into(), AttributeType::Vector(3));
        schema.attributes.users.insert("age".into(), AttributeType::Number);
        schema.attributes.items.insert("\"brand\"".into(), AttributeType::Text);
        let loyalty = FeatureSpec { scope: "user x \"brand\"".into(), measure: "rate".into(), days: 9 };
        schema.features.insert("a b".into(), loyalty.try_into().unwrap());
        let played = CollectorMapping { event_type: Some("play".into()), item: Some("video.id".into()), value: None };
        schema.collector.insert("Video Played".into(), played);
        schema.collector.insert("Ping".into(), CollectorMapping::default());
        schema.anonymity_threshold = 5;
        schema.default_keep_days = Some(400);
        schema.ancillary_items = [("BANK CHARGES".to_owned(), true), ("milk".to_owned(), false)].into();
        schema.product_attribute = Some("\"brand\"".into());
        schema.recommendations = Some(RecommendationStoreSettings::new(7, Some(0), None));
        let read = parse(Path::new("s.toml"), &to_toml(&SchemaSpec::from(&schema))).unwrap();
        assert_eq!(read.revision, None, "a file that is applied again later must not be refused for its age");
        let read = read.into_schema().unwrap();
        assert_eq!((read.types, read.attributes), (schema.types, schema.attributes));
        assert_eq!(read.collector, schema.collector);
        assert_eq!(read.anonymity_threshold, 5);
        assert_eq!(read.default_keep_days, Some(400));
        assert_eq!(read.ancillary_items, schema.ancillary_items);
        assert_eq!(read.product_attribute, schema.product_attribute);
        assert_eq!((read.features, read.recommendations), (schema.features, schema.recommendations));
    }

    #[test]
    fn a_mistake_is_reported_with_its_line_and_field() {
        for (text, expected) in [
            ("[types]\nview = { meaning = \"positive\", colour = 1 }", "s.toml:2: unknown field `colour`"),
            (
                "[types]\n[features]\nf = { scope = \"item\", measure = \"sum\", days = 1 }",
                "s.toml:3: features.f.measure",
            ),
            ("[types]\n\nview = { meaning = \"nice\" }", "s.toml:3: unknown variant `nice`"),
            ("[types]\nview = { hides = \"never\" }", "s.toml:2: missing field `meaning`"),
            (
                "[types]\na = { meaning = \"neutral\" }\nview = { meaning = \"positive\", weight = 0 }",
                "s.toml:3: types.view.weight: ",
            ),
            ("[types.\"a b\"]\nmeaning = \"positive\"\nhides = \"5000 days\"", "s.toml:3: types.a b.hides: "),
            (
                "[types.rating]\nmeaning = \"positive\"\nscale = [1, 5]\nlikes_from = 7",
                "s.toml:4: types.rating.likes_from: ",
            ),
            (
                "[types]\n[item_attributes]\nprice = \"int\"",
                "s.toml:3: \"int\" is not an attribute type; use text, tags, number",
            ),
            ("[types]\nview = { meaning = \"positive\", keep_days = 0 }", "s.toml:2: types.view.keep_days: "),
            ("default_keep_days = 0\n[types]", "s.toml: default_keep_days must be 1 to"),
            ("[types]\nview = ", "s.toml:2:"),
        ] {
            assert!(error_message(text).starts_with(expected), "{} is not {expected}", error_message(text));
        }
    }
}
