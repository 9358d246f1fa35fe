//! The filter language, as `docs/steering.md` describes it.

use crate::field::{FieldOperand, ItemField, MAX_LITERAL_BYTES};
use crate::filter::{ComparisonOperator, ItemFilter, Predicate};
use crate::value_kinds::AttributeComparison;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType::{self, Flag, Number, Place, Tags, Text, Time, Vector};
use docent_types::schema::attribute::{parse_number, parse_time_ms};
use docent_types::{Error, Result};
use std::cell::{OnceCell, RefCell};
use std::ops::{BitAnd, BitOr};

/// Clauses of one filter: each may cost a shard a pass over its items.
pub const MAX_CLAUSES: usize = 32;
/// Levels of parentheses and `not`: the parser recurses.
const MAX_NESTING_DEPTH: usize = 32;

/// The surroundings in which a filter is read.
#[derive(Clone, Copy, Debug)]
pub struct ParseContext<'a> {
    /// Types of the items' attributes.
    pub attribute_types: &'a AttributeTypes,
    /// The value of `now`, in milliseconds since 1970.
    pub now_ms: i64,
}

/// An operand of a filter's outermost `and`: the unit in which an explanation names the reason.
#[derive(Clone, Debug, PartialEq)]
pub struct FilterConjunct {
    /// As it was written.
    pub text: String,
    pub filter: ItemFilter,
}

/// A filter that is well formed.
#[derive(Debug)]
pub struct ParsedFilter {
    pub conjuncts: Vec<FilterConjunct>,
    /// The first comparison that contradicts the schema. The filter can be evaluated all the same.
    pub type_mismatch: Option<Error>,
    /// The comparisons whose result depends on the stored values having the right type.
    pub comparisons: Vec<AttributeComparison>,
}

/// The filter that allows what all conjuncts allow.
pub fn combine_conjuncts(conjuncts: &[FilterConjunct]) -> ItemFilter {
    conjuncts.iter().map(|conjunct| conjunct.filter.clone()).fold(ItemFilter::default(), BitAnd::bitand)
}

/// Parses a filter.
///
/// # Errors
/// `Invalid` for the field `filter`, with the column (in characters, from 1) and what was expected there.
pub fn parse(text: &str, context: ParseContext<'_>) -> Result<ParsedFilter> {
    let reader = ParserState { text, context, type_mismatch: OnceCell::new(), comparisons: RefCell::default() };
    let conjuncts = language::filter(text, &reader).map_err(|error| {
        let rest: String = text[error.location.offset..].chars().take(16).collect();
        let found = if rest.is_empty() { "the end".to_owned() } else { format!("`{rest}`") };
        let expected = error.expected.to_string().replace("EOF", "the end");
        reader.error_at(error.location.offset, &format!("expected {expected}; found {found}"))
    })?;
    match conjuncts.iter().flat_map(|conjunct| conjunct.filter.fields()).count() {
        ..=MAX_CLAUSES => Ok(ParsedFilter {
            conjuncts,
            type_mismatch: reader.type_mismatch.into_inner(),
            comparisons: reader.comparisons.into_inner(),
        }),
        clauses => Err(Error::invalid(
            "filter",
            format!("the filter has {clauses} comparisons; at most {MAX_CLAUSES}, and `in [...]` counts as one"),
        )),
    }
}

/// A field's name and its byte offset.
type FieldName<'a> = (&'a str, usize);
/// A test and the type of value that it is meant for.
type TypedPredicate = (AttributeType, Predicate);

struct ParserState<'a> {
    text: &'a str,
    context: ParseContext<'a>,
    type_mismatch: OnceCell<Error>,
    comparisons: RefCell<Vec<AttributeComparison>>,
}

