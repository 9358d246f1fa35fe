//! Items and users of CSV and JSONL files, and MovieLens's movies.

use crate::failure::{Failure, Result};
use crate::import::columns::{self, Columns};
use crate::import::file::Input;
use crate::import::lines::Lines;
use crate::import::objects::Objects;
use crate::import::records::{Record, Records};
use crate::import::remarks::Remarks;
use crate::import::row::{Reason, Row, Source, check_item, check_user};
use crate::import::table::Dialect;
use crate::import::time::{self, Times};
use crate::show;
use docent_proto::v1::{Consent, Item, User};
use docent_runtime::{Clock, SystemClock};
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};

/// Reads one thing of a record.
type OfRecord<T> = fn(&Columns, &[(String, usize)], &[String], &Times) -> Result<T, Reason>;
/// Reads one thing of a line.
type OfLine<T> = fn(&Objects, &[u8]) -> Result<T, Reason>;
/// Checks a thing, and gives its id and what is worth a remark.
type Check<T> = fn(&T) -> Result<(&str, Option<&'static str>), Reason>;

/// Ids of a file that are remembered, to tell when one comes again: 16 MB a million.
const IDS_MAX: usize = 10_000_000;

enum Form<T> {
    Csv { records: Records, columns: Columns, others: Vec<(String, usize)>, read: OfRecord<T> },
    Jsonl { lines: Lines, read: OfLine<T> },
}

/// Parsing options for a file of items or users.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// Of a delimited file; `map` is for JSON lines too.
    pub dialect: Dialect,
    pub times: Times,
}

/// Items or users of one file.
pub struct Things<T> {
    input: Input,
    form: Form<T>,
    check: Check<T>,
    objects: Objects,
    /// Hashes of the ids so far.
    ids: HashSet<u64>,
    hasher: RandomState,
}

/// Checks an item; gives its id and what is worth a remark.
pub(super) fn item_id(item: &Item) -> Result<(&str, Option<&'static str>), Reason> {
    check_item(item)?;
    let now_ms = SystemClock::default().now_ms();
    let remark = if item.available_from_ms.or(item.published_ms).is_some_and(|from| from > now_ms) {
        Some("the item is not shown yet: its time (available_from, else published) is in the future")
    } else if item.expires_ms.is_some_and(|until| until <= now_ms) {
        Some("the item is not shown any more: expires_at has passed")
    } else {
        None
    };
    Ok((&item.item_id, remark))
}

fn user_id(user: &User) -> Result<(&str, Option<&'static str>), Reason> {
    check_user(user).map(|()| (user.user_id.as_str(), None))
}

/// Items of a delimited file; columns that mean no field become attributes. Categories are separated by `|`.
pub fn items_csv(input: Input, reading: &Reading) -> Result<Things<Item>> {
    csv(input, reading, (&columns::ITEM, "item_id"), (item_of_record, item_id))
}

/// Items of a file with a JSON object a line.
pub fn items_jsonl(input: Input, reading: &Reading) -> Result<Things<Item>> {
    columns::check_map(&reading.dialect.map, &columns::ITEM)?;
    let form = Form::Jsonl { lines: input.lines()?, read: Objects::item };
    Ok(Things::new(input, form, item_id, reading))
}

/// Users of a delimited file; every other column becomes an attribute.
pub fn users_csv(input: Input, reading: &Reading) -> Result<Things<User>> {
    csv(input, reading, (&columns::USER, "user_id"), (user_of_record, user_id))
}

/// Users of a file with a JSON object a line.
pub fn users_jsonl(input: Input, reading: &Reading) -> Result<Things<User>> {
    columns::check_map(&reading.dialect.map, &columns::USER)?;
    let form = Form::Jsonl { lines: input.lines()?, read: Objects::user };
    Ok(Things::new(input, form, user_id, reading))
}

/// MovieLens's `movies.csv`: movieId, title (year), genres.
pub fn movies(input: Input) -> Result<Things<Item>> {
    csv(input, &Reading::default(), (&columns::ITEM, "item_id"), (movie_of_record, item_id))
}

fn csv<T>(
    input: Input,
    reading: &Reading,
    (known, required): (&[columns::Known], &str),
    (read, check): (OfRecord<T>, Check<T>),
) -> Result<Things<T>> {
    let dialect = &reading.dialect;
    let mut records = dialect.records(&input)?;
    let columns = dialect.columns(&input, &mut records, known, &[required])?;
    let others = columns.others();
    Ok(Things::new(input, Form::Csv { records, columns, others, read }, check, reading))
}

