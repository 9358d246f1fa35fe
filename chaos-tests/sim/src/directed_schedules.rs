//! Hand-written fault schedules for bugs that need several faults in a specific order, which random schedules rarely
//! produce. The seed varies only their timing and targets.

use crate::fault_space::FaultTheme;
use crate::rng::SimRng;
use crate::run::CHAOS_MS;
use crate::topology::SimTopology;
use docent_trial::fault::Fault;
use docent_trial::schedule::{FaultStep, FaultTrigger, MovePhase};
use docent_trial::target::FaultTarget;
use docent_trial::{GroupName, MemberName};

/// Returns the directed schedule of a theme, or `None` if the theme's schedules are generated at random.
pub fn steps_for_theme(theme: FaultTheme, seed: u64, shape: &SimTopology) -> Option<Vec<FaultStep>> {
    let mut chance = SimRng::for_purpose(seed, "plot");
    Some(match theme {
        FaultTheme::Blackout => blackout(&mut chance),
        FaultTheme::LateSyncs => late_syncs(&mut chance, shape),
        FaultTheme::EmptyCoordinators => empty_coordinators(&mut chance),
        FaultTheme::OldCopies => stale_data_dirs(&mut chance, shape),
        FaultTheme::DeadTargets => dead_targets(&mut chance, shape),
        FaultTheme::SlowLine => slow_link(&mut chance, shape),
        _ => return None,
    })
}

fn random_node(rng: &mut SimRng, shape: &SimTopology) -> u32 {
    1 + rng.below(u64::from(shape.nodes)) as u32
}

/// Cuts the power of all members at the same instant, two or three times.
fn blackout(rng: &mut SimRng) -> Vec<FaultStep> {
    let rounds = 2 + rng.below(2);
    let share = CHAOS_MS / rounds;
    let steps = (0..rounds).map(|round| {
        let at = round * share + 500 + rng.below(share / 3);
        FaultStep::with_duration(at, 100 + rng.below(600), Fault::PowerLoss(FaultTarget::All))
    });
    steps.collect()
}

/// Repeatedly kills a node with slow syncs, which may have applied committed entries that its own log has not synced
/// yet.
fn late_syncs(rng: &mut SimRng, shape: &SimTopology) -> Vec<FaultStep> {
    let victim: FaultTarget = MemberName::node(random_node(rng, shape)).into();
    let ms = 40 + rng.below(80) as u32;
    let mut steps = vec![FaultStep::with_duration(300, 11_000, Fault::SlowSync { on: victim.clone(), ms })];
    steps.extend((0..4).map(|round| {
        let at = 1_500 + round * 2_500 + rng.below(800);
        FaultStep::with_duration(at, 100 + rng.below(300), Fault::Kill(victim.clone()))
    }));
    steps
}

/// Keeps one coordinator down while the others commit entries, then kills the leader, wipes the other follower, and
/// restarts the coordinator that missed the entries.
fn empty_coordinators(rng: &mut SimRng) -> Vec<FaultStep> {
    let leader_dies = 4_500 + rng.below(1_500);
    let wiped = leader_dies + 50 + rng.below(150);
    let back = wiped + 100 + rng.below(300);
    let missed = 200 + rng.below(300);
    vec![
        FaultStep::with_duration(missed, back - missed, Fault::Kill(FaultTarget::CoordinatorFollower)),
        FaultStep::with_duration(leader_dies, 5_500, Fault::Kill(FaultTarget::CoordinatorLeader)),
        FaultStep::starting_at(wiped, Fault::Wipe(FaultTarget::CoordinatorFollower)),
    ]
}

/// Restarts a member from a copy of its data directory that is a few seconds old. Once it has had time to catch up,
/// kills another node temporarily.
fn stale_data_dirs(rng: &mut SimRng, shape: &SimTopology) -> Vec<FaultStep> {
    let first = random_node(rng, shape);
    let other = first % shape.nodes + 1;
    let victim =
        if rng.with_probability_percent(75) { MemberName::node(first) } else { MemberName::coordinator(first) };
    let at = 300 + rng.below(1_000);
    let old_ms = 2_000 + rng.below(3_000);
    vec![
        FaultStep::with_duration(at, old_ms, Fault::CopyDisk(victim.into())),
        FaultStep::with_duration(9_000, 1_500 + rng.below(1_000), Fault::Kill(MemberName::node(other).into())),
    ]
}

/// Moves a replica of every shard to one node, and kills that node permanently as soon as the first move starts.
fn dead_targets(rng: &mut SimRng, shape: &SimTopology) -> Vec<FaultStep> {
    let victim: FaultTarget = MemberName::node(random_node(rng, shape)).into();
    let at = 500 + rng.below(2_000);
    let to = victim.clone();
    let moves = all_shards(shape).map(|shard| Fault::MoveShard { shard, from: FaultTarget::AllNodes, to: to.clone() });
    let dies =
        FaultStep::starting_at(at, Fault::KillPermanently(victim)).with_trigger(FaultTrigger::Move(MovePhase::Begun));
    moves.map(|fault| FaultStep::starting_at(at, fault)).chain([dies]).collect()
}

/// Moves replicas to the node behind the slow link late in the run, so that each must fetch its shard's whole log over
/// that link.
fn slow_link(rng: &mut SimRng, shape: &SimTopology) -> Vec<FaultStep> {
    let (victim, _) = shape.slow_link.unwrap_or((MemberName::node(1), 0));
    let at = 10_000 + rng.below(1_500);
    let moves =
        all_shards(shape).map(|shard| Fault::MoveShard { shard, from: FaultTarget::AllNodes, to: victim.into() });
    moves.map(|fault| FaultStep::starting_at(at, fault)).collect()
}

fn all_shards(shape: &SimTopology) -> impl Iterator<Item = GroupName> + use<> {
    let users = (0..shape.user_shards as u16).map(GroupName::Users);
    users.chain((0..shape.item_shards as u16).map(GroupName::Items))
}
