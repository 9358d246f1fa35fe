//! The text of a query, and the time that replaces its `:since`.

use crate::time_zone::earliest_reading;
use docent_commands::commands::import::database::OrderColumns;
use docent_commands::error::{CliError, Result};
use docent_commands::settings_file;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::path::Path;
use std::time::Duration;

const SINCE: &str = ":since";

/// One statement, without a final semicolon.
pub(crate) struct SqlQuery {
    /// The query's name in messages, such as `items-query`.
    pub(crate) name: &'static str,
    pub(crate) text: String,
}

/// One run of a query.
pub(crate) struct QueryRequest<'a> {
    pub(crate) query: &'a SqlQuery,
    /// The time from which changes are needed, by the server's clock. `None` asks for all rows.
    pub(crate) since_ms: Option<i64>,
    /// The zone of the times that have none, if the user has named it.
    pub(crate) time_zone: Option<&'a TimeZone>,
    /// If it is set, a changed row brings all rows of its order. The names are quoted.
    pub(crate) order_columns: Option<OrderColumns>,
    pub(crate) timeout: Duration,
}

impl QueryRequest<'_> {
    /// Returns the statement to run.
    pub(crate) fn statement(&self) -> String {
        let since_ms = self.since_ms.map_or(0, |since_ms| earliest_reading(since_ms, self.time_zone));
        let changed = self.query.with_since(since_ms);
        let Some(OrderColumns { key, times }) = &self.order_columns else { return changed };
        let all = self.query.with_since(0);
        let sorting = [key.as_slice(), times].concat().join(", ");
        // `IN` never finds a row whose key is NULL. An `OR` in place of the union would rule out the use of an index.
        let lacks_key = key.join(" IS NULL OR ") + " IS NULL";
        let key = key.join(", ");
        format!(
            "SELECT * FROM (\n{all}\n) AS all_rows WHERE ({key}) IN (SELECT {key} FROM (\n{changed}\n) AS changed) \
             UNION ALL SELECT * FROM (\n{changed}\n) AS changed WHERE {lacks_key} ORDER BY {sorting}"
        )
    }
}

impl SqlQuery {
    /// Reads the value of a flag, which is the query or `@FILE`.
    ///
    /// # Errors
    /// The file cannot be read, or the query is empty.
    pub(crate) fn from_flag(name: &'static str, value: Option<&str>) -> Result<Option<SqlQuery>> {
        let Some(value) = value else { return Ok(None) };
        let text = match value.strip_prefix('@') {
            Some(path) => settings_file::read(Path::new(path))?,
            None => value.to_owned(),
        };
        let text = text.trim_start_matches('\u{feff}').trim().trim_end_matches(';').to_owned();
        if text.is_empty() {
            return Err(CliError::usage(format!("--{name} is empty")));
        }
        Ok(Some(SqlQuery { name, text }))
    }

    pub(crate) fn has_since(&self) -> bool {
        self.with_since(0) != self.text
    }

    /// Writes the time as a literal in UTC, rounded down to a second. PostgreSQL's `COPY` takes no parameters.
    fn with_since(&self, since_ms: i64) -> String {
        let time = Timestamp::from_millisecond(since_ms.max(0)).unwrap_or(Timestamp::UNIX_EPOCH);
        let literal = time.strftime("'%Y-%m-%d %H:%M:%S'").to_string();
        let mut statement = String::new();
        let mut rest = self.text.as_str();
        while let Some((before, after)) = rest.split_once(SINCE) {
            let is_other_name =
                before.ends_with(':') || before.ends_with(is_name_char) || after.starts_with(is_name_char);
            statement.push_str(before);
            statement.push_str(if is_other_name { SINCE } else { literal.as_str() });
            rest = after;
        }
        statement.push_str(rest);
        statement
    }
}

fn is_name_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_is_replaced_only_as_a_whole_name() {
        let query = SqlQuery::from_flag("q", Some("a>:since AND b::since = 'c:since :since_x';\n")).unwrap().unwrap();
        assert_eq!(query.with_since(61_999), "a>'1970-01-01 00:01:01' AND b::since = 'c:since :since_x'");
    }

    #[test]
    fn since_follows_the_clock_of_the_server() {
        const DAY_MS: i64 = 86_400_000;
        let query = SqlQuery::from_flag("q", Some(":since")).unwrap().unwrap();
        let since_ms = Some(10 * DAY_MS);
        let request =
            QueryRequest { query: &query, since_ms, time_zone: None, order_columns: None, timeout: Duration::ZERO };
        assert_eq!(request.statement(), "'1970-01-10 12:00:00'");
    }
}
