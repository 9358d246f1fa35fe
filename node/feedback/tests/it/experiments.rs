//! Runs experiments in a simulated shop whose truth is known, through the state machine, attribution and statistics.

use crate::support::{ALL_SLOTS, apply_users, event, hasher, user_id, user_shard};
use docent_feedback::EventInterpretation;
use docent_feedback::activity::UserActivity;
use docent_feedback::experiments::{CountContext, count_experiment, earlier_outcome, sample_traffic};
use docent_placement::ExperimentHasher;
use docent_placement::hash::fingerprint;
use docent_shard::InMemoryView;
use docent_types::UserId;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::experiment::results::{ArmCounts, ExperimentCounts};
use docent_types::experiment::{
    AttributionRules, CountRequest, EarlierOutcome, Enrollment, EnrollmentMerge, ExperimentId, ExperimentMetric,
};
use docent_types::merge::{MergeLink, MergeStep};
use docent_types::schema::Schema;
use docent_types::statistics::{MeanComparison, Verdict};

const EXPERIMENT: ExperimentId = ExperimentId(1);
const DAY_MS: i64 = 86_400_000;
const START_MS: i64 = 20_000 * DAY_MS;
const RUN_COUNT: usize = 20;
const NO_ROW: usize = 0;
const ROW: usize = 1;

fn rules() -> AttributionRules {
    AttributionRules {
        goal_type: None,
        is_goal_value: false,
        window_hours: 24,
        purchase_types: vec!["purchase".to_owned()],
        refund_types: vec!["refund".to_owned()],
        trust_browsers: false,
    }
}

fn apply(commands: &[UserCommand]) -> InMemoryView {
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, commands, 100);
    state
}

fn count(state: &InMemoryView) -> Vec<ArmCounts> {
    count_with(state, &Schema::default()).arms
}

fn count_with(state: &InMemoryView, schema: &Schema) -> ExperimentCounts {
    let request = CountRequest { id: EXPERIMENT, arm_count: 2, attribution: rules(), has_ended: true };
    let context = CountContext { request: &request, schema, counted_at_ms: 0, product_id: &|id| id };
    let mut counts = count_experiment(&user_shard(), state, ALL_SLOTS, context).unwrap();
    counts.cap_outliers();
    counts
}

/// One user, and what they have done so far.
struct Shopper {
    id: UserId,
    events: Vec<Event>,
}

impl Shopper {
    fn add(&mut self, event_type: &str, item: u8, value: Option<f32>, timestamp_ms: i64) -> &mut Event {
        let template = event(0, self.events.len() as u8, item, 0, value, timestamp_ms);
        self.events.push(Event { user_id: self.id.clone(), event_type: event_type.into(), ..template });
        self.events.last_mut().unwrap()
    }

    fn into_commands(self, arm: usize) -> Vec<UserCommand> {
        let enrollment = Enrollment { experiment: EXPERIMENT, arm, enrolled_ms: START_MS, ..Default::default() };
        let mut commands = vec![UserCommand::Enroll { user_id: self.id, enrollment }];
        if !self.events.is_empty() {
            commands.push(UserCommand::Append { events: self.events, received_ms: START_MS + DAY_MS });
        }
        commands
    }
}

/// Returns the next random number from 0 to 1.
fn uniform(random: &mut blake3::OutputReader) -> f32 {
    let mut bytes = [0; 2];
    random.fill(&mut bytes);
    f32::from(u16::from_le_bytes(bytes)) / 65_536.0
}

/// Simulates a day on which the row raises the chance of a purchase by the fraction `lift`. Where there is a row, four
/// purchases in five go through it. A tenth of all purchases is refunded.
fn simulate(seed: usize, user_count: usize, lift: f32) -> InMemoryView {
    let experiment_hasher = ExperimentHasher::new(&hasher(), EXPERIMENT);
    let list_id = experiment_hasher.mark(&"0".repeat(32));
    let mut commands = Vec::new();
    for number in 0..user_count {
        let name = format!("{seed}-{number}");
        let mut random = blake3::Hasher::new().update(name.as_bytes()).finalize_xof();
        let mut shopper = Shopper { id: UserId::new(name).unwrap(), events: Vec::new() };
        let arm = (experiment_hasher.user_hash(&shopper.id) % 2) as usize;
        let purchase_chance = if arm == ROW { 0.6 * (1.0 + lift) } else { 0.6 };
        if uniform(&mut random) < purchase_chance {
            if arm == ROW && uniform(&mut random) < 0.8 {
                shopper.add("click", 1, None, START_MS + 1).recommendation_id = Some(list_id.as_str().into());
            }
            let price = 20.0 + 40.0 * uniform(&mut random).powi(2);
            shopper.add("purchase", 1, Some(price), START_MS + 2);
            if uniform(&mut random) < 0.1 {
                shopper.add("refund", 1, None, START_MS + 3);
            }
        }
        commands.extend(shopper.into_commands(arm));
    }
    apply(&commands)
}

