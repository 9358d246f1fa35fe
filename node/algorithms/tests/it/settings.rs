//! The algorithms' settings and global parts.
use crate::fixture::{
    ALGORITHMS, PLANS, TestDataset, TrainingFixture, algorithm_registry, blend_plan, hybrid_plan, parse_settings,
};
use docent_train::WorkerAssignment;
use docent_types::codec;
use docent_types::training::{DatasetSize, RawSettings, TrainSettings};
use proptest::prelude::*;

fn settings(text: &str) -> TrainSettings {
    algorithm_registry().parse_settings(parse_settings(text)).unwrap()
}

/// Invalid settings, each after the key that its error must name.
const REJECTED: &[(&str, &str)] = &[
    ("dim", "dim=0"),
    ("epochs", "epochs=0"),
    ("unobserved_weight", "unobserved_weight=NaN"),
    ("regularization", "regularization=-1.0"),
    ("holdout", "holdout=0.6"),
    ("split", "split=fair"),
    ("power", "algorithm=graph power=0.0"),
    ("user_exponent", "algorithm=graph user_exponent=NaN"),
    ("neighbours", "algorithm=graph neighbours=10001"),
    ("dim", "algorithm=graph dim=64"),
    ("temperature", "algorithm=softmax temperature=0.0"),
    ("folds", "algorithm=softmax folds=1"),
    ("uniform_share", "algorithm=softmax uniform_share=0.0"),
    ("power", "algorithm=softmax power=1.0"),
    ("hidden", "algorithm=softmax hidden=16"),
    ("hidden", "algorithm=sequence hidden=8"),
    ("dim", "algorithm=sequence dim=20"),
    ("sequence_length", "algorithm=sequence sequence_length=0"),
    ("dropout", "algorithm=sequence dropout=1"),
    ("dense_learning_rate", "algorithm=sequence dense_learning_rate=0.0"),
    ("neighbours", "algorithm=ials neighbours=64"),
    ("blend_with", "algorithm=ials blend_with=ials"),
    ("blend_with", "algorithm=blend blend_with=graph"),
    ("batch", "algorithm=blend batch=4096"),
    ("power", "algorithm=blend power=9.0"),
    ("dim", "algorithm=blend dim=0"),
    ("holdout", "algorithm=blend holdout=0.0"),
    ("popularity_bias", "algorithm=softmax popularity_bias=2.5"),
    ("popularity_bias", "algorithm=ials popularity_bias=0.5"),
    ("dim", "algorithm=softmax popularity_bias=0.5 dim=512"),
    ("popularity_exponent", "algorithm=ials popularity_exponent=1.5"),
    ("popularity_exponent", "algorithm=graph popularity_exponent=0.5"),
    ("row_precision", "algorithm=ials row_precision=f8"),
    ("row_precision", "algorithm=graph row_precision=bf16"),
    ("loss", "algorithm=softmax loss=hinge"),
    ("loss", "algorithm=ials loss=bpr"),
    ("warm_epochs", "algorithm=ials warm_epochs=1001"),
    ("warm_epochs", "algorithm=ials warm_epochs=1 refit=false"),
    ("warm_epochs", "algorithm=softmax warm_epochs=1"),
    ("warm_epochs", "algorithm=blend warm_epochs=1"),
    ("warm_from", "algorithm=ials warm_from=1"),
    ("warm_from", "warm_from=1"),
    ("full_run_hours", "full_run_hours=1"),
    ("full_run_hours", "incremental=true full_run_hours=0"),
    ("incremental", "incremental=true refit=false"),
    ("incremental", "algorithm=ials incremental=true"),
    ("staleness", "algorithm=softmax staleness=17"),
    ("staleness", "algorithm=sequence staleness=1"),
    ("staleness", "algorithm=graph staleness=1"),
    ("min_positives", "algorithm=ials min_positives=0"),
    ("items_max", "algorithm=blend items_max=0"),
    ("history_max", "algorithm=graph history_max=0"),
    ("idf_power", "algorithm=graph idf_power=-1.0"),
    ("idf_power", "algorithm=softmax idf_power=2.0"),
    ("item_norm", "algorithm=blend item_norm=l2"),
    ("item_norm", "algorithm=ials item_norm=weights"),
    ("length_share", "algorithm=graph length_share=0.5"),
    ("length_share", "algorithm=graph item_norm=length length_share=1.5"),
    ("algorithm", "algorithm=magic"),
    ("regularization", "regularization=1e308"),
    ("regularization", "regularization=1e-60"),
    ("unobserved_weight", "unobserved_weight=1e-60"),
    ("popularity_bias", "algorithm=softmax popularity_bias=NaN"),
    ("dim", "dim=8.5"),
    ("dim", "dim=many"),
    ("depth", "depth=3"),
    ("warm_epochs", "warm_epochs=0"),
];

