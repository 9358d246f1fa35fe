//! Parses the filters and formulas that the guide to business rules describes.

use crate::field::{FieldOperand, ItemField, MAX_LITERAL_BYTES, VIEWED_ITEM_PREFIX};
use crate::filter::{ComparisonOperator, ItemFilter, Predicate, ReferenceComparison, ViewedItemValue};
use crate::formula::{BinaryOperator, BoostFormula, FormulaStep, MAX_FORMULA_STEPS, MS_PER_DAY, UnaryOperator};
use crate::value_kinds::AttributeComparison;
use crate::words::query_words;
use docent_types::history_items::HistorySelector;
use docent_types::limits::MAX_CATEGORY_BYTES;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType::{self, Flag, Number, Place, Tags, Text, Time, User, Vector};
use docent_types::schema::attribute::{parse_number, parse_time_ms};
use docent_types::{Error, Result};
use peg::error::ParseError;
use peg::str::LineCol;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::ops::{BitAnd, BitOr};

/// The maximum number of clauses in one filter. Each may cost a shard a pass over its items.
pub const MAX_CLAUSES: usize = 32;
/// The deepest nesting of parentheses and `not`. It bounds the recursion of the parser.
const MAX_NESTING_DEPTH: usize = 32;

/// What the parser needs besides the text of a filter.
#[derive(Clone, Copy, Debug)]
pub struct ParseContext<'a> {
    /// The item attributes that the schema declares, with their types.
    pub attribute_types: &'a AttributeTypes,
    /// The value of `now`, in milliseconds since 1970.
    pub now_ms: i64,
}

/// An operand of a filter's outermost `and`. An explanation names the first one that an item fails.
#[derive(Clone, Debug, PartialEq)]
pub struct FilterConjunct {
    /// The conjunct as the client wrote it.
    pub text: String,
    pub filter: ItemFilter,
}

/// A syntactically valid filter.
#[derive(Debug)]
pub struct ParsedFilter {
    pub conjuncts: Vec<FilterConjunct>,
    /// The first comparison that contradicts the schema. The filter can be evaluated all the same.
    pub type_mismatch: Option<Error>,
    /// The comparisons whose result depends on the stored values having the right type.
    pub comparisons: Vec<AttributeComparison>,
}

/// Returns the filter that allows an item if all conjuncts allow it.
pub fn combine_conjuncts(conjuncts: &[FilterConjunct]) -> ItemFilter {
    conjuncts.iter().map(|conjunct| conjunct.filter.clone()).fold(ItemFilter::default(), BitAnd::bitand)
}

/// Parses a filter.
///
/// # Errors
/// `Invalid` for the field `filter`, with the column (in characters, from 1) and what was expected there.
pub fn parse(text: &str, context: ParseContext<'_>) -> Result<ParsedFilter> {
    let state = ParserState::new("filter", text, context);
    let conjuncts = language::filter(text, &state).map_err(|error| state.syntax_error(&error))?;
    state.check_clause_count(conjuncts.iter().flat_map(|conjunct| conjunct.filter.fields()).count())?;
    Ok(ParsedFilter {
        conjuncts,
        type_mismatch: state.type_mismatch.into_inner(),
        comparisons: state.comparisons.into_inner(),
    })
}

/// A syntactically valid formula, with findings like those of a [`ParsedFilter`].
pub(crate) struct ParsedFormula {
    pub formula: BoostFormula,
    pub type_mismatch: Option<Error>,
    pub comparisons: Vec<AttributeComparison>,
    /// The fields for which the formula has a fallback, as `price` in `default(price, 1)`.
    pub fields_with_default: Vec<ItemField>,
}

