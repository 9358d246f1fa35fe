//! Maps the columns of a delimited file to fields, using the header, common synonyms and `--map`.

use crate::error::{IngestError, Result};
use std::collections::BTreeMap;

/// A field of ours and the names that mean it, in lower case without `_`, `-`, `.` and spaces; the first that is there counts.
pub type FieldSynonyms = (&'static str, &'static [&'static [&'static str]]);

/// Common column names for the user id.
const USER_ID_SYNONYMS: &[&str] = &[
    "userid",
    "user",
    "uid",
    "customerid",
    "visitorid",
    "clientid",
    "accountid",
    "memberid",
    "reviewerid",
    "userkey",
    "customer",
    "visitor",
];
/// As [`USER_ID_SYNONYMS`], for items.
const ITEM_ID_SYNONYMS: &[&str] = &[
    "itemid",
    "item",
    "iid",
    "movieid",
    "productid",
    "articleid",
    "trackid",
    "parentasin",
    "asin",
    "sku",
    "isbn",
    "bookid",
    "songid",
    "artistid",
    "businessid",
    "venueid",
    "gameid",
    "newsid",
    "videoid",
    "contentid",
    "product",
    "itemkey",
];
/// As [`USER_ID_SYNONYMS`], for the moment of an event.
const TIMESTAMP_SYNONYMS: &[&str] = &[
    "timestamp",
    "timestampms",
    "eventtime",
    "eventtimestamp",
    "time",
    "ts",
    "datetime",
    "createdat",
    "unixreviewtime",
    "date",
    "eventdate",
    "created",
    "occurredat",
    "tdat",
];
/// As [`USER_ID_SYNONYMS`], for what kind of event it is.
const TYPES: &[&str] = &[
    "type",
    "eventtype",
    "event",
    "action",
    "feedbacktype",
    "behavior",
    "behaviour",
    "interaction",
    "interactiontype",
];

/// Fields of events.
pub const EVENT_FIELDS: [FieldSynonyms; 10] = [
    ("event_id", &[&["eventid"]]),
    ("user_id", &[USER_ID_SYNONYMS]),
    ("item_id", &[ITEM_ID_SYNONYMS]),
    ("type", &[TYPES]),
    ("value", &[&["value", "rating", "score", "stars", "overall", "bookrating", "eventvalue"]]),
    ("timestamp", &[TIMESTAMP_SYNONYMS]),
    ("session_id", &[&["sessionid", "session", "usersession"]]),
    ("recommendation_id", &[&["recommendationid"]]),
    ("position", &[&["position"]]),
    ("context", &[&["context"]]),
];

/// Fields of items; other columns become attributes.
pub const ITEM_FIELDS: [FieldSynonyms; 8] = [
    ("item_id", &[&["itemid", "id"], ITEM_ID_SYNONYMS]),
    ("title", &[&["title", "name", "itemname", "productname", "prodname", "booktitle", "movietitle"]]),
    ("categories", &[&["categories", "category", "genres", "genre", "tags", "labels", "producttype"]]),
    ("description", &[&["description", "text", "abstract"]]),
    ("published", &[&["published", "publishedms", "year", "date", "released", "creationtimestamp"]]),
    ("available_from", &[&["availablefrom", "publishfrom", "startdate", "validfrom"]]),
    ("expires_at", &[&["expiresat", "expires", "availableuntil", "enddate", "validuntil", "expirationdate"]]),
    ("is_taken_down", &[&["istakendown", "ishidden"]]),
];

/// Columns of a table with a line a property of an item.
pub const PROPERTY_FIELDS: [FieldSynonyms; 4] = [
    ("item_id", &[&["itemid", "id"], ITEM_ID_SYNONYMS]),
    ("property", &[&["property", "attribute", "propertyname", "attributename"]]),
    ("value", &[&["value", "propertyvalue", "attributevalue"]]),
    ("timestamp", &[TIMESTAMP_SYNONYMS]),
];
/// Those of [`PROPERTY_FIELDS`] without which it is none.
pub const REQUIRED_PROPERTY_FIELDS: [&str; 3] = ["item_id", "property", "value"];

/// Fields of users; other columns become attributes.
pub const USER_FIELDS: [FieldSynonyms; 1] = [("user_id", &[&["userid", "id"], USER_ID_SYNONYMS])];

/// Formats the field-to-column mapping for display.
pub(crate) fn describe_mapping(fields: &[(&'static str, String)]) -> String {
    fields.iter().map(|(field, column)| format!("{field} is {column}")).collect::<Vec<_>>().join(", ")
}

/// Checks the fields of a map whose columns are not known before the file is read.
///
/// # Errors
/// A field that there is not.
pub(crate) fn check_map(map: &[(String, String)], known: &[FieldSynonyms]) -> Result<()> {
    map.iter().try_for_each(|(field, column)| known_field(known, field, column).map(drop))
}

fn known_field(known: &[FieldSynonyms], field: &str, column: &str) -> Result<&'static str> {
    let found = known.iter().find(|(name, _)| *name == field).map(|(name, _)| *name);
    found.ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        IngestError::invalid_options(format!("--map {field}={column}: no field {field:?}"))
            .with_hint(format!("fields are {}", names.join(", ")))
    })
}