#[test]
fn invalid_settings_are_rejected_with_their_key() {
    for (field, text) in REJECTED {
        assert_eq!(
            algorithm_registry().parse_settings(parse_settings(text)).unwrap_err().field.as_deref(),
            Some(*field),
            "{text}"
        );
    }
}

#[test]
fn the_first_suitable_algorithm_is_the_default() {
    let names = ["", "blend_with=ials", "holdout=0", "warm_epochs=2"].map(|text| settings(text).algorithm.title);
    assert_eq!(names, ["hybrid", "blend of graph and ials", "ials", "ials"]);
}

/// A single command-line flag parses the key for all algorithms.
#[test]
fn a_key_has_one_type_in_all_algorithms() {
    let keys = algorithm_registry().keys();
    for row in ALGORITHMS.iter().flat_map(|algorithm| algorithm.tables()).copied().flatten() {
        let (first, ..) = keys.iter().find(|(first, ..)| first.key == row.key).unwrap();
        assert_eq!(first.range.parse("1"), row.range.parse("1"), "{}", row.key);
    }
}

#[test]
fn settings_round_trip_through_raw_settings_and_their_encoding() {
    let plain = ALGORITHMS.iter().map(|algorithm| settings(&format!("algorithm={}", algorithm.name())));
    let others = [
        "algorithm=graph split=random seed=7 idf_power=2 item_norm=length",
        "warm_epochs=2 warm_from=7 min_positives=5 items_max=1000 row_precision=f32",
        "algorithm=softmax staleness=3 loss=bpr",
        "blend_with=softmax popularity_bias=0.5 item_norm=length",
        "algorithm=sequence hidden=32",
    ];
    for settings in plain.chain(others.map(settings)) {
        assert_eq!(algorithm_registry().parse_settings(RawSettings::from(&settings)).unwrap(), settings);
        assert_eq!(codec::decode::<TrainSettings>("settings", &codec::encode(&settings)).unwrap(), settings);
    }
}

/// Returns the unobserved weight and the regularization for a dataset of this size, and checks that they are valid.
fn derived_settings(text: &str, [users, items, positives]: [u64; 3]) -> [f64; 2] {
    let mut settings = algorithm_registry().resolve_algorithm(settings(text), false).unwrap();
    assert!(settings.algorithm.is_unresolved());
    algorithm_registry()
        .resolve_data_dependent(&mut settings.algorithm, DatasetSize { users, items, positives })
        .unwrap();
    assert!(!settings.algorithm.is_unresolved());
    algorithm_registry().parse_settings((&settings).into()).unwrap();
    ["unobserved_weight", "regularization"].map(|key| settings.algorithm.get(key).unwrap())
}

#[test]
fn explicit_settings_are_kept_and_the_others_are_derived_from_the_dataset_size() {
    // gowalla, ml-latest-small, foursquare-nyc.
    assert_eq!(derived_settings("", [29_858, 40_980, 728_432]), [0.00893, 0.003]);
    assert_eq!(derived_settings("", [610, 8_200, 80_000]), [0.24, 0.003]);
    assert_eq!(derived_settings("", [1_083, 9_163, 28_068]), [0.0424, 0.0222]);
    assert_eq!(derived_settings("regularization=0.5", [610, 8_200, 80_000]), [0.24, 0.5]);
    for size in [[0, 0, 0], [1, 1, 1], [4, 5, 16], [u64::MAX, u64::MAX, 1], [1, u64::MAX, u64::MAX]] {
        derived_settings("", size);
    }
}