/// Parses a formula. Errors are like those of [`parse`], for the field `boost_formula`.
pub(crate) fn parse_formula(text: &str, context: ParseContext<'_>) -> Result<ParsedFormula> {
    let state = ParserState::new("boost_formula", text, context);
    let formula = language::formula(text, &state).map_err(|error| state.syntax_error(&error))?;
    state.check_clause_count(formula.clauses().count())?;
    let step_count = formula.steps.len();
    if step_count > MAX_FORMULA_STEPS {
        let message = format!("the formula has {step_count} values and operations; at most {MAX_FORMULA_STEPS}");
        return Err(Error::invalid(state.request_field, message));
    }
    Ok(ParsedFormula {
        formula,
        type_mismatch: state.type_mismatch.into_inner(),
        comparisons: state.comparisons.into_inner(),
        fields_with_default: state.fields_with_default.into_inner(),
    })
}

/// A field's name and its byte offset in the filter's text.
type FieldName<'a> = (&'a str, usize);
/// The type of a literal, and the predicate that compares values with it.
type TypedPredicate = (AttributeType, Predicate);

/// The right side of a comparison, if its value differs from request to request.
enum ParsedReference {
    UserAttribute(String),
    ViewedItem(ViewedItemValue),
    History(HistorySelector),
}

impl ParsedReference {
    fn into_predicate(self, comparison: ReferenceComparison) -> Predicate {
        match self {
            ParsedReference::UserAttribute(name) => Predicate::User(name, comparison),
            ParsedReference::ViewedItem(value) => Predicate::ViewedItem(value, comparison),
            ParsedReference::History(selector) => Predicate::History(selector, comparison),
        }
    }
}

/// The data that the grammar's actions collect besides their results. They get only a shared reference, so the fields
/// are cells.
struct ParserState<'a> {
    /// The field of the request that errors name.
    request_field: &'static str,
    text: &'a str,
    context: ParseContext<'a>,
    type_mismatch: OnceCell<Error>,
    comparisons: RefCell<Vec<AttributeComparison>>,
    fields_with_default: RefCell<Vec<ItemField>>,
}

