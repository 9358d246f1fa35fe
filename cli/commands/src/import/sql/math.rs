//! The mathematical functions of SQLite's dialect (<https://sqlite.org/lang_mathfunc.html>).
//!
//! SQLite's own need a compile-time option, which only an environment variable can set, and `cargo install` would lack
//! it. As in SQLite, a result is `NULL` if an argument is no number or lies outside the function's domain.

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{Value, ValueRef};

type UnaryFunction = fn(f64) -> f64;
type BinaryFunction = fn(f64, f64) -> f64;

/// These return an integer unchanged, because a float could not hold all its digits.
const ROUNDING_FUNCTIONS: [(&str, UnaryFunction); 4] =
    [("ceil", f64::ceil), ("ceiling", f64::ceil), ("floor", f64::floor), ("trunc", f64::trunc)];

const UNARY_FUNCTIONS: [(&str, UnaryFunction); 20] = [
    ("acos", f64::acos),
    ("acosh", f64::acosh),
    ("asin", f64::asin),
    ("asinh", f64::asinh),
    ("atan", f64::atan),
    ("atanh", f64::atanh),
    ("cos", f64::cos),
    ("cosh", f64::cosh),
    ("degrees", f64::to_degrees),
    ("exp", f64::exp),
    ("ln", |x| if_positive(x).ln()),
    ("log", |x| if_positive(x).log10()),
    ("log10", |x| if_positive(x).log10()),
    ("log2", |x| if_positive(x).log2()),
    ("radians", f64::to_radians),
    ("sin", f64::sin),
    ("sinh", f64::sinh),
    ("sqrt", f64::sqrt),
    ("tan", f64::tan),
    ("tanh", f64::tanh),
];

const BINARY_FUNCTIONS: [(&str, BinaryFunction); 5] = [
    ("atan2", f64::atan2),
    ("log", |base, x| if_positive(x).ln() / if_positive(base.ln())),
    ("mod", |x, y| x % y),
    ("pow", f64::powf),
    ("power", f64::powf),
];

/// Returns `x` if it is above 0, and otherwise NaN, which SQLite turns into `NULL`.
fn if_positive(x: f64) -> f64 {
    if x > 0.0 { x } else { f64::NAN }
}

/// Returns an argument as a number, or NaN if it is none.
fn number(call: &Context<'_>, index: usize) -> f64 {
    match call.get_raw(index) {
        ValueRef::Integer(value) => value as f64,
        ValueRef::Real(value) => value,
        text => parse(text).filter(|value: &f64| value.is_finite()).unwrap_or(f64::NAN),
    }
}

fn parse<T: std::str::FromStr>(text: ValueRef<'_>) -> Option<T> {
    text.as_str().ok()?.trim_ascii().parse().ok()
}

/// Makes the functions available to the queries of a connection, and to the views of its databases.
pub(super) fn register_functions(connection: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("pi", 0, flags, |_| Ok(std::f64::consts::PI))?;
    for (name, function) in ROUNDING_FUNCTIONS {
        connection.create_scalar_function(name, 1, flags, move |call| {
            let argument = call.get_raw(0);
            let integer = argument.as_i64().ok().or_else(|| parse(argument));
            Ok(integer.map_or_else(|| Value::Real(function(number(call, 0))), Value::Integer))
        })?;
    }
    for (name, function) in UNARY_FUNCTIONS {
        connection.create_scalar_function(name, 1, flags, move |call| Ok(function(number(call, 0))))?;
    }
    for (name, function) in BINARY_FUNCTIONS {
        connection.create_scalar_function(name, 2, flags, move |call| {
            let [x, y] = [number(call, 0), number(call, 1)];
            // Otherwise `pow(NULL, 0)` would be 1.
            Ok((!x.is_nan() && !y.is_nan()).then(|| function(x, y)))
        })?;
    }
    Ok(())
}
