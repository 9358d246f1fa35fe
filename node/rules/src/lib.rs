//! Business rules: filters, boosts, pins, reserves and caps, with which a product team controls the contents of a list.
//!
//! The crate does no I/O. `docent-pipeline` uses it to compile a request's rules and to fill a page, and
//! `docent-serving` to evaluate filters inside a shard's scan.
//!
//! | module | contents |
//! |---|---|
//! | [`field`] | the properties of an item that rules can name |
//! | [`filter`] | compiled filters and their evaluation |
//! | [`grammar`] | the parser of filters and formulas |
//! | [`words`], [`text_folding`] | the words of titles, without differences of case and accents |
//! | [`value_kinds`] | warnings about comparisons with values of another type |
//! | [`rules`] | a request's rules, merged with its scenario's and compiled |
//! | [`references`] | rules that name the user's attributes, the user's history or the viewed item |
//! | `conditions` | rules that apply only in a period, or to some requests |
//! | `products` | rules that name a product instead of its variants |
//! | [`formula`] | boosts whose factor is computed for each item |
//! | [`page`] | the filling of a page under pins and caps |
//! | [`reserve`] | the positions of a page that are reserved for a filter |
//! | [`cursor`] | the state that a client carries from page to page |

mod conditions;
pub mod cursor;
pub mod field;
pub mod filter;
pub mod formula;
pub mod grammar;
pub mod page;
mod products;
pub mod references;
pub mod reserve;
pub mod rules;
pub mod text_folding;
pub mod value_kinds;
pub mod words;
