//! The guard of the format's number (decision 0012): a digest of every layout that is stored or sent between members.

use docent_coordinator::catalog::{Answer, Command, Outcome, State};
use docent_families::graph::History;
use docent_proto::internal::{coordinator, shard};
use docent_serving::family::Kept;
use docent_shard::item_import::{FieldName, FieldValue, PriorState, UndoRecord};
use docent_shard::record::{DeletedRecord, ErasedRecord, EventRecord, ItemRecord, UserRecord};
use docent_steering::cursor::Cursor;
use docent_steering::field::Field;
use docent_steering::filter::{Order, Postfix, Selection, Test};
use docent_types::catalog::{JobState, ModelState};
use docent_types::codec::VERSION;
use docent_types::command::{ItemCommand, ItemOutcome, RestoreOutcome, UserCommand, UserOutcome, Which};
use docent_types::event::EventOutcome;
use docent_types::health::Trouble;
use docent_types::item::ItemState;
use docent_types::merge::{MergeActivity, MergeState, MergeStep, VisitorState};
use docent_types::placement::{Cause, NodeState, PlacementChange};
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::feature::{Measure, Scope};
use docent_types::schema::{Hides, Meaning};
use docent_types::study::Values;
use docent_types::training::{Split, Value};
use docent_types::user::User;
use docent_types::{Keyspace, Kind};
use serde::Deserialize;
use serde_reflection::{Tracer, TracerConfig};

/// The number, and the digest of its layouts.
const KNOWN: (u8, &str) = (25, "169f5ed08d94713c");

/// The layout of a type and of all that it holds.
fn layout<T: Deserialize<'static>>() -> String {
    // The shortest text that every id accepts.
    let config = TracerConfig::default()
        .is_human_readable(false)
        .default_string_value("a".to_owned())
        .default_borrowed_str_value("a");
    let mut tracer = Tracer::new(config);
    // Enums that others hold have to be traced before them; a new one that lacks here is named by the failure below.
    macro_rules! inner {
        ($($inner:ty),+) => { $(tracer.trace_simple_type::<$inner>().expect(stringify!($inner));)+ };
    }
    inner!(
        Keyspace,
        Kind,
        NodeState,
        Cause,
        PlacementChange,
        JobState,
        ModelState,
        Split,
        Values,
        EventOutcome,
        RestoreOutcome,
        Trouble,
        Which,
        AttributeType,
        Hides,
        Scope,
        Measure,
        Meaning
    );
    inner!(MergeStep, VisitorState, shard::SnapshotStep);
    inner!(Value, UserCommand, UserOutcome, ItemCommand, ItemOutcome, Answer);
    inner!(
        coordinator::Condition,
        coordinator::JobUpdate,
        shard::Standing,
        shard::ExportWhat,
        shard::Wanted,
        shard::What
    );
    inner!(FieldName, FieldValue, PriorState);
    inner!(Kept, Field, Order, Test, Postfix);
    let name = std::any::type_name::<T>();
    let (root, _) = tracer.trace_simple_type::<T>().unwrap_or_else(|error| panic!("{name}: {error}"));
    format!("{root:?} {:?}\n", tracer.registry().unwrap_or_else(|error| panic!("{name}: {error:?}")))
}

#[test]
fn layouts_change_with_the_number() {
    let layouts = [
        // The coordinators' log, its answers and its snapshots, which hold what everybody watches.
        layout::<Command>(),
        layout::<Outcome>(),
        layout::<State>(),
        // The shards' logs and records.
        layout::<UserCommand>(),
        layout::<UserOutcome>(),
        layout::<ItemCommand>(),
        layout::<ItemOutcome>(),
        layout::<UserRecord>(),
        layout::<EventRecord<'static>>(),
        layout::<ItemRecord>(),
        layout::<ErasedRecord>(),
        layout::<DeletedRecord>(),
        layout::<UndoRecord>(),
        layout::<(MergeActivity, MergeState)>(),
        layout::<(docent_shard::served::Window, docent_types::served::Followed, docent_types::outcomes::Outcomes)>(),
        // Messages. Of a shard's answers the parts alone: they hold several kinds of `Result`, which the tracer takes for one.
        layout::<coordinator::Request>(),
        layout::<coordinator::Response>(),
        layout::<shard::Request>(),
        layout::<(User, shard::UserState, shard::ShardHits, ItemState, shard::ReplicaLog, shard::Standing)>(),
        // What queries and questions are made of, which messages have as bytes.
        layout::<(Vec<f32>, History)>(),
        layout::<Kept>(),
        layout::<(Selection, Cursor, shard::Folded, shard::Traits)>(),
        layout::<shard::Export>(),
        layout::<shard::ExportPage>(),
    ];
    let digest = blake3::hash(layouts.concat().as_bytes()).to_hex();
    assert_eq!(
        (VERSION, &digest[..16]),
        KNOWN,
        "a stored or sent layout changed: raise VERSION in cluster/types/src/codec.rs, and put the number and the new digest here"
    );
}
