//! Tests that every fault round-trips through its text format, and that invalid text gives a descriptive error.

use super::*;
use crate::schedule::{FaultSchedule, FaultStep, FaultTrigger, MovePhase};
use proptest::prelude::*;

fn group() -> impl Strategy<Value = GroupName> {
    prop_oneof![
        any::<u16>().prop_map(GroupName::Users),
        any::<u16>().prop_map(GroupName::Items),
        Just(GroupName::Metadata)
    ]
}

fn member() -> impl Strategy<Value = MemberName> {
    (any::<bool>(), 1..100u32)
        .prop_map(|(is_node, number)| if is_node { MemberName::node(number) } else { MemberName::coordinator(number) })
}

fn target() -> impl Strategy<Value = FaultTarget> {
    let single = prop_oneof![
        member().prop_map(FaultTarget::Member),
        group().prop_map(FaultTarget::LeaderOf),
        group().prop_map(FaultTarget::FollowerOf),
        group().prop_map(FaultTarget::MajorityOf),
        any::<u32>().prop_map(FaultTarget::Random),
        "[a-zA-Z0-9_-]{1,20}".prop_map(FaultTarget::Zone),
        Just(FaultTarget::MostLeaders),
        Just(FaultTarget::Follower),
        Just(FaultTarget::CoordinatorLeader),
        Just(FaultTarget::CoordinatorFollower),
        Just(FaultTarget::CoordinatorMajority),
        Just(FaultTarget::MoveSource),
        Just(FaultTarget::MoveTarget),
        Just(FaultTarget::TrainingDriver),
        Just(FaultTarget::All),
        Just(FaultTarget::AllNodes),
        Just(FaultTarget::AllCoordinators),
        Just(FaultTarget::Rest),
    ];
    let combined = prop::collection::vec(single.clone(), 2..4).prop_map(FaultTarget::Many);
    prop_oneof![4 => single, 1 => combined, 1 => Just(FaultTarget::Many(Vec::new()))]
}

/// Builds a fault of the given kind, using whichever of the parameters it needs.
fn fault_of_kind(
    kind: FaultKind,
    on: FaultTarget,
    other: FaultTarget,
    group: GroupName,
    number: u32,
    percent: u8,
) -> Fault {
    let signed = i64::from(number) - i64::from(u32::MAX / 2);
    match kind {
        FaultKind::Kill => Fault::Kill(on),
        FaultKind::Pause => Fault::Pause(on),
        FaultKind::Continue => Fault::Continue(on),
        FaultKind::Restart => Fault::Restart(on),
        FaultKind::Wipe => Fault::Wipe(on),
        FaultKind::KillPermanently => Fault::KillPermanently(on),
        FaultKind::PowerLoss => Fault::PowerLoss(on),
        FaultKind::Partition => Fault::Partition { side: on, from: other },
        FaultKind::OneWay => Fault::OneWay { from: on, to: other },
        FaultKind::Bridge => Fault::Bridge { side: on.clone(), from: other, through: on },
        FaultKind::Loss => Fault::Loss { on, percent },
        FaultKind::Delay => Fault::Delay { on, ms: number },
        FaultKind::Jitter => Fault::Jitter { on, ms: number },
        FaultKind::Reorder => Fault::Reorder { on, percent },
        FaultKind::Duplicate => Fault::Duplicate { on, percent },
        FaultKind::Reset => Fault::Reset(on),
        FaultKind::Refuse => Fault::Refuse(on),
        FaultKind::Bandwidth => Fault::Bandwidth { on, kbit: number },
        FaultKind::DiskFull => Fault::DiskFull(on),
        FaultKind::DiskReadOnly => Fault::DiskReadOnly(on),
        FaultKind::SyncError => Fault::SyncError(on),
        FaultKind::SlowSync => Fault::SlowSync { on, ms: number },
        FaultKind::TornWrite => Fault::TornWrite(on),
        FaultKind::LostWrites => Fault::LostWrites(on),
        FaultKind::BitRot => Fault::BitRot { on, bits: number },
        FaultKind::CopyDisk => Fault::CopyDisk(on),
        FaultKind::RestoreDisk => Fault::RestoreDisk(on),
        FaultKind::ClockJump => Fault::ClockJump { on, ms: signed },
        FaultKind::ClockDrift => Fault::ClockDrift { on, ppm: signed as i32 },
        FaultKind::Cpu => Fault::Cpu { on, percent },
        FaultKind::Memory => Fault::Memory { on, mib: number },
        FaultKind::Join => Fault::Join { zone: (percent > 50).then(|| "zone-1".to_owned()) },
        FaultKind::Drain => Fault::Drain(on),
        FaultKind::Resume => Fault::Resume(on),
        FaultKind::Remove => Fault::Remove(on),
        FaultKind::Replace => Fault::Replace(on),
        FaultKind::LosePermanently => Fault::LosePermanently(on),
        FaultKind::RecoverCoordinators => Fault::RecoverCoordinators(on),
        FaultKind::MoveShard => Fault::MoveShard { shard: group, from: on, to: other },
        FaultKind::TransferLeader => Fault::TransferLeader { group, to: on },
        FaultKind::SplitShard => Fault::SplitShard(group),
        FaultKind::CancelSplit => Fault::CancelSplit(group),
        FaultKind::Train => Fault::Train,
        FaultKind::ImportVectors => Fault::ImportVectors,
        FaultKind::ImportRanker => Fault::ImportRanker,
        FaultKind::Activate => Fault::Activate { version: (percent > 50).then_some(u64::from(number)) },
        FaultKind::RollBack => Fault::RollBack,
        FaultKind::RestartWith => Fault::RestartWith { on, version: "previous".to_owned() },
        FaultKind::Heal => Fault::Heal { on, layer: FaultLayer::ALL[usize::from(percent) % FaultLayer::ALL.len()] },
    }
}

