use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const D: NodeId = NodeId(4);

#[test]
fn majority_of_three_needs_two_and_is_impossible_after_two_refusals() {
    let mut quorum = Quorum::over([&[A, B, C][..]], Level::Majority);
    assert_eq!(quorum.status(), QuorumStatus::Pending);
    quorum.accept(A);
    quorum.accept(A);
    quorum.accept(D);
    assert_eq!(quorum.status(), QuorumStatus::Pending);
    quorum.decline(B);
    assert_eq!(quorum.status(), QuorumStatus::Pending);
    let mut failed = quorum.clone();
    failed.decline(C);
    assert_eq!(failed.status(), QuorumStatus::Impossible);
    quorum.accept(C);
    assert_eq!(quorum.status(), QuorumStatus::Reached);
    assert_eq!(quorum.accepted(), [A, C]);
}

#[test]
fn each_replica_set_needs_its_own_quorum() {
    let mut quorum = Quorum::over([&[A, B, C][..], &[A, B, D][..]], Level::Majority);
    quorum.accept(A);
    quorum.accept(C);
    assert_eq!(quorum.status(), QuorumStatus::Pending);
    quorum.accept(D);
    assert_eq!(quorum.status(), QuorumStatus::Reached);
    assert_eq!(quorum.members().collect::<Vec<_>>(), [A, B, C, D]);
}

#[test]
fn hint_counts_once_for_its_replica() {
    let mut quorum = Quorum::over([&[A, B, C][..]], Level::Majority);
    quorum.accept_hint_for(B);
    quorum.accept_hint_for(D);
    quorum.accept(B);
    assert_eq!((quorum.status(), quorum.accepted()), (QuorumStatus::Pending, &[B][..]));
    quorum.accept(A);
    assert_eq!(quorum.status(), QuorumStatus::Reached);
}

#[test]
fn replica_that_declined_can_still_agree() {
    let mut quorum = Quorum::over([&[A][..]], Level::All);
    quorum.decline(A);
    assert_eq!(quorum.status(), QuorumStatus::Impossible);
    quorum.accept(A);
    assert_eq!(quorum.status(), QuorumStatus::Reached);
}

#[test]
fn raised_level_keeps_its_number_and_is_a_majority_of_any_replicas() {
    let raised = Level::Count(3).at_least_majority();
    assert_eq!([3, 4, 5, 6, 7].map(|replicas| raised.of(replicas)), [3, 3, 3, 4, 4]);
}

#[test]
fn consistency_levels_are_clamped_to_the_number_of_replicas() {
    assert_eq!([1, 2, 3, 4, 5].map(|n| Level::Majority.of(n)), [1, 2, 2, 3, 3]);
    assert_eq!(
        (Level::Count(9).of(3), Level::Count(0).of(3), Level::All.of(3), Level::One.of(3)),
        (3, 1, 3, 1)
    );
}
