//! The schema of events as a TOML file, and its way from and to a cluster.

use crate::client::{CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::{CliError, Result};
use docent_proto::v1;
use docent_types::Error;
use docent_types::schema::feature::FeatureSpec;
use docent_types::schema::recommendation_store::RecommendationStoreSettings;
use docent_types::schema::spec::{EventTypeSpec, SchemaSpec};
use serde_json::json;
use std::fmt::Write;
use std::path::Path;

/// The schema of a cluster, with its revision.
///
/// # Errors
/// The cluster's.
pub async fn fetch(cluster: &ClusterClient) -> Result<SchemaSpec, Error> {
    let call = |mut client: GrpcClient| async move { client.get_schema(v1::GetSchemaRequest {}).await };
    cluster.call(CallRetryPolicy::Idempotent, call).await?.try_into()
}

/// Replaces the schema of a cluster, or with `dry_run` tells what would come of it.
///
/// # Errors
/// The cluster's.
pub async fn apply(cluster: &ClusterClient, form: SchemaSpec, dry_run: bool) -> Result<v1::SchemaChange, Error> {
    let request = v1::ApplySchemaRequest { schema: Some(form.into()), dry_run };
    let call = |mut client: GrpcClient| {
        let request = request.clone();
        async move { client.apply_schema(request).await }
    };
    cluster.call(CallRetryPolicy::Idempotent, call).await
}

/// The schema of a file.
///
/// # Errors
/// What is wrong, with its line and field.
pub fn parse(file: &Path, text: &str) -> Result<SchemaSpec> {
    let form: SchemaSpec = toml::from_str(text).map_err(|error| {
        let line = error.span().map(|span| 1 + text[..span.start.min(text.len())].matches('\n').count());
        invalid_schema_error(file, line, error.message())
    })?;
    match form.clone().into_schema() {
        Ok(_) => Ok(form),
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

fn invalid_schema_error(file: &Path, line: Option<usize>, message: &str) -> CliError {
    let line = line.map(|line| format!("{line}:")).unwrap_or_default();
    let message = message.trim().replace('\n', ", ");
    CliError::usage(format!("{}:{line} {message}", file.display()))
        .with_hint("`docent schema show` prints the format; nothing was changed")
}

/// The line of a field such as `types.rating.weight`, or of its entry: written as one line or as a table of its own.
fn find_field_line(text: &str, field: &str) -> Option<usize> {
    let (section, rest) = field.split_once('.')?;
    let (name, key) = rest.rsplit_once('.').unwrap_or((rest, ""));
    let plain = |text: &str| text.replace(['"', '\'', ' '], "");
    let (mut table, mut found) = (String::new(), None);
    for (line, text) in (1..).zip(text.lines()) {
        if let Some(header) = text.trim().strip_prefix('[') {
            table = plain(header.split(']').next().unwrap_or_default());
            found = found.or_else(|| (table == format!("{section}.{}", plain(name))).then_some(line));
        } else if let Some((left, _)) = text.split_once('=') {
            let path = format!("{table}.{}", plain(left));
            if path == format!("{section}.{}.{key}", plain(name)) || path == format!("{section}.{}", plain(name)) {
                return Some(line);
            }
        }
    }
    found
}

/// The schema as a file, a line for each type.
pub fn to_toml(form: &SchemaSpec) -> String {
    let mut text = format!(
        "# What events mean, revision {}. `docent schema apply FILE` replaces the whole schema with a file in this \
         format.\n\
         # meaning: positive, negative, neutral or impression. hides: never, always or a number of days.\n\
         # Optional: weight (1), scale = [MIN, MAX], likes_from and dislikes_below (derived from the scale), \
         counts_as_popular.\n\n\
         [types]\n",
        form.revision.unwrap_or_default()
    );
    let names: Vec<String> = form.types.keys().map(|name| toml_key(name)).collect();
    let width = names.iter().map(String::len).max().unwrap_or(0).min(MAX_NAME_WIDTH);
    for (name, declared) in names.iter().zip(form.types.values()) {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name:width$} = {{ {} }}", event_type_fields(declared).join(", "));
    }
    text.push_str(
        "\n# What attributes hold: text, tags, number, time, flag, place or \"vector N\". Other values are refused. Undeclared attributes hold any text.\n",
    );
    for (table, declared) in [("item_attributes", &form.item_attributes), ("user_attributes", &form.user_attributes)] {
        let _ = writeln!(text, "[{table}]");
        for (name, holding) in declared {
            let _ = writeln!(text, "{} = \"{}\"", toml_key(name), holding.0);
        }
    }
    if !form.features.is_empty() {
        text.push_str("\n[features]\n");
    }
    for (name, FeatureSpec { scope: of, measure, days }) in &form.features {
        let _ = writeln!(
            text,
            "{} = {{ scope = {}, measure = \"{measure}\", days = {days} }}",
            toml_key(name),
            toml_string(of)
        );
    }
    if let Some(RecommendationStoreSettings { keep_days, fatigue, purchases }) = &form.recommendations {
        let purchases = toml::Value::from(purchases.clone());
        let _ = writeln!(text, "\n[recommendations]\nkeep_days = {keep_days}\nfatigue = {fatigue}");
        let _ = writeln!(text, "purchases = {purchases}");
    }
    text
}

/// Longer names stand out of their column.
const MAX_NAME_WIDTH: usize = 24;

/// A key of TOML: bare where it may be.
fn toml_key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'));
    if is_bare { name.to_owned() } else { toml_string(name) }
}

fn toml_string(text: &str) -> String {
    // JSON's escapes are TOML's as well; it leaves DEL as it is, and TOML does not.
    json!(text).to_string().replace('\u{7f}', "\\u007f")
}

fn event_type_fields(declared: &EventTypeSpec) -> Vec<String> {
    let number = |name: &'static str, value: Option<f64>| value.map(|value| format!("{name} = {value:?}"));
    let fields = [
        Some(format!("meaning = \"{}\"", declared.meaning.name())),
        number("weight", declared.weight),
        declared.scale.map(|[min, max]| format!("scale = [{min:?}, {max:?}]")),
        number("likes_from", declared.likes_from),
        number("dislikes_below", declared.dislikes_below),
        declared.hides.map(|hides| format!("hides = \"{}\"", hides.0)),
        declared.counts_as_popular.map(|counts| format!("counts_as_popular = {counts}")),
    ];
    fields.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::attribute::AttributeType;
    use docent_types::schema::{EventType, FeedbackKind, HidePolicy, RatingScale, Schema as Declared};

    fn refused(text: &str) -> String {
        parse(Path::new("s.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn what_show_prints_is_what_apply_reads() {
        let mut schema = Declared::default();
        for name in ["a b", "say \"x\"\n", "ü", "\u{7f}"] {
            schema.types.insert(name.into(), EventType::new(FeedbackKind::Neutral, HidePolicy::Days(3)));
        }
        let rated = EventType::for_rating_scale(RatingScale { min: -0.1, max: 1.0 }, HidePolicy::Always);
        schema.types.insert("odd".into(), EventType { weight: 0.1, ..rated });
        schema.attributes.items.insert("a b".into(), AttributeType::Vector(3));
        schema.attributes.users.insert("age".into(), AttributeType::Number);
        schema.attributes.items.insert("\"brand\"".into(), AttributeType::Text);
        let loyalty = FeatureSpec { scope: "user x \"brand\"".into(), measure: "rate".into(), days: 9 };
        schema.features.insert("a b".into(), loyalty.try_into().unwrap());
        schema.recommendations = Some(RecommendationStoreSettings::new(7, Some(0), None));
        let read = parse(Path::new("s.toml"), &to_toml(&SchemaSpec::from(&schema))).unwrap();
        assert_eq!(read.revision, None, "a file that is applied again later must not be refused for its age");
        let read = read.into_schema().unwrap();
        assert_eq!((read.types, read.attributes), (schema.types, schema.attributes));
        assert_eq!((read.features, read.recommendations), (schema.features, schema.recommendations));
    }

    #[test]
    fn a_mistake_is_told_with_its_line_and_field() {
        for (text, said) in [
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
            ("[types]\n[item_attributes]\nprice = \"int\"", "s.toml:3: \"int\" is not text, tags, number"),
            ("[types]\nview = ", "s.toml:2:"),
        ] {
            assert!(refused(text).starts_with(said), "{} is not {said}", refused(text));
        }
    }
}