impl ParserState<'_> {
    fn build_clause(&self, (name, offset): FieldName<'_>, (wanted, test): TypedPredicate) -> ItemFilter {
        let operand = FieldOperand::from_name(name, self.context.attribute_types);
        let fits = |actual| actual == wanted || (actual, wanted) == (Tags, Text);
        if let Some(actual) = operand.field.value_type(self.context.attribute_types).filter(|actual| !fits(*actual)) {
            let message = format!("{name} has the type {actual}; use it as in {}", usage_example(name, actual));
            self.type_mismatch.get_or_init(|| self.error_at(offset, &message));
        }
        // Any value can be compared as text. That surprises only where a list was not declared as tags.
        if let ItemField::Attribute(attribute) = &operand.field
            && (wanted != Text || !self.context.attribute_types.contains_key(attribute))
        {
            let comparison = AttributeComparison { attribute: attribute.clone(), literal_type: wanted };
            self.comparisons.borrow_mut().push(comparison);
        }
        ItemFilter::new(operand, test)
    }

    fn error_at(&self, offset: usize, message: &str) -> Error {
        let lines = self.text[..offset].split('\n');
        let column = 1 + lines.clone().next_back().map_or(0, |line| line.chars().count());
        let line = if self.text.contains('\n') { format!("line {}, ", lines.count()) } else { String::new() };
        Error::invalid("filter", format!("{line}column {column}: {message}"))
    }
}

fn usage_example(name: &str, of: AttributeType) -> String {
    match of {
        Text | Tags => format!("{name} == \"a\""),
        Number => format!("{name} < 20"),
        Time => format!("{name} >= \"2026-01-31\" or {name} > now - 7d"),
        Flag => format!("{name} == true"),
        Place => format!("distance({name}, 52.5, 13.4) < 10km"),
        Vector(_) => format!("has({name})"),
    }
}

fn flag_predicate(value: bool) -> TypedPredicate {
    (Flag, Predicate::TextIn([value.to_string()].into()))
}

fn is_name_char(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '.')
}