fn fault() -> impl Strategy<Value = Fault> {
    (0..FaultKind::ALL.len(), target(), target(), group(), any::<u32>(), 0..=100u8).prop_map(
        |(kind, on, other, group, number, percent)| {
            fault_of_kind(FaultKind::ALL[kind], on, other, group, number, percent)
        },
    )
}

fn step() -> impl Strategy<Value = FaultStep> {
    let trigger = prop_oneof![
        (0..=100u8).prop_map(|percent| FaultTrigger::Training { percent }),
        (0..MovePhase::ALL.len()).prop_map(|phase| FaultTrigger::Move(MovePhase::ALL[phase])),
        Just(FaultTrigger::Staged),
    ];
    (0..1u64 << 40, prop::option::of(0..1u64 << 40), prop::option::of(trigger), fault())
        .prop_map(|(at_ms, duration_ms, trigger, fault)| FaultStep { at_ms, duration_ms, trigger, fault })
}

proptest! {
    #[test]
    fn a_fault_round_trips_through_text_and_json(fault in fault()) {
        prop_assert_eq!(fault.to_string().parse::<Fault>(), Ok(fault.clone()));
        let json = serde_json::to_string(&fault).unwrap();
        prop_assert_eq!(serde_json::from_str::<Fault>(&json).unwrap(), fault);
    }

    #[test]
    fn a_schedule_round_trips_through_text_and_json(seed in any::<u64>(), steps in prop::collection::vec(step(), 0..6)) {
        let schedule = FaultSchedule::new(seed, steps);
        prop_assert_eq!(schedule.to_string().parse::<FaultSchedule>(), Ok(schedule.clone()));
        let json = serde_json::to_string(&schedule).unwrap();
        prop_assert_eq!(serde_json::from_str::<FaultSchedule>(&json).unwrap(), schedule);
    }

    #[test]
    fn an_invalid_line_is_rejected_and_quoted(line in "\\PC{0,60}") {
        if let Err(error) = line.parse::<Fault>() {
            prop_assert!(!error.reason.is_empty());
        }
        // Parsing arbitrary text as a step or a schedule must not panic either.
        let _step = line.parse::<FaultStep>();
        let _schedule = format!("seed 1\n{line}").parse::<FaultSchedule>();
    }
}

#[test]
fn every_fault_has_a_consistent_kind_target_and_text() {
    for kind in FaultKind::ALL {
        let on = FaultTarget::Member(MemberName::node(1));
        let fault = fault_of_kind(*kind, on.clone(), FaultTarget::Rest, GroupName::Users(0), 7, 9);
        assert_eq!(fault.kind(), *kind);
        assert!(fault.to_string().starts_with(kind.name()));
        let other = FaultTarget::Member(MemberName::node(2));
        assert_eq!(fault.with_target(other.clone()).target(), fault.target().map(|_| &other), "{fault}");
    }
}

#[test]
fn parse_errors_say_what_was_expected() {
    let parse_error = |line: &str| line.parse::<Fault>().unwrap_err().to_string();
    assert!(parse_error("explode node-1").contains("expected one of kill, pause"));
    assert!(parse_error("kill").contains("target"));
    assert!(parse_error("kill node-x").contains("leader-of-most-shards"));
    assert!(parse_error("loss node-1 101%").contains("more than 100%"));
    assert!(parse_error("delay node-1 5s").contains("ms"));
    assert!(parse_error("kill node-1 now").contains("`now`"));
    assert!(parse_error("partition node-1 node-2").contains("`from`"));
}

#[test]
fn the_inverse_of_a_fault_targets_the_affected_members() {
    let affected_members: BTreeSet<MemberName> = [MemberName::node(2)].into();
    let inverse_of =
        |line: &str| line.parse::<Fault>().unwrap().inverse(&affected_members).map(|fault| fault.to_string());
    assert_eq!(inverse_of("kill leader-of-most-shards").as_deref(), Some("restart node-2"));
    assert_eq!(inverse_of("power-loss random(1)").as_deref(), Some("restart node-2"));
    assert_eq!(inverse_of("pause follower").as_deref(), Some("continue node-2"));
    assert_eq!(inverse_of("partition follower from rest").as_deref(), Some("heal node-2 network"));
    assert_eq!(inverse_of("disk-full follower").as_deref(), Some("heal node-2 disk"));
    assert_eq!(inverse_of("drain follower").as_deref(), Some("resume node-2"));
    assert_eq!(inverse_of("restart-with follower previous").as_deref(), Some("restart-with node-2 current"));
    assert_eq!(inverse_of("copy-disk follower").as_deref(), Some("restore-disk node-2"));
    assert_eq!(inverse_of("bit-rot follower 1bits"), None);
    assert_eq!(inverse_of("kill-permanently follower"), None);
    assert_eq!(inverse_of("train"), None);
}
