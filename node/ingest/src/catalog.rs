//! Gives the items of every source the same form: text without markup, the usual attributes, and no drafts on offer.
//!
//! | module | responsibility |
//! |---|---|
//! | `spelling` | what a column means, and under which name it is stored |
//! | `stock` | whether an item can be ordered |
//! | `status` | whether an item is on offer |
//! | `limits` | making an item fit |

mod limits;
mod spelling;
pub(crate) mod status;
pub(crate) mod stock;
#[cfg(test)]
mod tests;

pub use spelling::CollectionAttributes;
pub(crate) use spelling::{Meaning, attribute_name, find_meaning, judge_meaning};

use crate::detection::{CategorySplitter, ReadingPlan};
use crate::entities::{AttributeValues, Origin};
use crate::names;
use crate::row::EntityUpdate;
use crate::warnings::ImportWarnings;
use docent_markup::to_text;
use docent_proto::v1::Item;
use docent_types::schema::attribute::TAG_SEPARATOR;
use itertools::Itertools;
use spelling::{AttributeNamer, NamedAttributes};
use std::borrow::Cow;

/// Cleans the items of one source. The result for an item does not depend on the items before it.
pub struct CatalogCleaner {
    pub(crate) namer: AttributeNamer,
    category_splitter: Option<CategorySplitter>,
    warnings: ImportWarnings,
}

impl CatalogCleaner {
    pub(crate) fn new(collection: &CollectionAttributes, plan: &ReadingPlan, warnings: ImportWarnings) -> Self {
        let namer = AttributeNamer::new(collection, plan);
        CatalogCleaner { namer, category_splitter: plan.category_splitter.clone(), warnings }
    }

    /// Cleans the fields of an update, and returns its attributes under their final names.
    pub(crate) fn clean(
        &mut self,
        update: &mut EntityUpdate<Item>,
        attributes: AttributeValues,
        origin: Origin,
    ) -> AttributeValues {
        let item = &mut update.record;
        remove_markup(&mut item.title);
        remove_markup(&mut item.description);
        self.clean_categories(&mut item.categories);

        // The reader of a known export has given its attributes their names and forms.
        let is_described = origin == Origin::ShopExport;
        let mut named = self.namer.name(attributes, is_described);
        if !is_described {
            clean_values(&mut named, !item.title.is_empty());
        }
        stock::derive(&mut named, update.store_code.is_some(), &self.warnings);
        if update.store_code.is_none() {
            status::apply(&named, update, &self.warnings);
        }
        limits::fit(&mut update.record, origin != Origin::Table, &self.warnings);
        named.values
    }

    fn clean_categories(&self, categories: &mut Vec<String>) {
        if let Some(splitter) = &self.category_splitter {
            splitter.split(categories);
        }
        categories.iter_mut().for_each(remove_markup);
        categories.retain(|category| !names::has(names::NO_CATEGORY, category));
    }
}

fn remove_markup(text: &mut String) {
    if let Cow::Owned(plain) = to_text(text) {
        *text = plain;
    }
}

/// Gives the values of a table the forms that the known exports yield.
fn clean_values(named: &mut NamedAttributes<'_>, has_title: bool) {
    for (name, value) in &mut named.values {
        // A value that is nothing but markup, such as an embedded player, is meant to be markup.
        if let Some(value) = value
            && let Cow::Owned(plain) = to_text(value)
            && !plain.is_empty()
            && !named.namer.collection.is_declared_as_text(name)
        {
            *value = plain;
        }
    }
    if let Some(Some(tags)) = named.get(Meaning::Tags)
        && !tags.contains([TAG_SEPARATOR, '[', '{'])
    {
        let tags = tags.split([',', ';']).map(str::trim).filter(|tag| !tag.is_empty()).unique().join("|");
        named.set(Meaning::Tags, Some(tags));
    }
    if named.get(Meaning::Image).is_none()
        && let Some(images) = named.get(Meaning::Images)
    {
        let mut urls = images.into_iter().flat_map(|list| list.split(|c| ",|[]{}\"' ".contains(c)));
        named.set(Meaning::Image, urls.find(|url| !url.is_empty()).map(str::to_owned));
    }
    // A row without a title may have only one of the two prices, and cannot tell which applies.
    let prices = [Meaning::SalePrice, Meaning::RegularPrice].map(|meaning| named.get(meaning));
    if has_title && named.get(Meaning::Price).is_none() && prices.iter().any(Option::is_some) {
        let price = prices.into_iter().flatten().flatten().find(|price| stock::is_positive(price));
        named.set(Meaning::Price, price.map(str::to_owned));
    }
}