#[test]
fn default_budgets_grow_with_large_data() {
    for (given, positives, expected) in [
        ("", 100, [200, 8_192]),
        ("", 5_000_000, [200, 8_192]),
        ("", 20_000_000, [400, 16_384]),
        ("", 2_000_000_000, [4_000, 32_768]),
        ("sequence_budget=0 replay_points=64", 20_000_000, [0, 64]),
    ] {
        let mut algorithm = settings(given).algorithm;
        let size = DatasetSize { users: 100_000, items: 100_000, positives };
        algorithm_registry().resolve_data_dependent(&mut algorithm, size).unwrap();
        let budgets = ["sequence_budget", "replay_points"].map(|key| algorithm.get::<u32>(key).unwrap());
        assert_eq!(budgets, expected, "{positives} positives");
    }
}

/// A job keeps the split that it made to count its data.
#[tokio::test]
async fn users_are_split_alike_before_and_after_the_budgets_are_known() {
    let data = TestDataset::planted(400, 120).cyclic();
    let mut plan = hybrid_plan(WorkerAssignment::single_node(1));
    let expected = TrainingFixture::healthy(1, &data).count_dataset(&plan).await.unwrap();
    plan.settings.algorithm.values.remove("replay_points");
    assert_eq!(TrainingFixture::healthy(1, &data).count_dataset(&plan).await.unwrap(), expected);
}

#[test]
fn id_only_data_gets_the_blend_unless_the_hybrid_was_requested() {
    for (given, is_id_only, algorithm) in [
        ("dim=8 refit=false", true, "blend"),
        ("incremental=true full_run_hours=6", true, "blend"),
        ("dim=8", false, "hybrid"),
        ("dim=8 algorithm=hybrid", true, "hybrid"),
        ("dim=8 trees=40", true, "hybrid"),
    ] {
        let chosen = algorithm_registry().resolve_algorithm(settings(given), is_id_only).unwrap();
        let named = settings(&format!("{given} algorithm={algorithm}"));
        assert_eq!(RawSettings::from(&chosen), RawSettings::from(&named), "{given}");
        assert!(!chosen.algorithm.is_provisional);
    }
}

#[tokio::test]
async fn a_global_part_loads_only_in_its_own_algorithm_and_only_if_complete() {
    for plan in
        PLANS.into_iter().chain([blend_plan as _, hybrid_plan as _]).map(|plan| plan(WorkerAssignment::single_node(1)))
    {
        let name = plan.settings.algorithm.name.clone();
        let global = TrainingFixture::healthy(1, &TestDataset::planted(60, 30)).run(plan).await.unwrap().global;
        for algorithm in ALGORITHMS {
            assert_eq!(algorithm.load(&global).is_ok(), algorithm.name() == name, "{name} as {}", algorithm.name());
            // A graph filter's trailing settings are optional, so only the part's hash detects that they were cut off.
            let loadable_prefixes = (0..global.len()).filter(|end| algorithm.load(&global[..*end]).is_ok()).count();
            let allowed_prefixes = if name == "graph" { 2 } else { 0 };
            assert!(loadable_prefixes <= allowed_prefixes, "{name}");
        }
    }
}

proptest! {
    #[test]
    fn no_bytes_make_a_reader_panic(code in 0u8..13, noise in prop::collection::vec(any::<u8>(), 0..300)) {
        for algorithm in ALGORITHMS {
            let _ = algorithm.load(&noise);
            let _ = algorithm.load(&[b"DOCM", &[1, 1, code, 0][..], &noise].concat());
        }
    }
}

#[test]
fn a_study_does_not_take_a_negative_number_for_zero() {
    let mut settings = settings("algorithm=softmax");
    for number in [-1.0, f64::NAN] {
        let error = settings.set_number("staleness", number).unwrap_err();
        assert!(error.message.contains("0 or more"), "{error}");
    }
    settings.set_number("staleness", 0.0).unwrap();
}
