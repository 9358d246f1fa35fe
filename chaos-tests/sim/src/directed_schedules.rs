//! Hand-written fault schedules for bugs that need several faults in a specific order, which random schedules rarely
//! produce. The seed varies only their timing and targets.

use crate::disaster_schedules::DisasterPlan;
use crate::rng::SimRng;
use crate::theme::{CHAOS_MS, FaultTheme};
use crate::topology::SimTopology;
use docent_checker::fault::Fault;
use docent_checker::schedule::{FaultStep, FaultTrigger, MovePhase};
use docent_checker::target::FaultTarget;
use docent_checker::{GroupName, MemberName};

/// Returns the hand-written fault schedule of a theme, or `None` if the theme's schedules are generated at random.
pub fn steps_for_theme(theme: FaultTheme, seed: u64, topology: &SimTopology) -> Option<Vec<FaultStep>> {
    let mut rng = SimRng::for_purpose(seed, "plot");
    Some(match theme {
        FaultTheme::Blackout => blackout(&mut rng),
        FaultTheme::LateSyncs => late_syncs(&mut rng, topology),
        FaultTheme::EmptyCoordinators => empty_coordinators(&mut rng),
        FaultTheme::StaleDataDirs => stale_data_dirs(&mut rng, topology),
        FaultTheme::DeadTargets => dead_targets(&mut rng, topology),
        FaultTheme::SlowLink => slow_link(&mut rng, topology),
        FaultTheme::Disasters => DisasterPlan::for_seed(seed).steps(),
        FaultTheme::Pauses => pauses(&mut rng, topology),
        _ => return None,
    })
}

fn random_node(rng: &mut SimRng, topology: &SimTopology) -> u32 {
    1 + rng.below(u64::from(topology.nodes)) as u32
}

/// Cuts the power of all members at the same instant, two or three times.
fn blackout(rng: &mut SimRng) -> Vec<FaultStep> {
    let rounds = 2 + rng.below(2);
    let round_ms = CHAOS_MS / rounds;
    let steps = (0..rounds).map(|round| {
        let at = round * round_ms + 500 + rng.below(round_ms / 3);
        FaultStep::with_duration(at, 100 + rng.below(600), Fault::PowerLoss(FaultTarget::All))
    });
    steps.collect()
}

/// Pauses three nodes in turn, each for longer than a take-down waits for it. Slow syncs then prolong the time in
/// which it has received old messages of its leaders, but not yet applied the take-down.
fn pauses(rng: &mut SimRng, topology: &SimTopology) -> Vec<FaultStep> {
    let first = random_node(rng, topology);
    let mut steps = Vec::new();
    for round in 0..3 {
        let victim: FaultTarget = MemberName::node((first + round) % topology.nodes + 1).into();
        let at = u64::from(round) * CHAOS_MS / 3 + rng.below(300);
        steps.push(FaultStep::with_duration(at, 2_500 + rng.below(300), Fault::Pause(victim.clone())));
        steps.push(FaultStep::with_duration(at + 2_000, 1_500, Fault::SlowSync { on: victim, ms: 100 }));
    }
    steps
}

/// Repeatedly kills a node with slow syncs, which may have applied committed entries that its own log has not synced
/// yet.
fn late_syncs(rng: &mut SimRng, topology: &SimTopology) -> Vec<FaultStep> {
    let victim: FaultTarget = MemberName::node(random_node(rng, topology)).into();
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
    let leader_killed_ms = 4_500 + rng.below(1_500);
    let follower_wiped_ms = leader_killed_ms + 50 + rng.below(150);
    let follower_restarted_ms = follower_wiped_ms + 100 + rng.below(300);
    let follower_killed_ms = 200 + rng.below(300);
    vec![
        FaultStep::with_duration(
            follower_killed_ms,
            follower_restarted_ms - follower_killed_ms,
            Fault::Kill(FaultTarget::CoordinatorFollower),
        ),
        FaultStep::with_duration(leader_killed_ms, 5_500, Fault::Kill(FaultTarget::CoordinatorLeader)),
        FaultStep::starting_at(follower_wiped_ms, Fault::Wipe(FaultTarget::CoordinatorFollower)),
    ]
}

/// Restarts a member from a copy of its data directory that is a few seconds old. Once it has had time to catch up,
/// kills another node temporarily.
fn stale_data_dirs(rng: &mut SimRng, topology: &SimTopology) -> Vec<FaultStep> {
    let first = random_node(rng, topology);
    let other = first % topology.nodes + 1;
    let victim =
        if rng.with_probability_percent(75) { MemberName::node(first) } else { MemberName::coordinator(first) };
    let at = 300 + rng.below(1_000);
    let copy_age_ms = 2_000 + rng.below(3_000);
    vec![
        FaultStep::with_duration(at, copy_age_ms, Fault::CopyDisk(victim.into())),
        FaultStep::with_duration(9_000, 1_500 + rng.below(1_000), Fault::Kill(MemberName::node(other).into())),
    ]
}

/// Moves a replica of every shard to one node, and kills that node permanently as soon as the first move starts.
fn dead_targets(rng: &mut SimRng, topology: &SimTopology) -> Vec<FaultStep> {
    let victim: FaultTarget = MemberName::node(random_node(rng, topology)).into();
    let at = 500 + rng.below(2_000);
    let to = victim.clone();
    let moves =
        all_shards(topology).map(|shard| Fault::MoveShard { shard, from: FaultTarget::AllNodes, to: to.clone() });
    let kill =
        FaultStep::starting_at(at, Fault::KillPermanently(victim)).with_trigger(FaultTrigger::Move(MovePhase::Begun));
    moves.map(|fault| FaultStep::starting_at(at, fault)).chain([kill]).collect()
}

/// Moves replicas to the node behind the slow link late in the run, so that each must fetch its shard's whole log over
/// that link.
fn slow_link(rng: &mut SimRng, topology: &SimTopology) -> Vec<FaultStep> {
    let (victim, _) = topology.slow_link.unwrap_or((MemberName::node(1), 0));
    let at = 10_000 + rng.below(1_500);
    let moves =
        all_shards(topology).map(|shard| Fault::MoveShard { shard, from: FaultTarget::AllNodes, to: victim.into() });
    moves.map(|fault| FaultStep::starting_at(at, fault)).collect()
}

fn all_shards(topology: &SimTopology) -> impl Iterator<Item = GroupName> + use<> {
    let users = (0..topology.user_shards as u16).map(GroupName::Users);
    users.chain((0..topology.item_shards as u16).map(GroupName::Items))
}
