//! Maps the columns of a delimited file to fields, using the header, common synonyms and `--map`.

use crate::failure::{Failure, Result};
use std::collections::BTreeMap;

/// A field of ours and the names that mean it, in lower case without `_`, `-`, `.` and spaces; the first that is there counts.
pub type Known = (&'static str, &'static [&'static [&'static str]]);

/// Common column names for the user id.
const USERS: &[&str] = &[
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
/// As [`USERS`], for items.
const ITEMS: &[&str] = &[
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
/// As [`USERS`], for the moment of an event.
const TIMES: &[&str] = &[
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
/// As [`USERS`], for what kind of event it is.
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
pub const EVENT: [Known; 10] = [
    ("event_id", &[&["eventid"]]),
    ("user_id", &[USERS]),
    ("item_id", &[ITEMS]),
    ("type", &[TYPES]),
    ("value", &[&["value", "rating", "score", "stars", "overall", "bookrating", "eventvalue"]]),
    ("timestamp", &[TIMES]),
    ("session_id", &[&["sessionid", "session", "usersession"]]),
    ("recommendation_id", &[&["recommendationid"]]),
    ("position", &[&["position"]]),
    ("context", &[&["context"]]),
];

/// Fields of items; other columns become attributes.
pub const ITEM: [Known; 8] = [
    ("item_id", &[&["itemid", "id"], ITEMS]),
    ("title", &[&["title", "name", "itemname", "productname", "prodname", "booktitle", "movietitle"]]),
    ("categories", &[&["categories", "category", "genres", "genre", "tags", "labels", "producttype"]]),
    ("description", &[&["description", "text", "abstract"]]),
    ("published", &[&["published", "publishedms", "year", "date", "released", "creationtimestamp"]]),
    ("available_from", &[&["availablefrom", "publishfrom", "startdate", "validfrom"]]),
    ("expires_at", &[&["expiresat", "expires", "availableuntil", "enddate", "validuntil", "expirationdate"]]),
    ("is_taken_down", &[&["istakendown", "ishidden"]]),
];

/// Columns of a table with a line a property of an item.
pub const PROPERTY: [Known; 4] = [
    ("item_id", &[&["itemid", "id"], ITEMS]),
    ("property", &[&["property", "attribute", "propertyname", "attributename"]]),
    ("value", &[&["value", "propertyvalue", "attributevalue"]]),
    ("timestamp", &[TIMES]),
];
/// Those of [`PROPERTY`] without which it is none.
pub const PROPERTY_REQUIRED: [&str; 3] = ["item_id", "property", "value"];

/// Fields of users; other columns become attributes.
pub const USER: [Known; 1] = [("user_id", &[&["userid", "id"], USERS])];

/// Formats the field-to-column mapping for display.
pub(crate) fn tell(fields: &[(&'static str, String)]) -> String {
    fields.iter().map(|(field, column)| format!("{field} is {column}")).collect::<Vec<_>>().join(", ")
}

/// Checks the fields of a map whose columns are not known before the file is read.
///
/// # Errors
/// A field that there is not.
pub(crate) fn check_map(map: &[(String, String)], known: &[Known]) -> Result<()> {
    map.iter().try_for_each(|(field, column)| known_field(known, field, column).map(drop))
}

fn known_field(known: &[Known], field: &str, column: &str) -> Result<&'static str> {
    let found = known.iter().find(|(name, _)| *name == field).map(|(name, _)| *name);
    found.ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        Failure::usage(format!("--map {field}={column}: no field {field:?}"))
            .advise(format!("fields are {}", names.join(", ")))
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
pub struct Columns {
    at: BTreeMap<&'static str, usize>,
    names: Vec<String>,
}

impl Columns {
    /// By the header and `map`, which wins over synonyms. A field of `required` that is nowhere is a failure that shows the header.
    pub fn of_header(
        file: &str,
        header: &[String],
        known: &[Known],
        required: &[&str],
        map: &[(String, String)],
    ) -> Result<Columns> {
        let mut at = mapped(file, header, known, map)?;
        for &(field, synonyms) in known {
            if !at.contains_key(field)
                && let Some(i) = synonyms.iter().copied().flatten().find_map(|synonym| position(header, synonym))
                && !at.values().any(|&taken| taken == i)
            {
                at.insert(field, i);
            }
        }
        require(file, &at, required, &format!("its first line is: {}", crate::import::time::clip(&header.join(","))))?;
        Ok(Columns { at, names: header.to_vec() })
    }

    /// Of a file without a header: `map` gives column numbers.
    pub fn of_numbers(file: &str, known: &[Known], required: &[&str], map: &[(String, String)]) -> Result<Columns> {
        let at = mapped(file, &[], known, map)?;
        require(file, &at, required, "without a header every column needs its number")?;
        Ok(Columns { at, names: Vec::new() })
    }

    /// The field's text in a record; none where the column is absent or the text is empty.
    pub fn get<'a>(&self, fields: &'a [String], field: &str) -> Option<&'a str> {
        let text = fields.get(*self.at.get(field)?)?.trim();
        (!text.is_empty()).then_some(text)
    }

    /// Returns true if a record has a cell for the field, even an empty one.
    pub fn has(&self, fields: &[String], field: &str) -> bool {
        self.at.get(field).is_some_and(|at| *at < fields.len())
    }

    /// The header name of a field's column, as the file has it.
    pub fn name_of(&self, field: &str) -> Option<&str> {
        self.names.get(*self.at.get(field)?).map(String::as_str)
    }

    /// Every field that has a column, in the order of the columns.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields: Vec<(usize, &'static str)> = self.at.iter().map(|(field, at)| (*at, *field)).collect();
        fields.sort_unstable();
        let name = |at: usize| self.names.get(at).cloned().unwrap_or_else(|| format!("column {}", at + 1));
        fields.into_iter().map(|(at, field)| (field, name(at))).collect()
    }

    /// Columns that mean no field: their names and places.
    pub fn others(&self) -> Vec<(String, usize)> {
        let is_free = |i: &usize| !self.at.values().any(|taken| taken == i);
        self.names
            .iter()
            .enumerate()
            .filter(|(i, name)| is_free(i) && !name.is_empty())
            .map(|(i, n)| (untyped(n).to_owned(), i))
            .collect()
    }

    /// The required number of fields per record; `None` without a header.
    pub fn width(&self) -> Option<usize> {
        (!self.names.is_empty()).then_some(self.names.len())
    }
}

/// A name without the type that RecBole writes behind a colon: `release_year:token`.
pub(crate) fn untyped(name: &str) -> &str {
    const TYPES: [&str; 4] = ["token", "token_seq", "float", "float_seq"];
    name.split_once(':').filter(|(_, of_type)| TYPES.contains(of_type)).map_or(name, |(name, _)| name)
}

/// A name as synonyms have it.
pub(crate) fn normal(name: &str) -> String {
    let name = name.split_once(':').map_or(name, |(name, _)| name);
    name.chars().filter(|c| !matches!(c, '_' | '-' | ' ' | '.')).flat_map(char::to_lowercase).collect()
}

fn position(header: &[String], synonym: &str) -> Option<usize> {
    header.iter().position(|name| normal(name) == synonym)
}

/// Whether what a value column holds is an opinion, by its name. One that was chosen with `--map` is, unless it is named as an amount.
pub(crate) fn is_rating(column: &str, is_mapped: bool) -> bool {
    const OPINIONS: [&str; 5] = ["rating", "star", "score", "overall", "grade"];
    const AMOUNTS: [&str; 16] = [
        "price", "amount", "revenue", "cost", "total", "quantity", "qty", "count", "plays", "duration", "second",
        "minute", "hour", "weight", "time", "percent",
    ];
    let (name, has) = (normal(column), |name: &str, words: &[&str]| words.iter().any(|word| name.contains(word)));
    has(&name, &OPINIONS) || is_mapped && !has(&name, &AMOUNTS)
}

fn mapped(
    file: &str,
    header: &[String],
    known: &[Known],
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
                return Err(Failure::usage(format!("--map {field}={column}: {file} has no column {column:?}"))
                    .advise(format!("its columns are {}", header.join(", "))));
            }
        };
    }
    Ok(at)
}