/// `--map field=column`: the column by its header name, or by its number from 1.
pub fn parse_map(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((field, column)) if !field.is_empty() && !column.is_empty() => {
            Ok((field.trim().to_owned(), column.trim().to_owned()))
        }
        _ => Err(format!("{text:?} is not FIELD=COLUMN")),
    }
}

/// The column index of each field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnMapping {
    index_by_field: BTreeMap<&'static str, usize>,
    header: Vec<String>,
}

impl ColumnMapping {
    /// By the header and `map`, which wins over synonyms. A field of `required` that is nowhere is a failure that shows the header.
    pub fn from_header(
        file: &str,
        header: &[String],
        known: &[FieldSynonyms],
        required: &[&str],
        map: &[(String, String)],
    ) -> Result<ColumnMapping> {
        let mut at = resolve_explicit_mapping(file, header, known, map)?;
        for &(field, synonyms) in known {
            if !at.contains_key(field)
                && let Some(i) = synonyms.iter().copied().flatten().find_map(|synonym| find_column(header, synonym))
                && !at.values().any(|&taken| taken == i)
            {
                at.insert(field, i);
            }
        }
        check_required_fields(
            file,
            &at,
            required,
            &format!("its first line is: {}", crate::time::truncate_for_message(&header.join(","))),
        )?;
        Ok(ColumnMapping { index_by_field: at, header: header.to_vec() })
    }

    /// Of a file without a header: `map` gives column numbers.
    pub fn from_column_numbers(
        file: &str,
        known: &[FieldSynonyms],
        required: &[&str],
        map: &[(String, String)],
    ) -> Result<ColumnMapping> {
        let at = resolve_explicit_mapping(file, &[], known, map)?;
        check_required_fields(file, &at, required, "without a header every column needs its number")?;
        Ok(ColumnMapping { index_by_field: at, header: Vec::new() })
    }

    /// The field's text in a record; none where the column is absent or the text is empty.
    pub fn cell<'a>(&self, fields: &'a [String], field: &str) -> Option<&'a str> {
        let text = fields.get(*self.index_by_field.get(field)?)?.trim();
        (!text.is_empty()).then_some(text)
    }

    /// Returns true if a record has a cell for the field, even an empty one.
    pub fn has_cell(&self, fields: &[String], field: &str) -> bool {
        self.index_by_field.get(field).is_some_and(|at| *at < fields.len())
    }

    /// The header name of a field's column, as the file has it.
    pub fn column_name(&self, field: &str) -> Option<&str> {
        self.header.get(*self.index_by_field.get(field)?).map(String::as_str)
    }

    /// Every field that has a column, in the order of the columns.
    pub fn mapped_fields(&self) -> Vec<(&'static str, String)> {
        let mut fields: Vec<(usize, &'static str)> =
            self.index_by_field.iter().map(|(field, at)| (*at, *field)).collect();
        fields.sort_unstable();
        let name = |at: usize| self.header.get(at).cloned().unwrap_or_else(|| format!("column {}", at + 1));
        fields.into_iter().map(|(at, field)| (field, name(at))).collect()
    }

    /// Columns that mean no field: their names and places.
    pub fn unmapped_columns(&self) -> Vec<(String, usize)> {
        let is_free = |i: &usize| !self.index_by_field.values().any(|taken| taken == i);
        self.header
            .iter()
            .enumerate()
            .filter(|(i, name)| is_free(i) && !name.is_empty())
            .map(|(i, n)| (strip_type_suffix(n).to_owned(), i))
            .collect()
    }

    /// The required number of fields per record; `None` without a header.
    pub fn width(&self) -> Option<usize> {
        (!self.header.is_empty()).then_some(self.header.len())
    }
}

/// A name without the type that RecBole writes behind a colon: `release_year:token`.
pub(crate) fn strip_type_suffix(name: &str) -> &str {
    const TYPES: [&str; 4] = ["token", "token_seq", "float", "float_seq"];
    name.split_once(':').filter(|(_, of_type)| TYPES.contains(of_type)).map_or(name, |(name, _)| name)
}

/// A name as synonyms have it.
pub(crate) fn normalize_name(name: &str) -> String {
    let name = name.split_once(':').map_or(name, |(name, _)| name);
    name.chars().filter(|c| !matches!(c, '_' | '-' | ' ' | '.')).flat_map(char::to_lowercase).collect()
}

fn find_column(header: &[String], synonym: &str) -> Option<usize> {
    header.iter().position(|name| normalize_name(name) == synonym)
}