impl<T> Things<T> {
    fn new(input: Input, form: Form<T>, check: Check<T>, Reading { dialect, times }: &Reading) -> Things<T> {
        let objects = Objects { map: dialect.map.clone(), times: times.clone(), remarks: Remarks::default() };
        Things { input, form, check, objects, ids: HashSet::new(), hasher: RandomState::new() }
    }

    /// Tells an id that came before: of two lines the last one counts, which is not what a table with a line a property means.
    fn look_for(&mut self, id: u64) {
        if self.ids.len() < IDS_MAX && !self.ids.insert(id) {
            self.objects.remarks.note("the line has the id of an earlier one, which it replaces entirely");
        }
    }
}

/// Null markers in database dumps.
const NOTHING: [&str; 3] = ["", "NULL", "\\N"];

fn attributes(others: &[(String, usize)], fields: &[String]) -> BTreeMap<String, String> {
    let text = |at: &usize| fields.get(*at).map(|text| text.trim()).filter(|text| !NOTHING.contains(text));
    others.iter().filter_map(|(name, at)| Some((name.clone(), text(at)?.to_owned()))).collect()
}

fn categories(text: Option<&str>) -> Vec<String> {
    let names = text.unwrap_or_default().split('|').map(str::trim);
    names.filter(|name| !name.is_empty() && *name != "(no genres listed)").map(str::to_owned).collect()
}

pub(super) fn item_of_record(
    columns: &Columns,
    others: &[(String, usize)],
    fields: &[String],
    times: &Times,
) -> Result<Item, Reason> {
    let text = |field: &str| columns.get(fields, field).unwrap_or_default().to_owned();
    let published_ms = match columns.get(fields, "published") {
        None => None,
        // Four digits are a year: no one publishes in the first three hours of 1970.
        Some(text) if text.len() == 4 && text.bytes().all(|b| b.is_ascii_digit()) => {
            text.parse().ok().and_then(time::year)
        }
        Some(text) => Some(times.parse(text).map_err(|why| Reason::of("published", why))?),
    };
    let time = |field: &str| match columns.get(fields, field) {
        None => Ok(None),
        Some(text) => times.parse(text).map(Some).map_err(|why| Reason::of(field, why)),
    };
    Ok(Item {
        item_id: text("item_id"),
        title: text("title"),
        categories: categories(columns.get(fields, "categories")),
        description: text("description"),
        published_ms,
        available_from_ms: time("available_from")?,
        expires_ms: time("expires_at")?,
        attributes: attributes(others, fields),
        is_taken_down: columns.get(fields, "is_taken_down").map_or(Ok(false), flag)?,
        events: 0,
    })
}

/// A cell that says yes or no.
pub(super) fn flag(text: &str) -> Result<bool, Reason> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "t" | "y" | "1" => Ok(true),
        "false" | "no" | "f" | "n" | "0" => Ok(false),
        _ => Err(Reason::of("is_taken_down", format!("{:?} is neither true nor false", time::clip(text)))),
    }
}

fn movie_of_record(columns: &Columns, _: &[(String, usize)], fields: &[String], times: &Times) -> Result<Item, Reason> {
    let item = item_of_record(columns, &[], fields, times)?;
    Ok(Item { published_ms: title_year(&item.title).and_then(time::year), ..item })
}

/// The year at the end of `Toy Story (1995)` or `Series (1995-1999)`.
fn title_year(title: &str) -> Option<i16> {
    let (_, year) = title.trim_end().strip_suffix(')')?.rsplit_once('(')?;
    let digits = year.get(..4)?;
    let is_year = digits.bytes().all(|b| b.is_ascii_digit()) && !year[4..].starts_with(|c: char| c.is_alphanumeric());
    is_year.then(|| digits.parse().ok())?
}

fn user_of_record(columns: &Columns, others: &[(String, usize)], fields: &[String], _: &Times) -> Result<User, Reason> {
    let user_id = columns.get(fields, "user_id").unwrap_or_default().to_owned();
    Ok(User { user_id, attributes: attributes(others, fields), consent: Some(EVERYTHING), ..User::default() })
}

/// The consent of an imported user whose record has none. This is safe because an import never lifts an opt-out.
pub const EVERYTHING: Consent = Consent { collect: true, recommend: true, train: true };

