//! The latency of requests in a cluster whose three sites are 5, 40 and 100 ms apart.

use starling_core::causality::Condition;
use starling_core::ring::member::Zone;
use starling_core::wire::client::{Answer, Outcome as WriteOutcome};

use starling_core::wire::client::{Level, Mutation};
use starling_scenario::target::TargetOperation;

use super::*;

/// The round trips between the sites, in milliseconds. Host `n` is at site `n % 3`.
const ROUND_TRIPS: [[u32; 3]; 3] = [[0, 5, 40], [5, 0, 100], [40, 100, 0]];

/// The round trip from each site to the nearest other one.
const NEAREST: [u32; 3] = [5, 5, 40];

const KEYS: usize = 41;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Put,
    Get(Level),
    CompareAndSet,
}

struct Sites {
    target: SimTarget,
    requests: usize,
}

impl Sites {
    fn start(nodes: usize, round_trips: [[u32; 3]; 3]) -> Sites {
        let scenario =
            Scenario::parse(&format!("nodes {nodes}\nzones site0,site1,site2\nat 1s get k")).unwrap();
        let mut target = SimTarget::new(&scenario, &options(&scenario, 1, Recording::Nothing));
        let site = |number: usize| Zone::new(format!("site{number}")).unwrap();
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            target.zones.set_round_trip(&[(site(one), site(other))], round_trips[one][other]);
        }
        target.bootstrap().unwrap();
        target.world.run_for(Duration::from_secs(2));
        Sites { target, requests: 0 }
    }

    /// Runs a request that must succeed, and returns its latency in milliseconds.
    fn time(&mut self, via: usize, operation: TargetOperation) -> f64 {
        let (began, deadline) = (self.target.now(), Duration::from_secs(5));
        self.target.send(
            self.requests,
            TargetRequest { via: Some(host::name(via)), deadline, repeat: None, operation },
        );
        self.requests += 1;
        let (_, reply) = self.target.next_reply(None).unwrap();
        match reply.answer().unwrap() {
            Answer::Read(read) if read.available => {}
            Answer::Written(written) if written.outcome == WriteOutcome::Committed => {}
            other => panic!("{other:?}"),
        }
        (reply.at - began).as_secs_f64() * 1e3
    }

    /// Runs one request through `via`. Returns its latency, and the round trips between sites that it needs.
    fn run(&mut self, kind: Kind, via: usize, number: usize) -> (f64, u32) {
        let prefix = if matches!(kind, Kind::CompareAndSet) { "register" } else { "plain" };
        let (key, value) = (Bytes::from(format!("{prefix}-{via}-{number}")), Bytes::from("old"));
        let write = |mutation| TargetOperation::Write {
            key: key.clone(),
            mutation,
            ttl: None,
            w: Level::Majority,
            sloppy: false,
        };
        match kind {
            Kind::Put => (
                self.time(via, write(Mutation::Put { value, context: None, expires: None })),
                NEAREST[via % 3],
            ),
            Kind::Get(r) => {
                let took = self.time(via, TargetOperation::Read { key, r, atomic: None });
                (took, if r == Level::One { 0 } else { NEAREST[via % 3] })
            }
            Kind::CompareAndSet => {
                let replicas = self.target.replicas_of(&key);
                let replicas = self.target.world.cluster.hosts.indexes_of(&replicas);
                let coordinator = if replicas.contains(&via) { via } else { replicas[0] };
                let put_if = |condition, value| {
                    write(Mutation::PutIf { condition, value, expires: None, is_lease: false })
                };
                self.time(via, put_if(Condition::Absent, value.clone()));
                let took = self.time(via, put_if(Condition::Value(value), "new".into()));
                (took, ROUND_TRIPS[via % 3][coordinator % 3] + NEAREST[coordinator % 3])
            }
        }
    }
}

/// Subtracts the latency of the same requests in a cluster without delays, which is the cost of disks and
/// local hops. With nine nodes, most requests are forwarded.
#[test]
#[ignore = "runs in .ci/full"]
fn requests_cost_only_the_round_trips_to_the_nearest_quorum() {
    for nodes in [3, 9] {
        let (mut apart, mut together) = (Sites::start(nodes, ROUND_TRIPS), Sites::start(nodes, [[0; 3]; 3]));
        for kind in [Kind::Put, Kind::Get(Level::Majority), Kind::Get(Level::One), Kind::CompareAndSet] {
            for site in 0..3 {
                let excess = |number| {
                    let (took, needed) = apart.run(kind, site, number);
                    took - f64::from(needed) - together.run(kind, site, number).0
                };
                let mut excess: Vec<f64> = (0..KEYS).map(excess).collect();
                excess.sort_by(f64::total_cmp);
                // At the median, 20 % of the shortest round trip; at the 90th percentile, less than a whole one.
                let (median, high) = (excess[KEYS / 2], excess[KEYS * 9 / 10]);
                assert!(
                    median.abs() < 1.0 && high < 4.0,
                    "{kind:?} at site {site} of {nodes} nodes: {excess:.1?} ms extra"
                );
            }
        }
        assert_eq!(apart.target.world.cluster.checkers.violations, []);
    }
}
