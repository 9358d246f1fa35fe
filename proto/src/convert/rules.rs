//! Converts business rules and scenarios. proto3 cannot tell an empty list from an absent one, so both leave a setting
//! to the scenario.

use super::absent_if_empty;
use crate::v1;
use docent_types::list_kind::ListKind;
use docent_types::rules::{
    Boost, BusinessRules, Cap, FilterRule, Pin, Reserve, RuleCondition, Scenario, ScenarioChanges,
};
use docent_types::{Error, ItemId, Result, with_request_options};

/// Maps the empty list to `None`.
pub(super) fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// Builds the business rules of a request. An `n` of 0 means that it is not set.
pub(super) fn rules_from_proto(
    n: u32,
    filter: String,
    ranking_options: Option<v1::RankingOptions>,
) -> Result<BusinessRules> {
    let scenario = v1::Scenario { n: (n > 0).then_some(n), filter, ranking_options, ..v1::Scenario::default() };
    BusinessRules::try_from(scenario)
}

/// Parses a kind of list, where the empty string means that `field` is not set.
fn list_kind_from_proto(field: &str, name: &str) -> Result<Option<ListKind>> {
    if name.is_empty() {
        return Ok(None);
    }
    name.parse::<ListKind>().map(Some).map_err(|error| Error::invalid(field, error.message))
}

pub(super) fn list_kind_to_proto(kind: Option<ListKind>) -> String {
    kind.map_or("", ListKind::name).to_owned()
}

/// Converts pins. An error names the index of the pin.
fn pins_from_proto(messages: Vec<v1::Pin>) -> Result<Vec<Pin>> {
    let mut pins = Vec::with_capacity(messages.len());
    for (i, pin) in messages.into_iter().enumerate() {
        let item_id = ItemId::new(pin.item_id).map_err(|error| error.with_field_prefix(&format!("pins[{i}]")))?;
        pins.push(Pin { item_id, position: pin.position, when: pin.when.map(condition_from_proto) });
    }
    Ok(pins)
}

fn pin_to_proto(pin: Pin) -> v1::Pin {
    v1::Pin { item_id: pin.item_id.into(), position: pin.position, when: pin.when.map(condition_to_proto) }
}

fn reserve_from_proto(v1::Reserve { filter, count, share, when }: v1::Reserve) -> Reserve {
    Reserve { filter, count, share, when: when.map(condition_from_proto) }
}

fn reserve_to_proto(Reserve { filter, count, share, when }: Reserve) -> v1::Reserve {
    v1::Reserve { filter, count, share, when: when.map(condition_to_proto) }
}

fn boost_from_proto(v1::Boost { filter, factor, when }: v1::Boost) -> Boost {
    Boost { filter, factor, when: when.map(condition_from_proto) }
}

fn boost_to_proto(Boost { filter, factor, when }: Boost) -> v1::Boost {
    v1::Boost { filter, factor, when: when.map(condition_to_proto) }
}

fn cap_from_proto(v1::Cap { by, max, within, when }: v1::Cap) -> Cap {
    Cap { by, max, within, when: when.map(condition_from_proto) }
}

fn cap_to_proto(Cap { by, max, within, when }: Cap) -> v1::Cap {
    v1::Cap { by, max, within, when: when.map(condition_to_proto) }
}

fn filter_from_proto(v1::FilterRule { filter, when }: v1::FilterRule) -> FilterRule {
    FilterRule { filter, when: when.map(condition_from_proto) }
}

fn filter_to_proto(FilterRule { filter, when }: FilterRule) -> v1::FilterRule {
    v1::FilterRule { filter, when: when.map(condition_to_proto) }
}

fn condition_from_proto(v1::RuleCondition { from_ms, until_ms, condition }: v1::RuleCondition) -> RuleCondition {
    RuleCondition { from_ms, until_ms, condition }
}

fn condition_to_proto(RuleCondition { from_ms, until_ms, condition }: RuleCondition) -> v1::RuleCondition {
    v1::RuleCondition { from_ms, until_ms, condition }
}

/// A field of a message that holds a request option of type `T`.
trait OptionField<T> {
    /// Moves the value out of the field, or returns `None` if the field is not set.
    fn take_value(&mut self) -> Option<T>;

    fn set_value(&mut self, value: Option<T>);
}

/// A field that is declared `optional`.
impl<T> OptionField<T> for Option<T> {
    fn take_value(&mut self) -> Option<T> {
        self.take()
    }

