//! Tests of the click model.
