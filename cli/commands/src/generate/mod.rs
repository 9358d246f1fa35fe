//! Generates synthetic datasets. The same settings and seed give the same bytes on every machine, and memory use grows
//! only with the number of items.
//!
//! Item popularity follows the Zipf-Mandelbrot law (Mandelbrot 1953; `weight(rank) = 1 / (rank + q)`), and items belong
//! to latent clusters. Each user has a few favorite clusters, a heavy-tailed activity level and demographic attributes.
//! Events are grouped into sessions.
//!
//! The output depends only on integer arithmetic, the four basic floating-point operations and square roots. IEEE 754
//! defines their results exactly, whereas `powf` and `ln` differ between C libraries. Every user and item has its own
//! ChaCha8 stream, so the order of generation does not matter.
//!
//! | module | contents |
//! |---|---|
//! | [`dataset`] | the settings, the catalog and the users |
//! | [`events`] | the sequence of events |
//! | [`event_writer`] | events as JSON Lines or CSV |
//! | [`rng`] | independent random streams |
//! | [`words`] | titles, categories and demographic values |

pub mod dataset;
pub mod event_writer;
pub mod events;
pub mod rng;
pub mod words;