    fn set_value(&mut self, value: Option<T>) {
        *self = value;
    }
}

/// A plain `string`, which is empty if it is not set.
impl OptionField<String> for String {
    fn take_value(&mut self) -> Option<String> {
        absent_if_empty(std::mem::take(self))
    }

    fn set_value(&mut self, value: Option<String>) {
        *self = value.unwrap_or_default();
    }
}

/// Expands to the field of a `v1::Scenario` that holds an option. All but `n` and `filter` are in `RankingOptions`.
macro_rules! option_field {
    ($message:ident, n) => {
        $message.n
    };
    ($message:ident, filter) => {
        $message.filter
    };
    ($message:ident, $name:ident) => {
        $message.ranking_options.get_or_insert_default().$name
    };
}

/// Generates the conversions of all request options. They do not compile until `docent.proto` has a field for each.
macro_rules! declare_option_conversions {
    ([$($(#[doc = $doc:literal])+ $name:ident: $type:ident $details:tt)+]) => {
        fn move_options_from_proto(message: &mut v1::Scenario, rules: &mut BusinessRules) {
            $(rules.$name = option_field!(message, $name).take_value();)+
        }

        fn move_options_to_proto(rules: &mut BusinessRules, message: &mut v1::Scenario) {
            $(option_field!(message, $name).set_value(rules.$name.take());)+
        }
    };
}

with_request_options!(declare_option_conversions);

impl TryFrom<v1::Scenario> for BusinessRules {
    type Error = Error;

    fn try_from(mut message: v1::Scenario) -> Result<BusinessRules> {
        let mut rules = BusinessRules::default();
        move_options_from_proto(&mut message, &mut rules);
        rules.list = list_kind_from_proto("list", &message.list)?;
        rules.fallback = list_kind_from_proto("fallback", &message.fallback)?;

        let v1::RankingOptions { boost, pins, reserve, caps, filters, .. } =
            message.ranking_options.unwrap_or_default();
        rules.boost = non_empty(boost.into_iter().map(boost_from_proto).collect());
        rules.pins = non_empty(pins_from_proto(pins)?);
        rules.reserve = non_empty(reserve.into_iter().map(reserve_from_proto).collect());
        rules.caps = non_empty(caps.into_iter().map(cap_from_proto).collect());
        rules.filters = non_empty(filters.into_iter().map(filter_from_proto).collect());
        rules.validate()?;
        Ok(rules)
    }
}

impl From<Scenario> for v1::Scenario {
    fn from(Scenario { revision, mut rules }: Scenario) -> v1::Scenario {
        let mut message = v1::Scenario { revision, ..v1::Scenario::default() };
        move_options_to_proto(&mut rules, &mut message);
        message.list = list_kind_to_proto(rules.list);
        message.fallback = list_kind_to_proto(rules.fallback);

        let BusinessRules { boost, pins, reserve, caps, filters, .. } = rules;
        let lists = message.ranking_options.get_or_insert_default();
        lists.boost = boost.into_iter().flatten().map(boost_to_proto).collect();
        lists.pins = pins.into_iter().flatten().map(pin_to_proto).collect();
        lists.reserve = reserve.into_iter().flatten().map(reserve_to_proto).collect();
        lists.caps = caps.into_iter().flatten().map(cap_to_proto).collect();
        lists.filters = filters.into_iter().flatten().map(filter_to_proto).collect();
        message
    }
}

impl FromIterator<(String, Scenario)> for v1::Scenarios {
    fn from_iter<I: IntoIterator<Item = (String, Scenario)>>(scenarios: I) -> v1::Scenarios {
        v1::Scenarios { scenarios: scenarios.into_iter().map(|(name, scenario)| (name, scenario.into())).collect() }
    }
}

impl TryFrom<v1::ChangeScenariosRequest> for ScenarioChanges {
    type Error = Error;

    fn try_from(request: v1::ChangeScenariosRequest) -> Result<ScenarioChanges> {
        let mut changes: ScenarioChanges = request.remove.into_iter().map(|name| (name, None)).collect();
        for (name, scenario) in request.set {
            let rules = BusinessRules::try_from(scenario).map_err(|error| error.with_field_prefix(&name))?;
            if changes.insert(name, Some(rules)).is_some() {
                return Err(Error::invalid("remove", "a scenario is both set and removed"));
            }
        }
        Ok(changes)
    }
}