peg::parser! {
    grammar language(reader: &ParserState<'_>) for str {
        pub(super) rule filter() -> Vec<FilterConjunct> = _ conjuncts:any(0) { conjuncts }

        rule any(depth: usize) -> Vec<FilterConjunct>
            = from:position!() arms:((conjunct(depth) ++ word("and")) ++ word("or")) to:position!() {
                <[_; 1]>::try_from(arms).map(|[only]| only).unwrap_or_else(|arms| {
                    let filter = arms.iter().map(|arm| combine_conjuncts(arm)).reduce(BitOr::bitor).unwrap_or_default();
                    vec![FilterConjunct { text: reader.text[from..to].trim_end().to_owned(), filter }]
                })
            }

        rule conjunct(depth: usize) -> FilterConjunct = from:position!() filter:term(depth) to:position!() {
            FilterConjunct { text: reader.text[from..to].trim_end().to_owned(), filter }
        }

        rule term(depth: usize) -> ItemFilter
            = word("not") shallow(depth) inner:term(depth + 1) { !inner }
            / "(" _ shallow(depth) inner:any(depth + 1) ")" _ { combine_conjuncts(&inner) }
            / clause()

        rule shallow(depth: usize) = {? if depth < MAX_NESTING_DEPTH { Ok(()) } else { Err("at most 32 levels of nesting") } }

        rule clause() -> ItemFilter
            = word("has") "(" _ name:name() ")" _ {
                ItemFilter::new(FieldOperand::from_name(name.0, reader.context.attribute_types), Predicate::Exists)
            }
            / word("distance") "(" _ name:name() "," _ from:place() ")" _ order:order() km:kilometres() {
                reader.build_clause(name, (Place, Predicate::Distance(from, order, km)))
            }
            / name:name() test:test() { reader.build_clause(name, test) }
            / name:name() "!=" _ test:value() { !reader.build_clause(name, test) }
            / name:name() word("not") word("in") test:list() { !reader.build_clause(name, test) }
            // An empty list has no type. Programs write one when a shopper has ticked no box.
            / name() negated:$(word("not"))? word("in") "[" _ "]" _ {
                if negated.is_some() { !ItemFilter::from_item_ids([]) } else { ItemFilter::from_item_ids([]) }
            }
            / name:name() { reader.build_clause(name, flag_predicate(true)) }

        rule test() -> TypedPredicate
            = "==" _ test:value() { test }
            / word("in") test:list() { test }
            / word("starts_with") prefix:text() { (Text, Predicate::StartsWith(prefix)) }
            / order:order() bound:number() { (Number, Predicate::Compare(order, bound)) }
            / order:order() ms:time() { (Time, Predicate::Compare(order, ms)) }

        rule order() -> ComparisonOperator
            = "<=" _ { ComparisonOperator::LessOrEqual } / "<" _ { ComparisonOperator::Less } / ">=" _ { ComparisonOperator::GreaterOrEqual } / ">" _ { ComparisonOperator::Greater }

        rule value() -> TypedPredicate
            = text:text() { (Text, Predicate::TextIn([text].into())) }
            / number:number() { (Number, Predicate::NumberIn(vec![number])) }
            / word("true") { flag_predicate(true) }
            / word("false") { flag_predicate(false) }

        rule list() -> TypedPredicate
            = "[" _ texts:(text() ++ ("," _)) "]" _ { (Text, Predicate::TextIn(texts.into_iter().collect())) }
            / "[" _ numbers:(number() ++ ("," _)) "]" _ {
                let mut numbers = numbers;
                numbers.sort_by(f64::total_cmp);
                (Number, Predicate::NumberIn(numbers))
            }

        rule time() -> f64
            = word("now") shift:("+" _ ms:duration() { ms } / "-" _ ms:duration() { -ms })? {
                reader.context.now_ms as f64 + shift.unwrap_or(0.0)
            }
            / quiet!{ text:text() {? parse_time_ms(&text).filter(|_| parse_number(&text).is_none()).map(|ms| ms as f64).ok_or("") } }
            / expected!("a quoted date or RFC 3339 time")

        rule duration() -> f64 = count:number() ms:(
            word("s") { 1e3 } / word("min") { 6e4 } / word("h") { 3.6e6 } / word("d") { 8.64e7 } / word("w") { 6.048e8 }
        ) { count * ms }

        rule kilometres() -> f64
            = count:number() km:(word("km") { 1.0 } / word("m") { 0.001 } / word("mi") { 1.609_344 }) { count * km }

        rule place() -> [f64; 2]
            = latitude:(degrees(90.0) / expected!("a latitude of -90 to 90")) "," _
              longitude:(degrees(180.0) / expected!("a longitude of -180 to 180")) { [latitude, longitude] }

        rule degrees(max: f64) -> f64 = quiet!{ value:number() {? (value.abs() <= max).then_some(value).ok_or("") } }

        rule number() -> f64
            = quiet!{ text:$("-"? ['0'..='9' | '.']+ (['e' | 'E'] ['+' | '-']? ['0'..='9']+)?) _ {? parse_number(text).ok_or("") } }
            / expected!("a number")

        rule text() -> String = text:(quoted('"') / quoted('\'') / expected!("a quoted text")) _ {?
            (text.len() <= MAX_LITERAL_BYTES).then_some(text).ok_or("a text of at most 256 bytes before this")
        }

        rule quoted(quote: char) -> String
            = quiet!{ [c if c == quote] }
              letters:(quiet!{ "\\" c:['\\' | '"' | '\''] { c } / [c if c != quote && c != '\\'] })*
              (quiet!{ [c if c == quote] } / expected!("a closing quote")) { letters.into_iter().collect() }

        rule name() -> FieldName<'input>
            = quiet!{
                !(word("and") / word("or") / word("not") / word("in") / word("true") / word("false") / ['0'..='9' | '.'])
                offset:position!() name:$([c if is_name_char(c)]+ / "`" [^'`']+ "`") _ { (name, offset) }
            }
            / expected!("a field")

        rule word(wanted: &'static str)
            = quiet!{ found:$([c if is_name_char(c)]+) _ {? found.eq_ignore_ascii_case(wanted).then_some(()).ok_or("") } }
            / expected!(wanted)

        rule _ = quiet!{ [c if c.is_whitespace()]* }
    }
}

#[cfg(test)]
mod tests;
