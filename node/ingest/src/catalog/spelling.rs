//! Finds what the columns of a catalog mean, and chooses the names under which they are stored.
//!
//! A usual column gets the usual name, unless the collection has another for it. Of several columns that would get one
//! name, the best takes it and the others keep their own.

use super::status::{is_on_offer, judge_status_column};
use super::stock::{Availability, is_count};
use crate::columns::ATTRIBUTE_PREFIX;
use crate::detection::ReadingPlan;
use crate::entities::AttributeValues;
use crate::names::{self, normalize_name, simplify};
use docent_types::limits::MAX_NAME_BYTES;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The most names that are remembered of a collection and of a source. JSON lines may have new keys on every line.
const MAX_NAMES: usize = 1_000;
/// The start of a value shows its form.
const MAX_EXAMPLE_BYTES: usize = 64;

/// What a column of a catalog says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Meaning {
    Price,
    RegularPrice,
    SalePrice,
    Image,
    Images,
    Link,
    Tags,
    InStock,
    Availability,
    /// A flag that may say the same as [`Meaning::InStock`], and keeps its name because it may not.
    IsAvailable,
    IsSoldOut,
    Stock,
    /// A status of which only the plainest words are taken to be about publication.
    Status,
    /// A status that is known to be about publication.
    EditorialStatus,
    IsOnOffer,
    IsWithdrawn,
    Other,
}

/// Each meaning, with the attribute that its column becomes, if any, and the usual names of that column.
const USUAL_COLUMNS: [(Meaning, &str, &str); 16] = [
    (Meaning::Price, "price", names::CATALOG_PRICE),
    (Meaning::RegularPrice, "regular_price", "regularprice compareatprice"),
    (Meaning::SalePrice, "sale_price", "saleprice"),
    (Meaning::Image, "image", names::IMAGE),
    (Meaning::Images, "images", "images imageurls"),
    (Meaning::Link, "link", names::LINK),
    (Meaning::Tags, "tags", "tags"),
    (Meaning::InStock, "in_stock", "instock isinstock"),
    (Meaning::Availability, "availability", "availability stockstatus"),
    (Meaning::IsAvailable, "", "available isavailable"),
    (Meaning::IsSoldOut, "", "soldout outofstock"),
    (Meaning::Stock, "stock", names::STOCK_COUNT),
    (Meaning::Status, "", "status state productstatus"),
    (Meaning::EditorialStatus, "", names::EDITORIAL_STATUS),
    (Meaning::IsOnOffer, "", names::IS_ON_OFFER),
    (Meaning::IsWithdrawn, "", names::IS_WITHDRAWN),
];

impl Meaning {
    pub(crate) fn is_status(self) -> bool {
        matches!(self, Meaning::Status | Meaning::EditorialStatus)
    }

    fn attribute(self) -> Option<&'static str> {
        let (_, attribute, _) = USUAL_COLUMNS.iter().find(|(meaning, ..)| *meaning == self)?;
        (!attribute.is_empty()).then_some(attribute)
    }

    /// Returns true if a stored value has the form that an import writes.
    fn has_usual_form(self, example: &str) -> bool {
        match self {
            _ if example.is_empty() => true,
            Meaning::InStock => matches!(example, "true" | "false" | "1" | "0"),
            Meaning::Availability => Availability::parse(example).is_some_and(|word| word.name() == example),
            Meaning::Stock => is_count(example),
            Meaning::Tags => !example.contains([',', ';']),
            _ => true,
        }
    }
}

/// Returns what a name suggests, and its rank among the names of that meaning. The usual spelling has the rank 0.
pub(crate) fn find_meaning(name: &str) -> (Meaning, usize) {
    let (simple_name, spelled_name) = (normalize_name(name), names::spell_out(name));
    // A remark such as `(EUR)` changes nothing, but `Price (per kg)` and `Quantity (ml)` are measures.
    let is_measure = name.contains('(') && (name.contains("per ") || spelled_name == "quantity");
    for (offset, form) in [(1, &simple_name), (MAX_NAMES, if is_measure { &simple_name } else { &spelled_name })] {
        for (meaning, attribute, list) in USUAL_COLUMNS {
            if let Some(position) = list.split(' ').position(|usual| usual == form) {
                return (meaning, if name == attribute { 0 } else { offset + position });
            }
        }
    }
    (Meaning::Other, usize::MAX)
}