impl<'a> ParserState<'a> {
    fn new(request_field: &'static str, text: &'a str, context: ParseContext<'a>) -> ParserState<'a> {
        ParserState {
            request_field,
            text,
            context,
            type_mismatch: OnceCell::new(),
            comparisons: RefCell::default(),
            fields_with_default: RefCell::default(),
        }
    }

    fn syntax_error(&self, error: &ParseError<LineCol>) -> Error {
        let excerpt: String = self.text[error.location.offset..].chars().take(16).collect();
        let found = if excerpt.is_empty() { "the end".to_owned() } else { format!("`{excerpt}`") };
        let expected = error.expected.to_string().replace("EOF", "the end");
        self.error_at(error.location.offset, &format!("expected {expected}; found {found}"))
    }

    fn check_clause_count(&self, count: usize) -> Result<()> {
        if count <= MAX_CLAUSES {
            return Ok(());
        }
        let field = self.request_field;
        let message =
            format!("the {field} has {count} comparisons; at most {MAX_CLAUSES}, and `in [...]` counts as one");
        Err(Error::invalid(field, message))
    }

    /// Resolves a field that a formula reads as a number, a time or a place, and records the same as a clause does.
    fn formula_field(&self, (name, offset): FieldName<'_>, expected_type: AttributeType) -> ItemField {
        let field = self.operand(name).field;
        if let Some(field_type) = field.value_type(self.context.attribute_types)
            && field_type != expected_type
        {
            let example = formula_example(name, field_type);
            let message = format!("{name} has the type {field_type}; use it as in {example}");
            self.type_mismatch.get_or_init(|| self.error_at(offset, &message));
        }
        if let ItemField::Attribute(attribute) = &field {
            let comparison = AttributeComparison { attribute: attribute.clone(), literal_type: expected_type };
            self.comparisons.borrow_mut().push(comparison);
        }
        field
    }

    /// Resolves the left side of a clause. A declared attribute keeps its meaning even if it is called `item.NAME`.
    fn operand(&self, name: &str) -> FieldOperand {
        let declared_types = self.context.attribute_types;
        match viewed_field_name(name) {
            Some(field_name) if !declared_types.contains_key(name) => {
                FieldOperand { field: ItemField::ViewedItem(field_name.to_owned()), is_tags: false }
            }
            _ => FieldOperand::from_name(name, declared_types),
        }
    }

    /// Builds a clause, and records whether its literal contradicts the schema or must be checked against stored
    /// values.
    fn build_clause(&self, (name, offset): FieldName<'_>, (literal_type, predicate): TypedPredicate) -> ItemFilter {
        let declared_types = self.context.attribute_types;
        let operand = self.operand(name);
        let field_type = operand.field.value_type(declared_types);
        // Pseudonyms can be compared only as a whole.
        let is_prefix_of_user =
            field_type == Some(User) && matches!(predicate, Predicate::StartsWith(_) | Predicate::Under(_));
        if let Some(field_type) = field_type
            && (is_prefix_of_user || !is_comparable(field_type, literal_type))
        {
            self.record_type_mismatch((name, offset), field_type);
        }

        let literal_type = if field_type == Some(User) && literal_type == Text { User } else { literal_type };
        // Any value can be compared as text. That is surprising only if the attribute holds lists and is not declared.
        if let ItemField::Attribute(attribute) = &operand.field
            && (literal_type != Text || !declared_types.contains_key(attribute))
        {
            let comparison = AttributeComparison { attribute: attribute.clone(), literal_type };
            self.comparisons.borrow_mut().push(comparison);
        }
        ItemFilter::new(operand, predicate)
    }

    /// Builds a clause that compares a field with a value of the user or the viewed item, which is read as the field's
    /// type.
    fn build_reference_clause(
        &self,
        name: FieldName<'_>,
        reference: ParsedReference,
        comparison: ReferenceComparison,
    ) -> ItemFilter {
        let field_type = self.operand(name.0).field.value_type(self.context.attribute_types);
        let (value_type, comparison) = match (comparison, field_type) {
            (ReferenceComparison::TextIn, Some(numeric @ (Number | Time))) => (numeric, ReferenceComparison::NumberIn),
            (ReferenceComparison::TextIn, Some(Flag)) => (Flag, comparison),
            (ReferenceComparison::TextIn | ReferenceComparison::OnlyTextIn, _) => (Text, comparison),
            (ReferenceComparison::Compare(_), Some(Time)) => (Time, comparison),
            (ReferenceComparison::Compare(_) | ReferenceComparison::NumberIn, _) => (Number, comparison),
            (ReferenceComparison::Distance(..), _) => (Place, comparison),
        };
        self.build_clause(name, (value_type, reference.into_predicate(comparison)))
    }

    /// Resolves a field whose entries are looked up in a set, as texts. An attribute is read as a list even if it is
    /// not declared as one. It may be declared as a number, because ids often are numbers.
    fn list_operand(&self, name: FieldName<'_>) -> FieldOperand {
        let field = self.operand(name.0).field;
        let field_type = field.value_type(self.context.attribute_types);
        if let Some(field_type) = field_type
            && (field == ItemField::Popularity || !matches!(field_type, Text | Tags | User | Number))
        {
            self.record_type_mismatch(name, field_type);
        }
        FieldOperand { is_tags: field_type.is_none() || matches!(field, ItemField::Attribute(_)), field }
    }

    /// Builds `all(FIELD) in SET`, which also holds for an item without entries. That part is a clause of its own,
    /// so that shards evaluate it once for all users.
    fn build_subset_clause(&self, name: FieldName<'_>, superset: Predicate) -> ItemFilter {
        let operand = self.list_operand(name);
        let has_entry = ItemFilter::new(operand.clone(), Predicate::StartsWith(String::new()));
        !has_entry | ItemFilter::new(operand, superset)
    }

    /// Builds `FIELD under PATHS`. A path that no category is long enough for would match nothing, unnoticed.
    fn build_path_clause(&self, (name, offset): FieldName<'_>, paths: Vec<String>) -> ItemFilter {
        if self.operand(name).field == ItemField::Category && paths.iter().any(|path| path.len() > MAX_CATEGORY_BYTES) {
            let message =
                format!("a category has at most {MAX_CATEGORY_BYTES} bytes; leave out the path's last levels");
            self.type_mismatch.get_or_init(|| self.error_at(offset, &message));
        }
        self.build_clause((name, offset), (Text, Predicate::Under(paths.into_iter().collect())))
    }

    fn record_type_mismatch(&self, (name, offset): FieldName<'_>, field_type: AttributeType) {
        let message = format!("{name} has the type {field_type}; use it as in {}", usage_example(name, field_type));
        self.type_mismatch.get_or_init(|| self.error_at(offset, &message));
    }

    /// Builds a conjunct whose text is the byte range `start..end` of the filter.
    fn build_conjunct(&self, start: usize, end: usize, filter: ItemFilter) -> FilterConjunct {
        FilterConjunct { text: self.text[start..end].trim_end().to_owned(), filter }
    }

    /// Joins the arms of an `or` into one conjunct. A single arm has no `or`, and keeps its own conjuncts.
    fn build_disjunction(&self, start: usize, end: usize, mut arms: Vec<Vec<FilterConjunct>>) -> Vec<FilterConjunct> {
        if arms.len() == 1 {
            return arms.remove(0);
        }
        let filter = arms.iter().map(|arm| combine_conjuncts(arm)).reduce(BitOr::bitor).unwrap_or_default();
        vec![self.build_conjunct(start, end, filter)]
    }

    /// Returns an error that names the column of a byte offset, and its line if the filter has several.
    fn error_at(&self, offset: usize, message: &str) -> Error {
        let lines = self.text[..offset].split('\n');
        let column = 1 + lines.clone().next_back().map_or(0, |line| line.chars().count());
        let line = if self.text.contains('\n') { format!("line {}, ", lines.count()) } else { String::new() };
        Error::invalid(self.request_field, format!("{line}column {column}: {message}"))
    }
}

/// Returns the `NAME` of `item.NAME`, if that is a part of an item's metadata.
fn viewed_field_name(name: &str) -> Option<&str> {
    let field_name = name.strip_prefix(VIEWED_ITEM_PREFIX)?;
    let is_metadata = !matches!(ItemField::from_name(field_name), ItemField::Popularity | ItemField::UserAttribute(_));
    (is_metadata && !field_name.is_empty()).then_some(field_name)
}

fn is_comparable(field_type: AttributeType, literal_type: AttributeType) -> bool {
    field_type == literal_type || (matches!(field_type, Tags | User) && literal_type == Text)
}

fn usage_example(name: &str, field_type: AttributeType) -> String {
    match field_type {
        Text | Tags | User => format!("{name} == \"a\""),
        Number => format!("{name} < 20"),
        Time => format!("{name} >= \"2026-01-31\" or {name} > now - 7d"),
        Flag => format!("{name} == true"),
        Place => format!("distance({name}, 52.5, 13.4) < 10km"),
        Vector(_) => format!("has({name})"),
    }
}

fn formula_example(name: &str, field_type: AttributeType) -> String {
    match field_type {
        Number => format!("log(1 + {name})"),
        Time => format!("decay(age({name}), 7d)"),
        Place => format!("decay(distance({name}, 52.5, 13.4), 10km)"),
        Text | Tags | User | Flag | Vector(_) => format!("if({}, 2, 1)", usage_example(name, field_type)),
    }
}

/// Builds the decay of an age or a distance, which halves at `half_value`.
fn constant_decay(measure: FormulaStep, half_value: f64) -> BoostFormula {
    let steps = vec![measure, FormulaStep::Constant(half_value), FormulaStep::Binary(BinaryOperator::Decay)];
    BoostFormula { steps }
}

/// MySQL and many exports write flags as 1 and 0.
fn flag_predicate(value: bool) -> TypedPredicate {
    (Flag, Predicate::TextIn([value.to_string(), u8::from(value).to_string()].into()))
}

/// Returns `None` for a text without a word, which every title would match.
fn words_predicate(text: &str) -> Option<Predicate> {
    let words: BTreeSet<String> = query_words(text).into_iter().map(|word| word.text).collect();
    if words.is_empty() { None } else { Some(Predicate::HasWords(words)) }
}

fn is_name_char(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '.')
}

