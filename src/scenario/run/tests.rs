use starling_check::invariants::Invariant;
use starling_core::id::NodeId;
use starling_core::wire::client::{
    Answer, Explanation, Outcome as Verdict, ReadAnswer, ReplicaView, Written,
};

use super::super::command::Command;
use super::super::explain::Replica;
use super::super::script::SimFault;
use super::super::target::TargetKind;
use super::*;

/// A cluster that acknowledges every write and stores nothing.
struct Forgetful(VecDeque<(usize, Reply)>);

impl ScenarioTarget for Forgetful {
    fn kind(&self) -> TargetKind {
        TargetKind::Sim
    }

    fn now(&mut self) -> Duration {
        Duration::ZERO
    }

    fn replicas_of(&mut self, _key: &[u8]) -> Vec<NodeId> {
        vec![NodeId(1)]
    }

    fn holders_of(&mut self, _key: &[u8]) -> Vec<Replica> {
        Vec::new()
    }

    fn name(&mut self, node: NodeId) -> String {
        format!("n{}", node.0)
    }

    fn command(&mut self, _command: &Command) -> Result<(), String> {
        Ok(())
    }

    fn sim_fault(&mut self, _trouble: &SimFault, _key: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn send(&mut self, number: usize, target_request: TargetRequest) {
        let answer = match target_request.operation {
            TargetOperation::Write { .. } => Answer::Written(Written {
                outcome: Verdict::Committed,
                context: None,
                dot: None,
                siblings: 1,
                acks: vec![NodeId(1)],
                hinted: Vec::new(),
                problem: None,
                found: None,
            }),
            TargetOperation::Explain { .. } => {
                let replicas = vec![ReplicaView { node: NodeId(1), reachable: true, record: Ok(None) }];
                Answer::Explained(Explanation { slot: 0, replicas, reaping: None })
            }
            _ => Answer::Read(ReadAnswer {
                available: true,
                values: Vec::new(),
                deleted: false,
                context: None,
                replies: vec![NodeId(1)],
                problem: None,
                expires: None,
                others_expire: Vec::new(),
                is_lease: false,
                has_expired: false,
                revision: None,
                fields: Vec::new(),
            }),
        };
        self.0.push_back((
            number,
            Reply { response: answer.into(), at: Duration::from_millis(1), attempts: 1 },
        ));
    }

    fn next_reply(&mut self, _until: Option<Duration>) -> Option<(usize, Reply)> {
        self.0.pop_front()
    }

    fn contents(&mut self, _key: &[u8], _replicas: &[NodeId]) -> Option<Vec<ReplicaState>> {
        None
    }

    fn recover(&mut self) -> Result<(), String> {
        Ok(())
    }
}

#[test]
fn lost_write_fails_a_scenario_without_expectations() {
    let text = "nodes 1\nreplicas 1\nkey k owned by n1\nat 0s put k v\nexpect committed";
    let scenario = Scenario::parse(text).unwrap();
    let outcome = run_on(&scenario, &mut Forgetful(VecDeque::new()), &mut |_| {});
    assert!(outcome.failures.is_empty() && !outcome.is_ok(), "{outcome:#?}");
    assert_eq!(outcome.violations[0].invariant, Invariant::NoLostWrite);
    assert!(outcome.lines.contains(&"where v1 is v".to_owned()), "{outcome:#?}");
}