/// Corrects what the name of a column suggests by its different values.
pub(crate) fn judge_meaning(suggested: Meaning, values: &BTreeSet<&str>) -> Meaning {
    let do_most = |fits: &dyn Fn(&str) -> bool| 2 * values.iter().filter(|value| fits(value)).count() >= values.len();
    let has_counts = do_most(&is_count) && values.iter().any(|value| is_count(value) && !matches!(*value, "0" | "1"));
    let has_availability = do_most(&|value| Availability::parse(value).is_some());
    match suggested {
        Meaning::Status => judge_status_column(values),
        Meaning::InStock if has_counts => Meaning::Stock,
        Meaning::Stock if do_most(&is_count) => Meaning::Stock,
        Meaning::Stock if has_availability => Meaning::InStock,
        Meaning::Stock | Meaning::Availability | Meaning::IsAvailable if !has_availability => Meaning::Other,
        Meaning::IsOnOffer | Meaning::IsWithdrawn
            if !do_most(&|value| is_on_offer(suggested, Some(value)).is_some()) =>
        {
            Meaning::Other
        }
        _ => suggested,
    }
}

/// Turns the name of a column or an option into one that filters can use without quotes, such as `shoe_size`.
pub(crate) fn attribute_name(name: &str) -> String {
    let name = name.trim_start_matches("g:").to_lowercase();
    let words: Vec<&str> = name.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let name = words.join("_");
    name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned()
}

/// The attributes that the items of a collection have already, whose filters an import must not break.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionAttributes {
    /// The start of one value of each attribute, which is empty if none is known.
    examples: BTreeMap<String, String>,
    declared_texts: BTreeSet<String>,
}

impl CollectionAttributes {
    /// The number of items with attributes that make a sample, and the most pages that are searched for them.
    pub const SAMPLE_ITEMS: u32 = 500;
    pub const MAX_SAMPLE_PAGES: usize = 20;

    /// Adds the attributes of some stored items. Returns the number of items that have any.
    pub fn add_sample<'a>(&mut self, items: impl Iterator<Item = &'a BTreeMap<String, String>>) -> u32 {
        let described: Vec<_> = items.filter(|attributes| !attributes.is_empty()).collect();
        for (name, value) in described.iter().copied().flatten() {
            // 0 and 1 could be flags or counts, which a further value may show.
            if self.examples.get(name).map_or(self.examples.len() < MAX_NAMES, |known| known == "0" || known == "1") {
                self.examples.insert(name.clone(), value[..value.floor_char_boundary(MAX_EXAMPLE_BYTES)].to_owned());
            }
        }
        described.len() as u32
    }

    /// Adds the attributes that the schema declares.
    #[must_use]
    pub fn with_declared(mut self, declared: &AttributeTypes) -> CollectionAttributes {
        for (name, declared_type) in declared {
            let example = self.examples.entry(name.clone()).or_default();
            match declared_type {
                AttributeType::Number => "1".clone_into(example),
                AttributeType::Text => self.declared_texts.extend([name.clone()]),
                _ => {}
            }
        }
        self
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.examples.contains_key(name)
    }

    pub(crate) fn is_declared_as_text(&self, name: &str) -> bool {
        self.declared_texts.contains(name)
    }

    /// Like [`find_meaning`], but tells a flag from a count by the stored value.
    fn find_meaning(&self, name: &str) -> (Meaning, usize) {
        let (suggested, rank) = find_meaning(name);
        let example = self.examples.get(name).map(String::as_str).filter(|example| !example.is_empty());
        let is_about_stock = matches!(suggested, Meaning::Stock | Meaning::InStock);
        (judge_meaning(suggested, &example.into_iter().filter(|_| is_about_stock).collect()), rank)
    }

    fn has_usual_form(&self, name: &str, meaning: Meaning) -> bool {
        self.examples.get(name).is_none_or(|example| meaning.has_usual_form(example))
    }
}

