//! Checks a few runs of more than a year. `docent-sim calendar` runs further seeds.

use std::process::Command;

fn assert_run_passes(arguments: &[&str]) {
    let output = Command::new(super::program()).arg("calendar").args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn through_400_days_of_faults_the_model_is_current_or_reported_and_nothing_is_deleted_early() {
    assert_run_passes(&["--seed", "1", "--count", "2"]);
}

#[test]
fn a_quiet_year_without_sales_at_weekends_raises_no_problem() {
    assert_run_passes(&["--seed", "1", "--quiet-weeks", "2"]);
}