fn require(file: &str, at: &BTreeMap<&'static str, usize>, required: &[&str], seen: &str) -> Result<()> {
    match required.iter().find(|field| !at.contains_key(**field)) {
        None => Ok(()),
        Some(field) => Err(Failure::usage(format!("{file} has no column for {field}: {seen}")).advise(format!(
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
            let columns = Columns::of_header("f", &header(text), &EVENT, &required, &[]).expect(text);
            assert!(columns.name_of("user_id").is_some() && columns.name_of("item_id").is_some(), "{text}");
        }
    }

    #[test]
    fn an_opinion_is_told_from_an_amount() {
        for column in ["rating", "Book-Rating", "stars", "review/score", "rating:float"] {
            assert!(is_rating(column, false), "{column}");
        }
        for (column, is_mapped, is) in
            [("value", false, false), ("value", true, true), ("price", true, false), ("Q7", true, true)]
        {
            assert_eq!(is_rating(column, is_mapped), is, "{column} {is_mapped}");
        }
    }

    #[test]
    fn a_map_wins_and_its_mistakes_are_told() {
        let names = header("user,who,item");
        let columns = Columns::of_header("f", &names, &EVENT, &["user_id"], &map("user_id=who")).unwrap();
        assert_eq!(columns.name_of("user_id"), Some("who"));
        assert_eq!(columns.others(), [("user".to_owned(), 0)]);
        let fields = header("a,b, c ");
        assert_eq!((columns.get(&fields, "item_id"), columns.get(&fields, "value")), (Some("c"), None));
        for (pair, message) in [("nobody=who", "no field"), ("user_id=nobody", "no column"), ("user_id=9", "no column")]
        {
            let failure = Columns::of_header("f", &names, &EVENT, &[], &map(pair)).unwrap_err();
            assert!(failure.to_string().contains(message), "{failure}");
        }
    }

    #[test]
    fn a_missing_header_is_told_with_the_first_line() {
        let failure = Columns::of_header("f.csv", &header("17,4711"), &EVENT, &["user_id"], &[]).unwrap_err();
        assert!(failure.to_string().contains("17,4711") && failure.to_string().contains("--no-header"), "{failure}");
        let columns = Columns::of_numbers("f", &EVENT, &["user_id", "item_id"], &map("user_id=2,item_id=1")).unwrap();
        assert_eq!(columns.get(&header("i,u"), "user_id"), Some("u"));
        assert!(Columns::of_numbers("f", &EVENT, &["user_id"], &[]).is_err());
    }
}