/// What becomes of one column.
#[derive(Clone)]
struct ColumnUse {
    meaning: Meaning,
    rank: usize,
    /// The name that it gets if it is the best column of its meaning, and the one that it gets otherwise.
    targets: [String; 2],
}

/// Names the attributes of one source.
pub(crate) struct AttributeNamer {
    pub(crate) collection: CollectionAttributes,
    /// The meanings that the values of columns have shown, in place of those that their names suggest.
    meanings: BTreeMap<String, Meaning>,
    /// The collection's name for each meaning, if it has one.
    spellings: BTreeMap<Meaning, String>,
    /// The collection's spellings of `in_stock`, which must not contradict each other.
    stock_flags: Vec<String>,
    uses: HashMap<String, ColumnUse>,
}

impl AttributeNamer {
    pub(super) fn new(collection: &CollectionAttributes, plan: &ReadingPlan) -> AttributeNamer {
        let mut collection = collection.clone();
        for name in plan.map.iter().filter_map(|(field, _)| field.strip_prefix(ATTRIBUTE_PREFIX)) {
            collection.examples.entry(name.to_owned()).or_default();
        }
        let mut known: Vec<_> =
            collection.examples.keys().map(|name| (collection.find_meaning(name), name.clone())).collect();
        known.retain(|((meaning, _), name)| meaning.attribute().is_some() && collection.has_usual_form(name, *meaning));
        known.sort();
        let flags =
            known.iter().filter(|((meaning, _), name)| *meaning == Meaning::InStock && simplify(name) == "instock");
        let stock_flags = flags.map(|(_, name)| name.clone()).collect();
        let spellings = known.into_iter().rev().map(|((meaning, _), name)| (meaning, name)).collect();
        AttributeNamer { collection, meanings: plan.meanings.clone(), spellings, stock_flags, uses: HashMap::new() }
    }

    fn spelling(&self, meaning: Meaning) -> Option<&str> {
        self.spellings.get(&meaning).map(String::as_str).or(meaning.attribute())
    }

    fn find_use(&self, name: &str) -> ColumnUse {
        let (meaning, rank) = find_meaning(name);
        let meaning = self.meanings.get(name).copied().unwrap_or(meaning);
        let simple_name = simplify(name);
        let is_same = |other: &&str| !simple_name.is_empty() && simplify(other) == simple_name;
        let examples = &self.collection.examples;
        let known = examples.get_key_value(name).map(|(known, _)| known.as_str());
        let is_alike = |other: &&str| {
            !matches!(meaning, Meaning::Stock | Meaning::InStock) || self.collection.find_meaning(other).0 == meaning
        };
        if let Some(known) = known.or_else(|| examples.keys().map(String::as_str).filter(is_same).find(is_alike)) {
            // Beside the collection's `stock`, its `quantity` is something else.
            let has_rival = self.spellings.get(&meaning).is_some_and(|best| !is_same(&best.as_str()));
            let meaning = if has_rival && meaning == Meaning::Stock { Meaning::Other } else { meaning };
            return ColumnUse { meaning, rank, targets: [known, known].map(str::to_owned) };
        }
        let mut plain_names = names::SHARED_ATTRIBUTES.split(' ').chain(names::PLAIN_ATTRIBUTES.split(' '));
        let plain_name = plain_names.find(is_same).filter(|_| !self.meanings.contains_key(name) || meaning.is_status());
        let own_name = plain_name.unwrap_or(name);
        ColumnUse { meaning, rank, targets: [self.spelling(meaning).unwrap_or(own_name), own_name].map(str::to_owned) }
    }

