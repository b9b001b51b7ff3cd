//! Checks that an application can name every type that the client returns, using only `starling::client`.

use std::time::Duration;

use starling::client::{
    AdminAnswer, AdminError, AdminRequest, AskError, Authority, Bytes, Client, ClusterId, ConnectError,
    ConnectOptions, Context, ContextToken, Credentials, Deadlines, Dot, Edit, Entry, Explanation, Fault, Get,
    Health, Issued, Level, MemberView, Name, NodeId, Problem, Put, ReadError, Reading, Receipt, Replicas,
    Role, Sibling, Stage, Status, Topology, UpdateError, Updated, WallTime, WriteError, Written,
};

use super::{Cluster, Reaction, ScriptedStore, block_on, status};

/// Connects as an application would, from values that it would read from its configuration.
async fn connect(authority: &Authority, seed: std::net::SocketAddr) -> Result<Client, ConnectError> {
    let issued: Issued = authority.issue_client("app", Role::Admin).unwrap();
    let credentials: Credentials = issued.credentials().unwrap();
    let mut options = ConnectOptions::new([seed], credentials);
    options.deadlines = Deadlines { request: Duration::from_secs(10), ..Deadlines::default() };
    Client::connect(options).await
}

async fn read_and_write(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
    let put: Put = client.put_blind("k", "a").w(Level::Majority);
    let written: Result<Receipt, WriteError> = put.await;
    let dot: Option<Dot> = written?.dot;
    assert!(dot.is_some());

    let get: Get = client.get("k").r(Level::One);
    let read: Result<Reading, ReadError> = get.await;
    let reading = read?;
    let (siblings, context): (&[Sibling], &Context) = (reading.siblings(), reading.context());
    let (replies, token): (&[NodeId], Option<&ContextToken>) = (reading.replies(), context.token());
    assert!(siblings.len() == 1 && !replies.is_empty() && token.is_some());

    let answer: Written = client.put_with(context, "b").answer().await;
    let problem: Option<Problem> = answer.problem;
    assert_eq!(problem, None);
    let updated: Result<Updated, UpdateError> =
        client.update("k", |values: &[Bytes]| Edit::Put(values.concat().into())).await;
    assert!(matches!(updated?, Updated::Written(_)));
    Ok(())
}

async fn inspect(client: &Client) -> Result<(), AskError> {
    let members: Vec<MemberView> = client.members();
    let entry: &Entry = &members[0].entry;
    let (name, stage, health): (&Name, Stage, Health) = (&entry.name, entry.phase.stage, members[0].health);
    assert!(stage == Stage::Active && health == Health::Alive);

    let topology: Topology = client.topology().await?;
    let (cluster, replicas, time): (Option<ClusterId>, Replicas, WallTime) =
        (topology.cluster, topology.replicas, topology.time);
    assert!(cluster.is_some() && replicas == Replicas::THREE && time > WallTime(0));
    let status: Status = client.status(name).await?;
    assert_eq!(status.name, *name);
    let explained: Result<Explanation, AskError> = client.explain("k").await;
    assert!(matches!(explained, Err(AskError::Refused(_))), "scripted nodes refuse explain requests");

    let peer = entry.addresses[0];
    let request = AdminRequest::SetFault { peer, outbound: Fault::default(), inbound: Fault::default() };
    let administered: Result<AdminAnswer, AdminError> = client.admin(name, request).await;
    assert!(matches!(administered, Err(AdminError::NotDone(_))), "scripted nodes do not inject faults");
    Ok(())
}

#[test]
fn program_needs_only_the_client_module() {
    let store = ScriptedStore::default();
    let cluster = Cluster::start(3, move |node, frame| {
        let is_status = frame.request == starling::protocol::wire::client::NodeRequest::Status.into();
        Reaction::Answer(if is_status { status(node) } else { store.answer(frame) })
    });
    block_on(async {
        let client = connect(&cluster.authority, cluster.address(0)).await.unwrap();
        read_and_write(&client).await.unwrap();
        inspect(&client).await.unwrap();
        client.close().await;
    });
}
