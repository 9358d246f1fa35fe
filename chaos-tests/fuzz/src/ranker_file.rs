//! Fuzzes the parsers of LightGBM's and XGBoost's model files, and scores rows with each model that they accept.

use docent_model::tree_ensemble::TreeEnsemble;

const VALUES: [f32; 7] = [0.0, f32::NAN, 1.0, -0.5, f32::INFINITY, 0.25, f32::MIN];

pub(crate) fn run(input: &[u8]) {
    let Ok(model) = TreeEnsemble::parse(input) else { return };
    let reversed_names: Vec<String> = model.feature_names().iter().rev().cloned().collect();
    let reversed = model.bind(&reversed_names).expect("a model has its own features");
    assert!(reversed.is_valid());
    for offset in 0..VALUES.len() {
        let mut row: Vec<f32> = VALUES.into_iter().cycle().skip(offset).take(reversed_names.len()).collect();
        let scores = model.predict(&row);
        let mut contributions = vec![0.0; row.len()];
        model.add_contributions(&row, &mut contributions);
        assert!(scores.iter().chain(&contributions).all(|value| value.is_finite()));
        row.reverse();
        assert_eq!(reversed.predict(&row), scores, "the order of the columns must not matter");
    }
}
