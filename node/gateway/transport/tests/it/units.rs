//! Tests of single functions of the handlers and the transport, whose crates have no test programs of their own.

mod collector;
mod conditional_write;
mod currencies;
mod event_mappings;
mod json_body;
mod origin;
mod quality;
mod request_options;
mod short_deadline;
mod unused_input;
