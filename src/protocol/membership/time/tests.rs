use super::*;

const RIGHT: u64 = 1_000_000_000;
const HOUR: i64 = 3_600_000;

/// A node that reads clocks with given errors, in milliseconds.
struct Node {
    clock: NodeClock,
    ms: u64,
    error: i64,
}

impl Node {
    fn new(members: usize, error: i64) -> Node {
        let mut node = Node { clock: NodeClock::default(), ms: 1_000, error };
        node.clock.set_members(members, None, node.now());
        node
    }

    fn wall(&self, error: i64) -> WallTime {
        WallTime((RIGHT + self.ms).saturating_add_signed(error))
    }

    fn now(&self) -> Now {
        Now { monotonic: Moment(self.ms * 1_000), wall: self.wall(self.error) }
    }

    fn hear(&mut self, peer: u64, error: i64) {
        let now = self.now().monotonic;
        self.clock.sample(now, now, NodeId(peer), self.wall(error));
    }

    fn wait(&mut self, seconds: u64) {
        self.ms += seconds * 1_000;
        self.clock.observe(self.now());
        self.clock.expire(self.now().monotonic);
    }

    /// The error of node time, if it is known.
    fn error(&self) -> Option<i64> {
        let time = self.clock.time(self.now());
        time.is_known().then(|| time.now.offset_from(self.wall(0)))
    }
}

#[test]
fn single_node_trusts_its_clock_but_a_joining_node_does_not() {
    assert_eq!(Node::new(1, HOUR).error(), Some(HOUR));
    let mut joining = Node { clock: NodeClock::default(), ms: 0, error: HOUR };
    joining.wait(1);
    assert_eq!(joining.error(), None);
}

#[test]
fn nodes_of_one_zone_or_host_share_one_vote() {
    use starling_core::ring::member::{RingMember, Zone};
    let in_zone = |id: u64| RingMember {
        zone: Zone::new(format!("z{}", id % 3)).unwrap(),
        ..RingMember::new(NodeId(id))
    };
    let zones = ClockGroups::of(NodeId(0), &Vec::from_iter((0..9).map(in_zone)), |_| None);
    let members = Vec::from_iter((0..9).map(|id| RingMember::new(NodeId(id))));
    let hosts = ClockGroups::of(NodeId(0), &members, |node| Some([10, 0, 0, node.0 as u8 % 3].into()));
    for groups in [zones, hosts] {
        let mut node = Node { clock: NodeClock::default(), ms: 0, error: HOUR };
        node.wait(1);
        // This reply arrives before the node knows the ring.
        node.hear(3, HOUR);
        node.clock.set_members(9, groups, node.now());
        [3, 6].into_iter().for_each(|neighbour| node.hear(neighbour, HOUR));
        assert_eq!((node.error(), node.clock.wanted().len()), (None, 6));
        [1, 2].into_iter().for_each(|other| node.hear(other, 0));
        assert_eq!((node.error(), node.clock.wanted().len()), (Some(0), 0));
    }
}

#[test]
fn without_a_majority_time_slews_only_towards_a_peer_that_agrees() {
    let mut node = Node::new(3, 0);
    node.hear(2, 0);
    node.wait(61);
    for (peer_ahead_ms, error) in [(30_000, 0), (300, 10)] {
        for _ in 0..10 {
            node.wait(1);
            (0..5).for_each(|_| node.clock.slew(node.now().monotonic, peer_ahead_ms));
        }
        assert_eq!(node.error(), Some(error));
    }
}

#[test]
fn time_is_unknown_until_a_majority_of_the_members_agree() {
    let mut node = Node::new(5, HOUR);
    for (peer, error) in [(2, None), (3, None), (4, Some(0))] {
        node.hear(peer, 0);
        assert_eq!(node.error(), error);
    }
    assert_eq!(node.clock.offset(), HOUR);
}

#[test]
fn two_clocks_that_disagree_leave_the_time_as_it_was() {
    for (own, other) in [(0, HOUR), (0, -HOUR), (HOUR, 0), (-HOUR, 0)] {
        let mut node = Node::new(3, own);
        node.hear(2, other);
        assert_eq!(node.error(), None);
        node.hear(3, 0);
        node.wait(100);
        node.hear(2, other);
        assert_eq!((node.clock.sampled().count(), node.error()), (1, Some(0)));
    }
}

#[test]
fn source_says_how_far_the_time_can_be_trusted() {
    let source = |node: &Node| node.clock.time(node.now()).source;
    let mut node = Node::new(3, 0);
    assert_eq!(source(&node), TimeSource::FirstPings);
    node.wait(1);
    assert_eq!(source(&node), TimeSource::Starting);
    node.wait(9);
    assert_eq!(source(&node), TimeSource::Unverified);
    node.hear(2, 0);
    assert_eq!(source(&node), TimeSource::Majority);
    node.wait(61);
    assert_eq!(source(&node), TimeSource::Monotonic);
}

#[test]
fn isolated_node_ignores_a_jump_of_its_own_clock() {
    let mut node = Node::new(3, 0);
    node.hear(2, 0);
    node.error = HOUR;
    assert_eq!(node.error(), Some(0));
    node.wait(100);
    assert_eq!((node.error(), node.clock.offset()), (Some(0), HOUR));
}

#[test]
fn node_follows_a_majority_backwards_and_then_settles() {
    let mut node = Node::new(3, HOUR);
    [2, 3].into_iter().for_each(|peer| node.hear(peer, HOUR));
    node.error = 0;
    node.wait(10);
    assert_eq!((node.error(), node.clock.time(node.now()).is_settled), (Some(HOUR), false));
    node.hear(2, 0);
    assert_eq!((node.error(), node.clock.time(node.now()).is_settled), (Some(0), false));
    node.wait(5);
    assert!(node.clock.time(node.now()).is_settled);
}

#[test]
fn one_way_delays_are_not_mistaken_for_skew() {
    // Both peers are `skew` ahead, and read their clocks `read_at` ms into a round trip of 600 ms.
    let error = |skew: i64, read_at: i64| {
        let mut node = Node::new(3, 0);
        let (now, wall) = (node.now().monotonic, node.wall(skew + read_at - 600));
        for peer in 2..4 {
            node.clock.sample(now, now - Duration::from_millis(600), NodeId(peer), wall);
        }
        node.error()
    };
    assert_eq!([error(0, 0), error(0, 300), error(0, 600)], [Some(0); 3]);
    assert_eq!([error(5, 600), error(2_000, 600)], [Some(5), Some(2_000)]);
}

#[test]
fn sample_with_a_long_round_trip_is_ignored() {
    let mut node = Node::new(3, 0);
    node.wait(2);
    node.clock.sample(node.now().monotonic, Moment(0), NodeId(2), node.wall(0));
    assert_eq!(node.error(), None);
}