impl<T: Send + 'static> Source for Things<T> {
    type Record = T;

    fn name(&self) -> &str {
        self.input.name()
    }

    fn total(&self) -> u64 {
        self.input.bytes()
    }

    fn position(&self) -> u64 {
        self.input.position()
    }

    fn plan(&self) -> Vec<String> {
        let Form::Csv { columns, .. } = &self.form else { return Vec::new() };
        vec![format!("{}: {}", self.input.name(), columns::tell(&columns.fields()))]
    }

    fn remarks(&self) -> Remarks {
        self.objects.remarks.clone()
    }

    fn next_row(&mut self) -> Result<Option<Row<T>>> {
        let io = |error: std::io::Error| Failure::failed(format!("cannot read {}: {error}", self.input.name()));
        let (line, thing) = match &mut self.form {
            Form::Csv { records, columns, others, read } => {
                let Some(Record { line, fields }) = records.next_record().map_err(io)? else { return Ok(None) };
                let whole = |fields: Vec<String>| match columns.width() {
                    Some(width) if fields.len() != width => Err(Reason::of_line(format!(
                        "{} where the header has {width}",
                        show::plural(fields.len() as u64, "field")
                    ))),
                    _ => read(columns, others, &fields, &self.objects.times),
                };
                (line, fields.and_then(whole))
            }
            Form::Jsonl { lines, read } => loop {
                let Some(line) = lines.next_line().map_err(io)? else { return Ok(None) };
                if !line.is_blank() {
                    break (line.number, line.text().and_then(|text| read(&self.objects, text.as_bytes())));
                }
            },
        };
        let checked = thing.and_then(|thing| {
            let (id, remark) = (self.check)(&thing)?;
            Ok((self.hasher.hash_one(id), remark, thing))
        });
        let record = checked.map(|(id, remark, thing)| {
            self.look_for(id);
            remark.into_iter().for_each(|remark| self.objects.remarks.note(remark));
            thing
        });
        Ok(Some(Row { line, record }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(text: &str) -> (tempfile::TempDir, Input) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("things");
        std::fs::write(&path, text).unwrap();
        let input = Input::open(&path).unwrap();
        (dir, input)
    }

    fn all<T: Send + 'static>(mut things: Things<T>) -> Vec<Row<T>> {
        std::iter::from_fn(|| things.next_row().unwrap()).collect()
    }

    #[test]
    fn a_movie_has_its_title_year_and_genres() {
        let (_dir, input) = input(
            "movieId,title,genres\n1,Toy Story (1995),Adventure|Comedy\n11,\"American President, The (1995)\",Drama\n\
             7,\"Say \"\"Hi\"\" \",(no genres listed)\n8,Metropolis (1927),Sci-Fi\n9,Series (1995-1999),Drama\n9,broken\n",
        );
        let rows = all(movies(input).unwrap());
        let items: Vec<&Item> = rows[..5].iter().map(|row| row.record.as_ref().unwrap()).collect();
        assert_eq!(items[0].categories, ["Adventure", "Comedy"]);
        assert_eq!(items[0].published_ms, time::year(1995));
        assert_eq!(items[1].title, "American President, The (1995)");
        assert_eq!(
            (items[2].title.as_str(), items[2].categories.len(), items[2].published_ms),
            ("Say \"Hi\"", 0, None)
        );
        assert!(items[3].published_ms.unwrap() < 0, "before 1970");
        assert_eq!(items[4].published_ms, time::year(1995));
        assert!(rows[5].record.as_ref().unwrap_err().message.contains("2 fields"));
    }

    #[test]
    fn columns_that_mean_nothing_become_attributes() {
        let (_dir, input) = input("id,country,age\nu1,de,\nu2,fr,30-39\n");
        let rows = all(users_csv(input, &Reading::default()).unwrap());
        let user = rows[1].record.as_ref().unwrap();
        assert_eq!((user.user_id.as_str(), user.attributes["country"].as_str()), ("u2", "fr"));
        assert_eq!(rows[0].record.as_ref().unwrap().attributes.len(), 1);
    }

    #[test]
    fn an_item_outside_the_limits_is_refused_by_line() {
        let (_dir, input) = input(
            "{\"item_id\":\"i\",\"categories\":[\"\"]}\n{\"item_id\":\"i\",\"title\":{}}\n{\"item_id\":\"ok\"}\n",
        );
        let rows = all(items_jsonl(input, &Reading::default()).unwrap());
        assert_eq!(rows[0].record.as_ref().unwrap_err().field.as_deref(), Some("categories"));
        assert_eq!(rows[1].record.as_ref().unwrap_err().field.as_deref(), Some("title"));
        assert!(rows[2].record.is_ok());
    }

    #[test]
    fn a_line_that_replaces_an_earlier_one_is_told() {
        let (_dir, input) = input("itemid,property,value\ng1,available,0\ng1,available,1\ng2,available,1\n");
        let things = items_csv(input, &Reading::default()).unwrap();
        let remarks = things.remarks();
        assert_eq!(all(things).len(), 3);
        assert_eq!(remarks.all().into_values().collect::<Vec<_>>(), [1]);
    }
}
