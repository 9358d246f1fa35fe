//! An API as a flat list of named elements, and the rules for which changes to that list break clients.

use std::collections::BTreeMap;

/// Separates an element's name from its definition in a line of text.
const SEPARATOR: &str = " = ";
const REQUIRED_SUFFIX: &str = ", required";

/// Which side writes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    /// The client does.
    Input,
    /// The server does.
    Output,
}

/// Whether a field, parameter or body must be present in the element that contains it.
pub(super) struct Presence {
    /// The name of the containing element.
    pub(super) parent: String,
    pub(super) direction: Direction,
    pub(super) is_required: bool,
}

struct Element {
    /// Everything about the element that must never change, such as its number and type.
    definition: String,
    presence: Option<Presence>,
}

/// The elements of an API, by name.
#[derive(Default)]
pub(super) struct ApiSurface {
    elements: BTreeMap<String, Element>,
}

struct ReleasedElement<'a> {
    definition: &'a str,
    is_required: bool,
}

impl ApiSurface {
    /// Adds an element that is neither required nor optional, such as an operation or the value of an enum.
    pub(super) fn add(&mut self, name: &str, definition: &str) {
        self.elements.insert(name.to_owned(), Element { definition: definition.to_owned(), presence: None });
    }

    /// Adds an element that is required or optional.
    pub(super) fn add_member(&mut self, name: &str, definition: &str, presence: Presence) {
        self.elements.insert(name.to_owned(), Element { definition: definition.to_owned(), presence: Some(presence) });
    }

    /// Returns one line for each element, sorted by name.
    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for (name, element) in &self.elements {
            let is_required = element.presence.as_ref().is_some_and(|presence| presence.is_required);
            let suffix = if is_required { REQUIRED_SUFFIX } else { "" };
            text += &format!("{name}{SEPARATOR}{}{suffix}\n", element.definition);
        }
        text
    }

    /// Describes each change that breaks a client of the API that `released_text` lists.
    pub(super) fn breaking_changes_since(&self, released_text: &str) -> Vec<String> {
        let released = parse(released_text);
        let mut changes = Vec::new();
        for (name, old) in &released {
            match self.elements.get(*name) {
                None => changes.push(format!("{name} was removed")),
                Some(new) if new.definition != old.definition => {
                    changes.push(format!("{name} changed from `{}` to `{}`", old.definition, new.definition));
                }
                Some(_) => {}
            }
        }

        for (name, element) in &self.elements {
            let Some(presence) = &element.presence else { continue };
            let was_required = released.get(name.as_str()).is_some_and(|old| old.is_required);
            // No existing client sends the members of a new operation or object, so they may be required.
            let is_parent_released = released.contains_key(presence.parent.as_str());
            match presence.direction {
                Direction::Input if presence.is_required && !was_required && is_parent_released => {
                    changes.push(format!("{name} is newly required"));
                }
                Direction::Output if was_required && !presence.is_required => {
                    changes.push(format!("{name} may now be absent"));
                }
                Direction::Input | Direction::Output => {}
            }
        }
        changes
    }
}

fn parse(text: &str) -> BTreeMap<&str, ReleasedElement<'_>> {
    let mut elements = BTreeMap::new();
    for line in text.lines() {
        let (name, rest) = line.rsplit_once(SEPARATOR).unwrap();
        let definition = rest.strip_suffix(REQUIRED_SUFFIX).unwrap_or(rest);
        elements.insert(name, ReleasedElement { definition, is_required: rest.ends_with(REQUIRED_SUFFIX) });
    }
    elements
}
