//! Removals: negative event types that undo an addition to a cart, a wish list or the like, and are no dislike.
//!
//! A type says which additions it `undoes`. Otherwise its name tells: `basket_item_removed` undoes `add_to_basket`,
//! because both are about a basket, and `unpin` undoes `pin`.

use super::{FeedbackKind, MAX_TYPES, Schema, defaults};
use crate::error::{Error, Result};

/// The beginnings of the verbs that take something off a list.
const REMOVING_VERBS: [&str; 2] = ["remov", "delet"];
/// The parts of a name that do not say which list it is about. A longer one precedes its own beginning.
const FILLERS: [&str; 11] =
    ["removed", "remove", "removal", "deleted", "delete", "added", "add", "from", "to", "product", "item"];
/// The endings by which `saved` and `saves` differ from `save`.
const ENDINGS: [char; 3] = ['d', 'e', 's'];

impl Schema {
    /// Returns true if events of this type only undo additions.
    pub fn is_removal(&self, event_type: &str) -> bool {
        let Some(declared) = self.feedback_type(event_type) else { return false };
        if declared.meaning != FeedbackKind::Negative {
            return false;
        }
        if !declared.undoes.is_empty() || defaults::revokes_like(event_type) {
            return true;
        }
        !defaults::is_dislike(event_type) && self.types.keys().any(|addition| self.undoes(event_type, addition))
    }

    /// Returns true if the removal of one type undoes the events of another. No removal undoes a purchase.
    pub fn undoes(&self, removal: &str, addition: &str) -> bool {
        let Some((removal_type, addition_type)) = self.types.get(removal).zip(self.types.get(addition)) else {
            return false;
        };
        if addition_type.meaning != FeedbackKind::Positive || self.is_purchase(addition) {
            return false;
        }
        if !removal_type.undoes.is_empty() {
            return removal_type.undoes.iter().any(|name| name == addition);
        }
        let is_named_addition = has_part(addition, "add");
        if REMOVING_VERBS.iter().any(|verb| has_part(removal, verb)) {
            let list = list_name(addition);
            return list == list_name(removal) && (is_named_addition || !list.is_empty());
        }
        let undone_name = removal.get(..2).filter(|start| start.eq_ignore_ascii_case("un")).map(|_| &removal[2..]);
        if !is_named_addition && undone_name.is_none() {
            return false;
        }
        let list = list_name(addition);
        let is_negation = undone_name.is_some_and(|name| list_name(name) == list);
        !list.is_empty() && (is_negation || (is_named_addition && has_part(removal, &list)))
    }

    pub(super) fn validate_removals(&self) -> Result<()> {
        for (name, declared) in self.types.iter().filter(|(_, declared)| !declared.undoes.is_empty()) {
            let message = if declared.meaning != FeedbackKind::Negative {
                "undoes can be set only on an event type with meaning = \"negative\"".to_owned()
            } else if declared.undoes.len() > MAX_TYPES {
                format!("undoes may name at most {MAX_TYPES} event types")
            } else if let Some(other) = declared.undoes.iter().find(|addition| !self.undoes(name, addition)) {
                format!("undoes must name positive event types that are no purchases, but has `{other:.64}`")
            } else {
                continue;
            };
            return Err(Error::invalid(format!("types.{name}.undoes"), message));
        }
        Ok(())
    }
}

/// Returns true if a name contains a text, which must not be empty, in either case.
fn has_part(name: &str, part: &str) -> bool {
    name.as_bytes().windows(part.len()).any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

/// Reduces a name to the stem of its list, such as `basket` for `addToBasket`. Fillers are stripped from both ends, so
/// it does not matter how the name separates its words.
fn list_name(name: &str) -> String {
    let letters = name.replace(|letter: char| !letter.is_alphanumeric(), "").to_lowercase();
    let mut stem = letters.as_str();
    loop {
        let mut shortened = FILLERS.iter().flat_map(|filler| [stem.strip_prefix(filler), stem.strip_suffix(filler)]);
        match shortened.find_map(|rest| rest) {
            Some(rest) => stem = rest,
            None => break,
        }
    }
    // The default types spell one list in three ways.
    if stem.starts_with("fav") { "fav".to_owned() } else { stem.trim_end_matches(ENDINGS).to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{EventType, HidePolicy};

    fn schema_with(addition: &str, removal: &str) -> Schema {
        let mut schema = Schema::default();
        schema.types.insert(addition.to_owned(), EventType::new(FeedbackKind::Positive, HidePolicy::Never));
        schema.types.insert(removal.to_owned(), EventType::new(FeedbackKind::Negative, HidePolicy::Always));
        schema
    }

    #[test]
    fn a_removal_undoes_the_additions_to_its_own_list() {
        for (addition, removal) in [
            ("addtocart", "remove_from_cart"),
            ("wishlist", "remove_from_wishlist"),
            ("favourite", "unfavorite"),
            ("save", "unsave"),
            ("subscribe", "unsubscribe"),
            ("add_to_basket", "basket_item_removed"),
            ("bookmarked", "delete_bookmark"),
            ("shortlist_add", "removefromshortlist"),
            ("save_for_later", "remove_from_save_for_later"),
            ("pinned", "unpinned"),
            ("star", "unstar"),
            ("product_added", "product_removed"),
            ("add_to_wishlist", "wishlist_drop"),
        ] {
            let schema = schema_with(addition, removal);
            assert!(schema.is_removal(removal) && schema.undoes(removal, addition), "{removal}");
            assert!(["view", "like", "purchase"].iter().all(|other| !schema.undoes(removal, other)), "{removal}");
        }
    }

    #[test]
    fn a_dislike_is_no_removal_unless_it_says_what_it_undoes() {
        for dislike in ["dislike", "unhappy", "remove_from_feed", "weg"] {
            assert!(!schema_with("merken", dislike).is_removal(dislike), "{dislike}");
        }
        let mut schema = schema_with("merken", "weg");
        schema.types.get_mut("weg").unwrap().undoes = vec!["merken".to_owned()];
        assert!(schema.is_removal("weg") && schema.undoes("weg", "merken") && schema.validate().is_ok());
        schema.types.get_mut("weg").unwrap().undoes = vec!["purchase".to_owned()];
        assert_eq!(schema.validate().unwrap_err().field.as_deref(), Some("types.weg.undoes"));
    }
}
