//! Items and users of CSV and JSONL files, and MovieLens's movies.

use crate::failure::{Failure, Result};
use crate::import::columns::{self, Columns};
use crate::import::file::Input;
use crate::import::object_reader::ObjectReader;
use crate::import::objects::Objects;
use crate::import::records::{Record, Records};
use crate::import::remarks::Remarks;
use crate::import::row::{Attributed, Reason, Row, Source, Update, check_item, check_user, note_float_id};
use crate::import::table::Dialect;
use crate::import::time::{self, Times};
use crate::import::{cells, convert};
use crate::json::read::Object;
use crate::show;
use docent_proto::v1::{Consent, Item, User};
use docent_runtime::{Clock, SystemClock};
use docent_types::limits::TEXT_BYTES_MAX;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// Reads one thing of a record.
type OfRecord<T> = fn(&TableRow<'_>) -> Result<Update<T>, Reason>;
/// Reads one thing of a line.
type OfLine<T> = fn(&Objects, Object) -> Result<Update<T>, Reason>;
/// Checks a thing, and gives its id and what is worth a remark.
type Check<T> = fn(&T) -> Result<(&str, Option<&'static str>), Reason>;

/// The first ids of a file are remembered, in 18 MB, to warn when one comes again.
const IDS_MAX: usize = 1_500_000;

/// A cell is split into at most this many categories, which is far more than an item may have.
const CATEGORIES_READ_MAX: usize = 10_000;

pub(super) const NAMELESS_CATEGORIES: &str = "the categories are not used: they are objects without a name";

enum Form<T> {
    Csv { records: Records, columns: Columns, others: Vec<(String, usize)>, read: OfRecord<T> },
    Jsonl { reader: ObjectReader, read: OfLine<T> },
}

/// One record of a delimited file, with what is needed to read it.
pub(super) struct TableRow<'a> {
    pub(super) columns: &'a Columns,
    /// The names and indexes of the columns that become attributes.
    pub(super) others: &'a [(String, usize)],
    pub(super) fields: &'a [String],
    pub(super) times: &'a Times,
    pub(super) remarks: &'a Remarks,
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
    let form = Form::Jsonl { reader: ObjectReader::open(&input)?, read: Objects::item };
    Ok(Things::new(input, form, item_id, reading))
}

/// Users of a delimited file; every other column becomes an attribute.
pub fn users_csv(input: Input, reading: &Reading) -> Result<Things<User>> {
    csv(input, reading, (&columns::USER, "user_id"), (user_of_record, user_id))
}

/// Users of a file with a JSON object a line.
pub fn users_jsonl(input: Input, reading: &Reading) -> Result<Things<User>> {
    columns::check_map(&reading.dialect.map, &columns::USER)?;
    let form = Form::Jsonl { reader: ObjectReader::open(&input)?, read: Objects::user };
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

    /// Warns of an id that came before, because a table with a line for each property does not mean that the last one
    /// wins.
    fn look_for(&mut self, id: u64) {
        let is_repeated = if self.ids.len() < IDS_MAX { !self.ids.insert(id) } else { self.ids.contains(&id) };
        if is_repeated {
            self.objects.remarks.note("the line has the id of an earlier one, whose values it overwrites");
        }
    }
}

/// Null markers in database dumps.
const NOTHING: [&str; 3] = ["", "NULL", "\\N"];

impl TableRow<'_> {
    /// Returns a field's cell, unless it is empty or a null marker.
    fn cell(&self, field: &str) -> Option<&str> {
        self.columns.get(self.fields, field).filter(|text| !NOTHING.contains(text))
    }

    /// Returns an id or a free text, for which `NULL` may be a real value.
    fn text(&self, field: &str) -> String {
        self.columns.get(self.fields, field).filter(|text| *text != "\\N").unwrap_or_default().to_owned()
    }

    fn time(&self, field: &str) -> Result<Option<i64>, Reason> {
        self.cell(field).map(|text| self.times.parse(text).map_err(|why| Reason::of(field, why))).transpose()
    }

    /// Adds the attributes to a record. An empty cell removes its attribute.
    fn update_of<T: Attributed>(&self, record: T) -> Update<T> {
        let mut update = Update::new(record);
        for (name, at) in self.others {
            let Some(text) = self.fields.get(*at).map(|text| text.trim()) else { continue };
            if NOTHING.contains(&text) {
                update.remove_attribute(name.clone());
                continue;
            }
            // Only a vector may be this long, and it has to be in its stored form before its length is checked.
            let vector = if text.len() > TEXT_BYTES_MAX { convert::joined_numbers(text) } else { None };
            update.record.attributes_mut().insert(name.clone(), vector.unwrap_or_else(|| text.to_owned()));
        }
        update
    }
}

/// Reads a printed list, or names separated by `|`. Returns `None` for a list of objects without names.
pub(super) fn categories(text: &str) -> Option<Vec<String>> {
    let names = match cells::list(text) {
        Some(elements) => cells::names(&elements)?,
        None => text.split('|').filter(|name| !name.is_empty()).take(CATEGORIES_READ_MAX).map(str::to_owned).collect(),
    };
    let names = names.iter().map(|name| name.trim()).filter(|name| !name.is_empty() && *name != "(no genres listed)");
    Some(names.map(str::to_owned).collect())
}