fn compare_total_revenue(arms: &[ArmCounts]) -> MeanComparison {
    MeanComparison::new(&arms[NO_ROW].total_revenue, &arms[ROW].total_revenue, 1)
}

#[test]
fn a_row_that_only_redirects_purchases_has_attributed_revenue_but_no_gain() {
    let mut winner_count = 0;
    for seed in 0..RUN_COUNT {
        let arms = count(&simulate(seed, 2_000, 0.0));
        assert!(arms[ROW].revenue.total() > 0.7 * arms[ROW].total_revenue.total(), "{arms:?}");
        assert_eq!(arms[NO_ROW].revenue.total(), 0.0);
        winner_count += usize::from(compare_total_revenue(&arms).verdict() != Verdict::Undecided);
    }
    assert!(winner_count <= RUN_COUNT / 20, "{winner_count}");
}

#[test]
fn the_interval_covers_a_gain_of_a_tenth_in_nine_runs_of_ten() {
    let mut covered_count = 0;
    let mut found_count = 0;
    for seed in 0..RUN_COUNT {
        let comparison = compare_total_revenue(&count(&simulate(seed, 8_000, 0.1)));
        covered_count += usize::from(comparison.relative_lift_interval.unwrap().contains(0.1));
        found_count += usize::from(comparison.verdict() == Verdict::Higher);
    }
    assert!(covered_count >= RUN_COUNT * 9 / 10, "{covered_count}");
    assert!(found_count >= RUN_COUNT / 2, "an interval that covers everything proves nothing: {found_count}");
}

#[test]
fn total_revenue_has_the_purchases_since_the_enrollment_less_their_own_refunds() {
    let mut shopper = Shopper { id: user_id(0), events: Vec::new() };
    shopper.add("purchase", 1, Some(500.0), START_MS - 1).session_id = Some("earlier".into());
    shopper.add("purchase", 1, Some(40.0), START_MS);
    shopper.add("refund", 1, Some(100.0), START_MS + 1).session_id = Some("earlier".into());
    shopper.add("purchase", 1, Some(7.0), START_MS + 2);
    shopper.add("refund", 1, Some(2.0), START_MS + 3);
    let arms = count(&apply(&shopper.into_commands(NO_ROW)));
    assert_eq!(arms[NO_ROW].total_revenue.total(), 45.0);
}

#[test]
fn a_sample_of_traffic_counts_what_an_experiment_does_until_the_events_are_old() {
    let state = simulate(0, 200, 0.0);
    let request = CountRequest::for_sample(rules());
    let schema = Schema::default();
    let sample_at = |counted_at_ms| {
        let context = CountContext { request: &request, schema: &schema, counted_at_ms, product_id: &|id| id };
        sample_traffic(&user_shard(), &state, ALL_SLOTS, context).unwrap().backend.arms[0]
    };
    let arms = count(&state);
    let mut expected = arms[NO_ROW];
    expected += arms[ROW];
    for metric in ExperimentMetric::ALL {
        assert_eq!(sample_at(START_MS + DAY_MS).get(metric).total(), expected.get(metric).total());
        assert_eq!(sample_at(START_MS + 30 * DAY_MS).get(metric).total(), 0.0);
    }
}

#[test]
fn a_merged_account_keeps_its_arm_and_counts_from_the_earlier_enrollment() {
    for (offset_ms, backdates_enrollments, expected) in [(-5, true, 47.0), (5, true, 7.0), (-5, false, 7.0)] {
        let mut account = Shopper { id: user_id(0), events: Vec::new() };
        account.add("purchase", 1, Some(500.0), START_MS - 9);
        account.add("purchase", 2, Some(40.0), START_MS - 1);
        account.add("purchase", 3, Some(7.0), START_MS + 1);
        let mut commands = account.into_commands(ROW);
        let link = MergeLink { visitor: user_id(1), account: user_id(0), merge_id: 1 };
        commands.push(UserCommand::Merge { link: link.clone(), step: MergeStep::Freeze });
        let profile = user_shard().user(&apply(&commands), &link.visitor).unwrap();
        let enrollments = vec![Enrollment {
            experiment: EXPERIMENT,
            arm: NO_ROW,
            enrolled_ms: START_MS + offset_ms,
            ..Default::default()
        }];
        let step = MergeStep::AcceptVisitor { profile: profile.map(Box::new), enrollments, backdates_enrollments };
        commands.push(UserCommand::Merge { link, step });
        assert_eq!(count(&apply(&commands))[ROW].total_revenue.total(), expected);
    }
}

