//! Tests of showings and their counts.
