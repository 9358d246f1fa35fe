//! Hand-written fault schedules for bugs that need several faults in a specific order, which random schedules rarely
//! produce. The seed varies only their timing and targets.

use crate::chance::Chance;
use crate::run::CHAOS_MS;
use crate::shape::Shape;
use crate::space::Theme;
use docent_trial::fault::Fault;
use docent_trial::schedule::{MovePhase, Step, Trigger};
use docent_trial::target::Target;
use docent_trial::{Group, Member};

/// Returns the directed schedule of a theme, or `None` if the theme's schedules are generated at random.
pub fn of(theme: Theme, seed: u64, shape: &Shape) -> Option<Vec<Step>> {
    let mut chance = Chance::of(seed, "plot");
    Some(match theme {
        Theme::Blackout => blackout(&mut chance),
        Theme::LateSyncs => late_syncs(&mut chance, shape),
        Theme::EmptyCoordinators => empty_coordinators(&mut chance),
        Theme::OldCopies => old_copies(&mut chance, shape),
        Theme::DeadTargets => dead_targets(&mut chance, shape),
        Theme::SlowLine => slow_line(&mut chance, shape),
        _ => return None,
    })
}

fn node(chance: &mut Chance, shape: &Shape) -> u32 {
    1 + chance.below(u64::from(shape.nodes)) as u32
}

/// Cuts the power of all members at the same instant, two or three times.
fn blackout(chance: &mut Chance) -> Vec<Step> {
    let rounds = 2 + chance.below(2);
    let share = CHAOS_MS / rounds;
    let steps = (0..rounds).map(|round| {
        let at = round * share + 500 + chance.below(share / 3);
        Step::during(at, 100 + chance.below(600), Fault::PowerLoss(Target::All))
    });
    steps.collect()
}

/// Repeatedly kills a node with slow syncs, which may have applied committed entries that its own log has not synced
/// yet.
fn late_syncs(chance: &mut Chance, shape: &Shape) -> Vec<Step> {
    let victim: Target = Member::node(node(chance, shape)).into();
    let ms = 40 + chance.below(80) as u32;
    let mut steps = vec![Step::during(300, 11_000, Fault::SlowSync { on: victim.clone(), ms })];
    steps.extend((0..4).map(|round| {
        let at = 1_500 + round * 2_500 + chance.below(800);
        Step::during(at, 100 + chance.below(300), Fault::Kill(victim.clone()))
    }));
    steps
}

/// Keeps one coordinator down while the others commit entries, then kills the leader, wipes the other follower, and
/// restarts the coordinator that missed the entries.
fn empty_coordinators(chance: &mut Chance) -> Vec<Step> {
    let leader_dies = 4_500 + chance.below(1_500);
    let wiped = leader_dies + 50 + chance.below(150);
    let back = wiped + 100 + chance.below(300);
    let missed = 200 + chance.below(300);
    vec![
        Step::during(missed, back - missed, Fault::Kill(Target::CoordinatorFollower)),
        Step::during(leader_dies, 5_500, Fault::Kill(Target::CoordinatorLeader)),
        Step::at(wiped, Fault::Wipe(Target::CoordinatorFollower)),
    ]
}

/// Restarts a member from a copy of its data directory that is a few seconds old. Once it has had time to catch up,
/// kills another node temporarily.
fn old_copies(chance: &mut Chance, shape: &Shape) -> Vec<Step> {
    let first = node(chance, shape);
    let other = first % shape.nodes + 1;
    let victim = if chance.percent(75) { Member::node(first) } else { Member::coordinator(first) };
    let (at, old_ms) = (300 + chance.below(1_000), 2_000 + chance.below(3_000));
    vec![
        Step::during(at, old_ms, Fault::CopyDisk(victim.into())),
        Step::during(9_000, 1_500 + chance.below(1_000), Fault::Kill(Member::node(other).into())),
    ]
}

/// Moves a replica of every shard to one node, and kills that node permanently as soon as the first move starts.
fn dead_targets(chance: &mut Chance, shape: &Shape) -> Vec<Step> {
    let victim: Target = Member::node(node(chance, shape)).into();
    let at = 500 + chance.below(2_000);
    let to = victim.clone();
    let moves = shards(shape).map(|shard| Fault::MoveShard { shard, from: Target::AllNodes, to: to.clone() });
    let dies = Step::at(at, Fault::KillForGood(victim)).once(Trigger::Move(MovePhase::Begun));
    moves.map(|fault| Step::at(at, fault)).chain([dies]).collect()
}

/// Moves replicas to the node behind the slow link late in the run, so that each must fetch its shard's whole log over
/// that link.
fn slow_line(chance: &mut Chance, shape: &Shape) -> Vec<Step> {
    let (victim, _) = shape.slow_line.unwrap_or((Member::node(1), 0));
    let at = 10_000 + chance.below(1_500);
    let moves = shards(shape).map(|shard| Fault::MoveShard { shard, from: Target::AllNodes, to: victim.into() });
    moves.map(|fault| Step::at(at, fault)).collect()
}

fn shards(shape: &Shape) -> impl Iterator<Item = Group> + use<> {
    let users = (0..shape.user_shards as u16).map(Group::Users);
    users.chain((0..shape.item_shards as u16).map(Group::Items))
}