#[test]
fn a_sale_stays_in_the_arm_that_was_randomised_whatever_is_merged_later() {
    const MINUTE_MS: i64 = 60_000;
    let list_id = ExperimentHasher::new(&hasher(), EXPERIMENT).mark(&"0".repeat(32));
    let mut account = Shopper { id: user_id(0), events: Vec::new() };
    account.add("purchase", 1, Some(1.0), START_MS + 2 * MINUTE_MS);
    let mut commands = vec![UserCommand::Append { events: account.events.clone(), received_ms: START_MS }];
    let enrollment = Enrollment { experiment: EXPERIMENT, arm: NO_ROW, enrolled_ms: START_MS, ..Default::default() };
    commands.push(UserCommand::Enroll { user_id: user_id(0), enrollment });

    let link = MergeLink { visitor: user_id(1), account: user_id(0), merge_id: 1 };
    commands.push(UserCommand::Merge { link: link.clone(), step: MergeStep::Freeze });
    let profile = user_shard().user(&apply(&commands), &link.visitor).unwrap().map(Box::new);
    let merge = Some(EnrollmentMerge { merged_ms: START_MS + 5 * MINUTE_MS, log_index: 0 });
    let enrollments = vec![Enrollment { arm: ROW, enrolled_ms: START_MS + MINUTE_MS, merge, ..enrollment }];
    let step = MergeStep::AcceptVisitor { profile, enrollments, backdates_enrollments: true };
    commands.push(UserCommand::Merge { link, step });

    // What arrives later: an old order of the account, the visit, its checkout, the clicked item, and another visit.
    account.add("purchase", 2, Some(2.0), START_MS + 1);
    account.add("click", 3, None, START_MS + 3 * MINUTE_MS).recommendation_id = Some(list_id.as_str().into());
    account.add("purchase", 4, Some(10.0), START_MS + 4 * MINUTE_MS);
    account.add("purchase", 5, Some(20.0), START_MS + 6 * MINUTE_MS);
    account.add("purchase", 3, Some(40.0), START_MS + 600 * MINUTE_MS);
    account.add("purchase", 6, Some(4.0), START_MS + 600 * MINUTE_MS);
    commands.push(UserCommand::Append { events: account.events.split_off(1), received_ms: START_MS + DAY_MS });

    let mut state = InMemoryView::default();
    for (log_index, command) in (1..).zip(commands) {
        apply_users(&mut state, log_index, &[command], 1);
    }
    let totals =
        |arm: &ArmCounts| (arm.user_count(), arm.clicks.total(), arm.revenue.total(), arm.total_revenue.total());
    assert_eq!(Vec::from_iter(count(&state).iter().map(totals)), [(1, 0.0, 0.0, 7.0), (1, 1.0, 40.0, 70.0)]);
}

#[test]
fn revenue_in_two_currencies_is_compared_only_by_a_rate() {
    let mut commands = Vec::new();
    for (arm, value, currency) in [(NO_ROW, 40.0, "EUR"), (ROW, 4_800.0, "JPY")] {
        let mut shopper = Shopper { id: user_id(arm as u8), events: Vec::new() };
        shopper.add("purchase", 1, Some(value), START_MS).context.insert("currency".into(), currency.into());
        commands.extend(shopper.into_commands(arm));
    }
    let state = apply(&commands);
    let totals = |counts: &ExperimentCounts| Vec::from_iter(counts.arms.iter().map(|arm| arm.total_revenue.total()));
    let mixed = count_with(&state, &Schema::default());
    assert!(!mixed.currencies.is_comparable());
    assert_eq!(totals(&mixed), [0.0, 0.0]);
    assert_eq!(Vec::from_iter(mixed.currencies.paid_in_arm(ROW).iter().map(|(_, paid)| paid.total)), [0, 4_800_000]);

    let exchange_rates = [("JPY".to_owned(), 0.00625)].into();
    let converted =
        count_with(&state, &Schema { currency: Some("EUR".to_owned()), exchange_rates, ..Schema::default() });
    assert!(converted.currencies.is_comparable());
    assert_eq!(totals(&converted), [40.0, 30.0]);
}