peg::parser! {
    grammar language(state: &ParserState<'_>) for str {
        pub(super) rule filter() -> Vec<FilterConjunct> = _ conjuncts:disjunction(0) { conjuncts }

        rule disjunction(depth: usize) -> Vec<FilterConjunct>
            = start:position!() arms:((conjunct(depth) ++ word("and")) ++ word("or")) end:position!() {
                state.build_disjunction(start, end, arms)
            }

        rule conjunct(depth: usize) -> FilterConjunct
            = start:position!() filter:term(depth) end:position!() { state.build_conjunct(start, end, filter) }

        rule term(depth: usize) -> ItemFilter
            = word("not") check_depth(depth) inner:term(depth + 1) { !inner }
            / "(" _ check_depth(depth) inner:disjunction(depth + 1) ")" _ { combine_conjuncts(&inner) }
            / clause()

        rule check_depth(depth: usize)
            = {? if depth < MAX_NESTING_DEPTH { Ok(()) } else { Err("at most 32 levels of nesting") } }

        rule clause() -> ItemFilter
            = word("has") "(" _ name:name() ")" _ {
                ItemFilter::new(state.operand(name.0), Predicate::Exists)
            }
            / word("distance") "(" _ name:name() "," _ from:place() ")" _ operator:operator() km:kilometres() {
                state.build_clause(name, (Place, Predicate::Distance(from, operator, km)))
            }
            / word("distance") "(" _ name:name() "," _ from:reference() ")" _ operator:operator() km:kilometres() {
                state.build_reference_clause(name, from, ReferenceComparison::Distance(operator, km))
            }
            / word("all") "(" _ name:name() ")" _ word("in") set:superset() { state.build_subset_clause(name, set) }
            / quiet!{ word("title") } negated:$(word("not"))? word("contains") predicate:title_words() {
                let clause = ItemFilter::new(FieldOperand { field: ItemField::TitleTerms, is_tags: false }, predicate);
                if negated.is_some() { !clause } else { clause }
            }
            / name:name() negated:$(word("not"))? word("in") set:history() {
                let clause = ItemFilter::new(state.list_operand(name), set.into_predicate(ReferenceComparison::TextIn));
                if negated.is_some() { !clause } else { clause }
            }
            / text:text() negated:$(word("not"))? word("in") set:(reference() / history()) {
                let operand = FieldOperand { field: ItemField::Literal(text), is_tags: false };
                let clause = ItemFilter::new(operand, set.into_predicate(ReferenceComparison::TextIn));
                if negated.is_some() { !clause } else { clause }
            }
            / name:name() ("==" _ / word("in")) other:reference() {
                state.build_reference_clause(name, other, ReferenceComparison::TextIn)
            }
            / name:name() ("!=" _ / word("not") word("in")) other:reference() {
                !state.build_reference_clause(name, other, ReferenceComparison::TextIn)
            }
            / name:name() operator:operator() bound:numeric_reference() {
                state.build_reference_clause(name, bound, ReferenceComparison::Compare(operator))
            }
            / name:name() negated:$(word("not"))? word("under") paths:paths() {
                let clause = state.build_path_clause(name, paths);
                if negated.is_some() { !clause } else { clause }
            }
            / name:name() predicate:predicate() { state.build_clause(name, predicate) }
            / name:name() "!=" _ predicate:value() { !state.build_clause(name, predicate) }
            / name:name() word("not") word("in") predicate:list() { !state.build_clause(name, predicate) }
            // An empty list has no type. Clients generate one when, for example, a user has selected no filter value.
            / name() negated:$(word("not"))? word("in") "[" _ "]" _ {
                if negated.is_some() { !ItemFilter::from_item_ids([]) } else { ItemFilter::from_item_ids([]) }
            }
            / name:name() { state.build_clause(name, flag_predicate(true)) }

        rule predicate() -> TypedPredicate
            = "==" _ predicate:value() { predicate }
            / word("in") predicate:list() { predicate }
            / word("starts_with") prefix:text() { (Text, Predicate::StartsWith(prefix)) }
            / operator:operator() bound:number() { (Number, Predicate::Compare(operator, bound)) }
            / operator:operator() ms:time() { (Time, Predicate::Compare(operator, ms)) }

        rule operator() -> ComparisonOperator
            = "<=" _ { ComparisonOperator::LessOrEqual }
            / "<" _ { ComparisonOperator::Less }
            / ">=" _ { ComparisonOperator::GreaterOrEqual }
            / ">" _ { ComparisonOperator::Greater }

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

        rule title_words() -> Predicate = text:text() {? words_predicate(&text).ok_or("at least one word before this") }

        rule paths() -> Vec<String> = path:text() { vec![path] } / "[" _ paths:(text() ** ("," _)) "]" _ { paths }

        rule time() -> f64
            = word("now") shift:("+" _ ms:duration() { ms } / "-" _ ms:duration() { -ms })? {
                state.context.now_ms as f64 + shift.unwrap_or(0.0)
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
                offset:position!() name:$(("user." / "item.")? "`" [^'`']+ "`" / [c if is_name_char(c)]+) _ { (name, offset) }
            }
            / expected!("a field")

        rule reference() -> ParsedReference
            = name:user_attribute() { ParsedReference::UserAttribute(name) }
            / name:viewed_field() { ParsedReference::ViewedItem(ViewedItemValue { name, factor: 1.0, offset: 0.0 }) }

        rule numeric_reference() -> ParsedReference
            = name:user_attribute() { ParsedReference::UserAttribute(name) }
            / name:viewed_field() factor:("*" _ factor:number() { factor })? offset:addend() {
                ParsedReference::ViewedItem(ViewedItemValue { name, factor: factor.unwrap_or(1.0), offset })
            }
            / factor:number() quiet!{ "*" } _ name:viewed_field() offset:addend() {
                ParsedReference::ViewedItem(ViewedItemValue { name, factor, offset })
            }

        rule addend() -> f64 = signed:(
            "+" _ amount:(duration() / number()) { amount } / "-" _ amount:(duration() / number()) { -amount }
        )? { signed.unwrap_or(0.0) }

        rule viewed_field() -> String
            = quiet!{ name:name() {? viewed_field_name(name.0).map(str::to_owned).ok_or("") } }
            / expected!("item.NAME")

        rule history() -> ParsedReference
            = word("history") names:("(" _ names:(text() ++ ("," _)) ")" _ { names })? {
                ParsedReference::History(HistorySelector { event_types: names.into_iter().flatten().collect() })
            }

        rule superset() -> Predicate
            = set:(reference() / history()) { set.into_predicate(ReferenceComparison::OnlyTextIn) }
            / "[" _ texts:(text() ** ("," _)) "]" _ { Predicate::OnlyTextIn(texts.into_iter().collect()) }

        rule user_attribute() -> String
            = quiet!{ name:name() {?
                match ItemField::from_name(name.0) {
                    ItemField::UserAttribute(attribute) => Ok(attribute),
                    _ => Err(""),
                }
            } }
            / expected!("user.NAME")

        pub(super) rule formula() -> BoostFormula = _ formula:sum(0) { formula }

        rule sum(depth: usize) -> BoostFormula = first:product(depth) rest:(
            "+" _ right:product(depth) { (BinaryOperator::Add, right) }
            / "-" _ right:product(depth) { (BinaryOperator::Subtract, right) }
        )* { first.chain(rest) }

        rule product(depth: usize) -> BoostFormula = first:operand(depth) rest:(
            "*" _ right:operand(depth) { (BinaryOperator::Multiply, right) }
            / "/" _ right:operand(depth) { (BinaryOperator::Divide, right) }
        )* { first.chain(rest) }

        // No two alternatives descend into the same text, or nesting would take exponential time.
        rule operand(depth: usize) -> BoostFormula
            = number:number() { BoostFormula::new(FormulaStep::Constant(number), []) }
            / name:name() !"(" { BoostFormula::new(FormulaStep::Number(state.formula_field(name, Number)), []) }
            / "(" _ inner:argument(depth) ")" _ { inner }
            / "-" _ check_depth(depth) inner:operand(depth + 1) {
                BoostFormula::new(FormulaStep::Unary(UnaryOperator::Negate), [inner])
            }
            / word("if") "(" _ condition:disjunction(depth) "," _ branches:two_arguments(depth) ")" _ {
                BoostFormula::new(FormulaStep::If(combine_conjuncts(&condition)), branches)
            }
            / operator:unary_function() "(" _ inner:argument(depth) ")" _ {
                BoostFormula::new(FormulaStep::Unary(operator), [inner])
            }
            / operator:(word("min") { BinaryOperator::Min } / word("max") { BinaryOperator::Max })
              "(" _ first:argument(depth) rest:("," _ next:argument(depth) { (operator, next) })+ ")" _ {
                first.chain(rest)
            }
            / word("default") "(" _ arguments:two_arguments(depth) ")" _ {
                state.fields_with_default.borrow_mut().extend(arguments[0].numeric_fields().cloned());
                BoostFormula::new(FormulaStep::Binary(BinaryOperator::Default), arguments)
            }
            / word("decay") "(" _ age:age() "," _ ms:positive(<duration()>) ")" _ {
                constant_decay(age, ms / MS_PER_DAY)
            }
            / word("decay") "(" _ distance:distance() "," _ km:positive(<kilometres()>) ")" _ {
                constant_decay(distance, km)
            }
            / operator:(word("decay") { BinaryOperator::Decay } / word("pow") { BinaryOperator::Power })
              "(" _ arguments:two_arguments(depth) ")" _ { BoostFormula::new(FormulaStep::Binary(operator), arguments) }
            / measure:(age() / distance()) { BoostFormula::new(measure, []) }

        rule argument(depth: usize) -> BoostFormula = check_depth(depth) inner:sum(depth + 1) { inner }

        rule two_arguments(depth: usize) -> [BoostFormula; 2]
            = first:argument(depth) "," _ second:argument(depth) { [first, second] }

        rule unary_function() -> UnaryOperator
            = word("log") { UnaryOperator::Log }
            / word("sqrt") { UnaryOperator::Sqrt }
            / word("abs") { UnaryOperator::Abs }

        rule age() -> FormulaStep
            = word("age") "(" _ name:name() ")" _ { FormulaStep::Age(state.formula_field(name, Time)) }

        rule distance() -> FormulaStep
            = word("distance") "(" _ from:location() "," _ to:location() ")" _ { FormulaStep::Distance([from, to]) }

        rule location() -> ItemField
            = name:name() { state.formula_field(name, Place) }
            / place:place() { ItemField::Literal(format!("{},{}", place[0], place[1])) }

        rule positive(amount: rule<f64>) -> f64
            = value:amount() {? (value > 0.0).then_some(value).ok_or("an amount above 0 before this") }

        rule word(keyword: &'static str)
            = quiet!{ found:$([c if is_name_char(c)]+) _ {? found.eq_ignore_ascii_case(keyword).then_some(()).ok_or("") } }
            / expected!(keyword)

        rule _ = quiet!{ [c if c.is_whitespace()]* }
    }
}

#[cfg(test)]
mod tests;