/// Whether what a value column holds is an opinion, by its name. One that was chosen with `--map` is, unless it is named as an amount.
pub(crate) fn is_rating_column(column: &str, is_mapped: bool) -> bool {
    const RATING_WORDS: [&str; 5] = ["rating", "star", "score", "overall", "grade"];
    const AMOUNT_WORDS: [&str; 16] = [
        "price", "amount", "revenue", "cost", "total", "quantity", "qty", "count", "plays", "duration", "second",
        "minute", "hour", "weight", "time", "percent",
    ];
    let (name, has) =
        (normalize_name(column), |name: &str, words: &[&str]| words.iter().any(|word| name.contains(word)));
    has(&name, &RATING_WORDS) || is_mapped && !has(&name, &AMOUNT_WORDS)
}

fn resolve_explicit_mapping(
    file: &str,
    header: &[String],
    known: &[FieldSynonyms],
    map: &[(String, String)],
) -> Result<BTreeMap<&'static str, usize>> {
    let mut at = BTreeMap::new();
    for (field, column) in map {
        let field = known_field(known, field, column)?;
        let by_name = header.iter().position(|name| name == column);
        let by_number = column.parse::<usize>().ok().filter(|&n| n > 0).map(|n| n - 1);
        match by_name.or(by_number) {
            Some(i) if header.is_empty() || i < header.len() => at.insert(field, i),
            _ => {
                return Err(IngestError::invalid_options(format!(
                    "--map {field}={column}: {file} has no column {column:?}"
                ))
                .with_hint(format!("its columns are {}", header.join(", "))));
            }
        };
    }
    Ok(at)
}

fn check_required_fields(file: &str, at: &BTreeMap<&'static str, usize>, required: &[&str], seen: &str) -> Result<()> {
    match required.iter().find(|field| !at.contains_key(**field)) {
        None => Ok(()),
        Some(field) => Err(IngestError::invalid_options(format!("{file} has no column for {field}: {seen}")).with_hint(format!(
            "name the column with --map {field}=COLUMN; for a file without a header add --no-header and give column numbers from 1"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    fn map(text: &str) -> Vec<(String, String)> {
        text.split(',').map(|pair| parse_map(pair).unwrap()).collect()
    }

    #[test]
    fn common_headers_need_no_map() {
        let required = ["user_id", "item_id"];
        for text in ["userId,movieId,rating,timestamp", "user,item", "User ID,Item-ID,ts", "uid,x,iid"] {
            let columns = ColumnMapping::from_header("f", &header(text), &EVENT_FIELDS, &required, &[]).expect(text);
            assert!(columns.column_name("user_id").is_some() && columns.column_name("item_id").is_some(), "{text}");
        }
    }

    #[test]
    fn an_opinion_is_told_from_an_amount() {
        for column in ["rating", "Book-Rating", "stars", "review/score", "rating:float"] {
            assert!(is_rating_column(column, false), "{column}");
        }
        for (column, is_mapped, is) in
            [("value", false, false), ("value", true, true), ("price", true, false), ("Q7", true, true)]
        {
            assert_eq!(is_rating_column(column, is_mapped), is, "{column} {is_mapped}");
        }
    }

    #[test]
    fn a_map_wins_and_its_mistakes_are_told() {
        let names = header("user,who,item");
        let columns =
            ColumnMapping::from_header("f", &names, &EVENT_FIELDS, &["user_id"], &map("user_id=who")).unwrap();
        assert_eq!(columns.column_name("user_id"), Some("who"));
        assert_eq!(columns.unmapped_columns(), [("user".to_owned(), 0)]);
        let fields = header("a,b, c ");
        assert_eq!((columns.cell(&fields, "item_id"), columns.cell(&fields, "value")), (Some("c"), None));
        for (pair, message) in [("nobody=who", "no field"), ("user_id=nobody", "no column"), ("user_id=9", "no column")]
        {
            let failure = ColumnMapping::from_header("f", &names, &EVENT_FIELDS, &[], &map(pair)).unwrap_err();
            assert!(failure.to_string().contains(message), "{failure}");
        }
    }

    #[test]
    fn a_missing_header_is_told_with_the_first_line() {
        let failure =
            ColumnMapping::from_header("f.csv", &header("17,4711"), &EVENT_FIELDS, &["user_id"], &[]).unwrap_err();
        assert!(failure.to_string().contains("17,4711") && failure.to_string().contains("--no-header"), "{failure}");
        let columns = ColumnMapping::from_column_numbers(
            "f",
            &EVENT_FIELDS,
            &["user_id", "item_id"],
            &map("user_id=2,item_id=1"),
        )
        .unwrap();
        assert_eq!(columns.cell(&header("i,u"), "user_id"), Some("u"));
        assert!(ColumnMapping::from_column_numbers("f", &EVENT_FIELDS, &["user_id"], &[]).is_err());
    }
}