/// Returns the outcome with which a user is enrolled at the start.
fn outcome_at_start(state: &InMemoryView, user_id: &UserId) -> EarlierOutcome {
    let schema = Schema::default();
    let activity = UserActivity::read_all(&user_shard(), state, user_id, &schema).unwrap();
    earlier_outcome(
        &activity,
        &rules(),
        EventInterpretation { schema: &schema, now_ms: START_MS, products: &fingerprint },
    )
}

#[test]
fn the_earlier_outcome_has_90_days_of_clicks_and_of_purchases_less_their_refunds() {
    let mut shopper = Shopper { id: user_id(0), events: Vec::new() };
    shopper.add("purchase", 1, Some(500.0), START_MS - 91 * DAY_MS);
    shopper.add("click", 2, None, START_MS - 9).recommendation_id = Some("list".into());
    shopper.add("purchase", 2, Some(40.0), START_MS - 8);
    shopper.add("refund", 2, Some(15.0), START_MS - 7);
    shopper.add("purchase", 3, Some(7.0), START_MS - 6);
    shopper.add("purchase", 4, Some(900.0), START_MS);
    let outcome = outcome_at_start(&apply(&shopper.into_commands(ROW)), &user_id(0));
    assert_eq!((outcome.click_count, outcome.purchase_count, outcome.revenue()), (1, 2, 32.0));
}

/// Simulates regular customers, whose spending the row raises by a tenth. Half of them come as visitors, and log in far
/// more often where there is a row. That brings their account's earlier orders along.
fn simulate_logins(seed: usize) -> InMemoryView {
    let mut state = InMemoryView::default();
    let mut log_index = 1;
    let mut run = |state: &mut InMemoryView, command: UserCommand| {
        apply_users(state, log_index, &[command], 1);
        log_index += 1;
    };
    for number in 0..1_200 {
        let name = format!("{seed}-{number}");
        let mut random = blake3::Hasher::new().update(name.as_bytes()).finalize_xof();
        let arm = usize::from(uniform(&mut random) < 0.5);
        let is_visitor = uniform(&mut random) < 0.5;
        let logs_in = is_visitor && uniform(&mut random) < if arm == ROW { 0.9 } else { 0.1 };
        let habit = 20.0 + 80.0 * uniform(&mut random);
        let spending = habit * (0.9 + 0.2 * uniform(&mut random)) * if arm == ROW { 1.1 } else { 1.0 };

        let mut account = Shopper { id: UserId::new(name.as_str()).unwrap(), events: Vec::new() };
        account.add("purchase", 1, Some(habit), START_MS - DAY_MS);
        run(&mut state, UserCommand::Append { events: account.events.clone(), received_ms: START_MS });
        let first_id = if is_visitor { UserId::new(format!("visitor-{name}")).unwrap() } else { account.id.clone() };
        let earlier_outcome = outcome_at_start(&state, &first_id);
        let enrollment =
            Enrollment { experiment: EXPERIMENT, arm, enrolled_ms: START_MS, earlier_outcome, merge: None };
        run(&mut state, UserCommand::Enroll { user_id: first_id.clone(), enrollment });

        if logs_in {
            let link = MergeLink { visitor: first_id, account: account.id.clone(), merge_id: number };
            run(&mut state, UserCommand::Merge { link: link.clone(), step: MergeStep::Freeze });
            let profile = user_shard().user(&state, &link.visitor).unwrap();
            let step = MergeStep::AcceptVisitor {
                profile: profile.map(Box::new),
                enrollments: vec![enrollment],
                backdates_enrollments: true,
            };
            run(&mut state, UserCommand::Merge { link, step });
        } else {
            account.id = first_id;
        }
        let purchase = account.add("purchase", 2, Some(spending), START_MS + 1).clone();
        run(&mut state, UserCommand::Append { events: vec![purchase], received_ms: START_MS + 1 });
    }
    state
}

#[test]
fn the_adjusted_interval_covers_a_gain_of_a_tenth_although_one_arm_makes_visitors_log_in() {
    let mut covered_count = 0;
    for seed in 0..RUN_COUNT {
        let arms = count(&simulate_logins(seed));
        assert_eq!(arms[NO_ROW].user_count() + arms[ROW].user_count(), 1_200);
        assert!(arms[ROW].total_revenue.unexplained_share() < 0.6, "{arms:?}");
        covered_count += usize::from(compare_total_revenue(&arms).relative_lift_interval.unwrap().contains(0.1));
    }
    assert!(covered_count >= RUN_COUNT * 9 / 10, "{covered_count}");
}