pub(super) fn item_of_record(row: &TableRow<'_>) -> Result<Update<Item>, Reason> {
    let published_ms = match row.cell("published") {
        Some("0000") => None,
        text => match text.and_then(time::year_of_text) {
            None => row.time("published")?,
            year => year,
        },
    };
    let categories = categories(row.cell("categories").unwrap_or_default());
    let are_categories_readable = categories.is_some();
    if !are_categories_readable {
        row.remarks.note(NAMELESS_CATEGORIES);
    }
    let mut update = row.update_of(Item {
        item_id: row.text("item_id"),
        title: row.text("title"),
        categories: categories.unwrap_or_default(),
        description: row.text("description"),
        published_ms,
        available_from_ms: row.time("available_from")?,
        expires_ms: row.time("expires_at")?,
        is_taken_down: row.cell("is_taken_down").map_or(Ok(false), flag)?,
        ..Item::default()
    });
    update.remove_empty_fields(|field| {
        row.columns.has(row.fields, field) && (field != "categories" || are_categories_readable)
    });
    Ok(update)
}

/// A cell that says yes or no.
pub(super) fn flag(text: &str) -> Result<bool, Reason> {
    cells::flag(text)
        .ok_or_else(|| Reason::of("is_taken_down", format!("{:?} is neither true nor false", time::clip(text))))
}

fn movie_of_record(row: &TableRow<'_>) -> Result<Update<Item>, Reason> {
    let mut update = item_of_record(&TableRow { others: &[], ..*row })?;
    update.record.published_ms = title_year(&update.record.title).and_then(time::year);
    Ok(update)
}

/// The year at the end of `Toy Story (1995)` or `Series (1995-1999)`.
fn title_year(title: &str) -> Option<i16> {
    let (_, year) = title.trim_end().strip_suffix(')')?.rsplit_once('(')?;
    let digits = year.get(..4)?;
    let is_year = digits.bytes().all(|b| b.is_ascii_digit()) && !year[4..].starts_with(|c: char| c.is_alphanumeric());
    is_year.then(|| digits.parse().ok())?
}

fn user_of_record(row: &TableRow<'_>) -> Result<Update<User>, Reason> {
    Ok(row.update_of(User { user_id: row.text("user_id"), consent: Some(EVERYTHING), ..User::default() }))
}

/// The consent of an imported user whose record has none. This is safe because an import never lifts an opt-out.
pub const EVERYTHING: Consent = Consent { collect: true, recommend: true, train: true };

impl<T: Attributed> Source for Things<T> {
    type Record = Update<T>;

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

    fn next_row(&mut self) -> Result<Option<Row<Update<T>>>> {
        let io = |error: std::io::Error| Failure::failed(format!("cannot read {}: {error}", self.input.name()));
        let (line, thing) = match &mut self.form {
            Form::Csv { records, columns, others, read } => {
                let Some(Record { line, fields }) = records.next_record().map_err(io)? else { return Ok(None) };
                let whole = |fields: Vec<String>| match columns.width() {
                    Some(width) if fields.len() != width => Err(Reason::of_line(format!(
                        "{} where the header has {width}",
                        show::plural(fields.len() as u64, "field")
                    ))),
                    _ => {
                        let Objects { times, remarks, .. } = &self.objects;
                        read(&TableRow { columns, others, fields: &fields, times, remarks })
                    }
                };
                (line, fields.and_then(whole))
            }
            Form::Jsonl { reader, read } => {
                let Some(Row { line, record }) = reader.next_object()? else { return Ok(None) };
                (line, record.and_then(|object| read(&self.objects, object)))
            }
        };
        let checked = thing.and_then(|thing| {
            let (id, remark) = (self.check)(&thing.record)?;
            thing.check_removals()?;
            note_float_id("the id", id, &self.objects.remarks);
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

    fn all<T: Attributed>(mut things: Things<T>) -> Vec<Row<T>> {
        let rows = std::iter::from_fn(|| things.next_row().unwrap());
        rows.map(|Row { line, record }| Row { line, record: record.map(|update| update.record) }).collect()
    }

    #[test]
    fn an_empty_cell_removes_a_field_and_a_missing_column_keeps_it() {
        let (_dir, input) = input("id,title,expires_at,sale,stock\nlamp,,\\N,NULL,3\n");
        let update = items_csv(input, &Reading::default()).unwrap().next_row().unwrap().unwrap().record.unwrap();
        assert_eq!(update.removed_fields, ["title", "expires_at"]);
        assert_eq!(update.removed_attributes, ["sale"]);
    }

    #[test]
    fn categories_may_be_a_printed_list() {
        let (_dir, input) =
            input("id,genres\n1,\"[{'id': 16, 'name': 'Animation'}, {'name': 'Drama'}]\"\n2,[]\n3,[{'id': 1}]\n");
        let things = items_csv(input, &Reading::default()).unwrap();
        let remarks = things.remarks();
        let categories: Vec<String> =
            all(things).into_iter().map(|row| row.record.unwrap().categories.join("|")).collect();
        assert_eq!(categories, ["Animation|Drama", "", ""]);
        assert_eq!(remarks.all(), [(NAMELESS_CATEGORIES.to_owned(), 1)].into());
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