    /// Renames the attributes of one item. If they are `described` by a known format, only the usual spellings mean
    /// anything, because its other attributes are options such as the quantity in a pack.
    pub(super) fn name(&mut self, attributes: AttributeValues, is_described: bool) -> NamedAttributes<'_> {
        if self.uses.len() > MAX_NAMES {
            self.uses.clear();
        }
        for name in attributes.keys() {
            if !self.uses.contains_key(name) {
                self.uses.insert(name.clone(), self.find_use(name));
            }
        }
        let mut named = NamedAttributes { namer: self, values: attributes, columns: Vec::new() };
        let mut columns: Vec<_> = named.values.keys().filter_map(|name| named.namer.uses.get_key_value(name)).collect();
        columns.retain(|(name, column)| column.meaning != Meaning::Other || column.targets[0] != **name);
        columns.sort_by_key(|(_, column)| column.rank);
        for (name, column) in columns {
            let value = named.values[name].as_deref();
            let is_misfit = column.meaning == Meaning::Stock && !value.is_none_or(is_count);
            let meaning = match column.meaning {
                _ if is_described && name == "status" => Meaning::EditorialStatus,
                _ if is_described && column.rank > 0 => Meaning::Other,
                _ if is_misfit && value.and_then(Availability::parse).is_some() => Meaning::IsAvailable,
                _ if is_misfit => Meaning::Other,
                meaning => meaning,
            };
            let is_best = meaning != Meaning::Other && !is_misfit && named.get(meaning).is_none();
            let target = &column.targets[usize::from(!is_best)];
            let is_free = !named.values.contains_key(target);
            if is_free && let Some(value) = named.values.remove(name) {
                named.values.insert(target.clone(), value);
            }
            named.columns.push(MeaningfulColumn { meaning, source: name, name: if is_free { target } else { name } });
        }
        named
    }
}

pub(super) struct MeaningfulColumn<'a> {
    pub(super) meaning: Meaning,
    /// Its name in the file.
    pub(super) source: &'a str,
    /// The name of its attribute.
    pub(super) name: &'a str,
}

/// The attributes of one item under their final names.
pub(super) struct NamedAttributes<'a> {
    pub(super) namer: &'a AttributeNamer,
    pub(super) values: AttributeValues,
    /// The best come first.
    pub(super) columns: Vec<MeaningfulColumn<'a>>,
}

impl<'a> NamedAttributes<'a> {
    pub(super) fn column(&self, meaning: Meaning) -> Option<&MeaningfulColumn<'a>> {
        self.columns.iter().find(|column| column.meaning == meaning)
    }

    /// Returns the value of the best column of this meaning, which is `Some(None)` if its cell is empty.
    pub(super) fn get(&self, meaning: Meaning) -> Option<Option<&str>> {
        Some(self.values.get(self.column(meaning)?.name)?.as_deref())
    }

    /// Returns true if the item or its collection has an attribute of this meaning.
    pub(super) fn is_in_use(&self, meaning: Meaning) -> bool {
        self.column(meaning).is_some() || self.namer.spellings.contains_key(&meaning)
    }

    /// Sets or removes the attribute of a meaning. It overwrites neither another column, nor one that the collection
    /// has in a form of its own.
    pub(super) fn set(&mut self, meaning: Meaning, value: Option<String>) {
        let namer = self.namer;
        let own_name = self.column(meaning).map(|column| column.name);
        let has_own_form = own_name.is_some_and(|name| !namer.collection.has_usual_form(name, meaning));
        if has_own_form && meaning != Meaning::InStock {
            return;
        }
        let own_name = own_name.filter(|_| !has_own_form);
        let twins = namer.stock_flags.iter().map(String::as_str).filter(|_| meaning == Meaning::InStock);
        for name in own_name.or(namer.spelling(meaning)).into_iter().chain(twins) {
            if own_name == Some(name) || !self.values.contains_key(name) {
                let has_digits = namer.collection.examples.get(name).is_some_and(|known| known == "1" || known == "0");
                let value = match value.as_deref() {
                    Some(flag) if has_digits && meaning == Meaning::InStock => {
                        Some(u8::from(flag == "true").to_string())
                    }
                    _ => value.clone(),
                };
                self.values.insert(name.to_owned(), value);
            }
        }
    }
}
