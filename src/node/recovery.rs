//! Runs a node and, with `--recover`, restores its identity after it has lost its disk.
//!
//! ```text
//! run ──▶ data lost or untrusted ──▶ look up this name at the other members ──▶ move old data aside ──▶ run
//!                                       └──▶ refuse: unknown name, too few replies, or the node is still alive
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use async_std::channel::Receiver;
use futures_lite::future::or;
use starling_client::{Client, ConnectOptions};
use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Name, Stage};
use starling_core::wire::client::Topology;
use starling_disk::{LOST_FOLDER_PREFIX, is_node_file};
use starling_server::{Observer, Recovery, RunError, ServerOptions};

use crate::error::{Error, ErrorKind};
use crate::peer::SETTINGS_FILE;

/// How long to wait for the other members to notice that the node is down. Its previous process may have been
/// killed only a moment ago.
const DETECTION_MAX: Duration = Duration::from_secs(30);

/// How often to poll them in the meantime.
const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for each member's reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node. If its data is lost and recovery was requested, it rejoins as the existing member with the
/// same name. Anything left in its data directory is moved aside first, never deleted.
pub async fn run(
    launch: ServerOptions,
    observer: impl Observer + Clone,
    stop_requests: &Receiver<()>,
) -> Result<(), Error> {
    let (name, seeds) = (&launch.node.name, &launch.node.seeds);
    let lost = match starling_server::run(launch.clone(), observer.clone(), stop_requests).await {
        Err(error) if matches!(launch.recovery, Recovery::Wanted) && error.is_data_loss() => error,
        outcome => return outcome.map_err(Error::of_run),
    };
    tracing::warn!("{lost}; looking up {name} on the other members");
    let stopped = async {
        let _ = stop_requests.recv().await;
        Ok(None)
    };
    let known = or(stopped, async { find_lost_member(&launch, name, seeds).await.map(Some) }).await;
    let known = known.map_err(|refusal| {
        // Unless the directory is outdated, a later start may succeed, for example once the other process has stopped.
        let is_superseded = matches!(refusal, Refusal::StillAlive(_)) && lost.is_superseded();
        let (Refusal::StillAlive(why) | Refusal::Other(why)) = refusal;
        let kind = if is_superseded { ErrorKind::Superseded } else { ErrorKind::DataLost };
        Error::new(kind, format!("{lost}, and {name} cannot be recovered: {why}. Nothing was changed"))
    })?;
    let Some(known) = known else { return Ok(()) };
    if !matches!(lost, RunError::NoData(_)) {
        let aside = move_aside(&launch.data).map_err(|problem| Error::new(ErrorKind::Failed, problem))?;
        tracing::warn!(from = %launch.data.display(), to = %aside.display(), "moved the old data aside");
    }
    tracing::info!(
        id = %known.id,
        incarnation = known.incarnation.0,
        "rejoining the cluster under this node's previous identity"
    );
    let launch = ServerOptions { recovery: Recovery::As(Box::new(known)), ..launch };
    starling_server::run(launch, observer, stop_requests).await.map_err(Error::of_run)
}

/// Why recovery was refused.
enum Refusal {
    /// Another process is running as this node.
    StillAlive(String),
    /// Any other reason.
    Other(String),
}

impl From<String> for Refusal {
    fn from(why: String) -> Refusal {
        Refusal::Other(why)
    }
}

/// Waits until no member can reach the node called `name`, then returns that node's membership entry.
async fn find_lost_member(
    launch: &ServerOptions,
    name: &Name,
    seeds: &[SocketAddr],
) -> Result<Entry, Refusal> {
    if seeds.is_empty() {
        return Err("no seeds are configured (--seed)".to_owned().into());
    }
    let deadline = Instant::now() + DETECTION_MAX;
    loop {
        match decide(name, &collect_views(launch, name, seeds).await?)? {
            Decision::Recover(entry) => return Ok(*entry),
            Decision::StillAlive(by) if Instant::now() >= deadline => {
                return Err(Refusal::StillAlive(format!(
                    "another node named {name} is still running, and {by} can reach it. Stop it, or give \
                     this node a different name"
                )));
            }
            Decision::StillAlive(_) => async_io::Timer::after(ASK_INTERVAL).await,
        };
    }
}

/// Fetches the topology from every other member that replies.
async fn collect_views(
    launch: &ServerOptions,
    name: &Name,
    seeds: &[SocketAddr],
) -> Result<Vec<Topology>, String> {
    let mut options = ConnectOptions::new(seeds, launch.credentials.clone());
    options.deadlines.request = ANSWER_TIMEOUT;
    let client = Client::connect(options).await.map_err(|error| error.to_string())?;
    let mut views = Vec::new();
    for member in client.members() {
        if member.entry.name != *name
            && let Ok(topology) = client.topology_of(&member.entry.name).await
        {
            views.push(topology);
        }
    }
    client.close().await;
    Ok(views)
}

/// Whether a member may be recovered.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// No member can reach the node. Holds the newest membership entry that the members have for it.
    Recover(Box<Entry>),
    /// Another member can still reach the node. Holds that member's name.
    StillAlive(String),
}

/// Decides whether recovery is safe, given one topology from each member that replied.
fn decide(name: &Name, views: &[Topology]) -> Result<Decision, String> {
    let bootstrapped: Vec<&Topology> = views.iter().filter(|topology| topology.cluster.is_some()).collect();
    if bootstrapped.is_empty() {
        return Err("the nodes that responded do not belong to a cluster yet".to_owned());
    }
    let mut known: BTreeMap<NodeId, Entry> = BTreeMap::new();
    let mut ring: BTreeMap<NodeId, bool> = BTreeMap::new();
    for member in bootstrapped.iter().flat_map(|topology| &topology.members) {
        let is_in_ring = ring.entry(member.entry.id).or_default();
        *is_in_ring |= member.entry.phase.stage == Stage::Active;
        if member.entry.name != *name {
            continue;
        }
        let newest = known.entry(member.entry.id).or_insert_with(|| member.entry.clone());
        let amnesia = newest.amnesia.max(member.entry.amnesia);
        newest.merge(&member.entry);
        newest.amnesia = amnesia;
    }
    // Prefer active members, because an earlier node with this name may have joined without ever becoming
    // active.
    let counts = known.values().any(|entry| entry.phase.stage == Stage::Active);
    known.retain(|_, entry| !counts || entry.phase.stage == Stage::Active);
    let mut known = known.into_values();
    let (entry, other) = (known.next(), known.next());
    let Some(entry) = entry else {
        return Err(format!(
            "the cluster has no member named {name}; give the lost member's --name, or start without --recover to \
             join as a new member"
        ));
    };
    if let Some(other) = other {
        return Err(format!("two members are named {name}: {} and {}", entry.id, other.id));
    }
    let members = ring.values().filter(|is_in_ring| **is_in_ring).count();
    let needed = (members / 2 + 1).min(members.saturating_sub(1)).max(1);
    // Only members count, unless the lost node was the only one.
    let is_member = |topology: &&&Topology| members == 1 || ring.get(&topology.node) == Some(&true);
    let responding = bootstrapped.iter().filter(is_member).count();
    if responding < needed {
        let others = members.saturating_sub(1);
        return Err(format!(
            "{needed} of the other {others} members of the ring must respond, but only {responding} did"
        ));
    }
    let reaches_it = |topology: &&&Topology| {
        topology.members.iter().any(|member| member.entry.id == entry.id && member.reachable)
    };
    if let Some(topology) = bootstrapped.iter().find(reaches_it) {
        let by = topology.members.iter().find(|member| member.entry.id == topology.node);
        let by = by.map_or_else(|| topology.node.to_string(), |member| member.entry.name.to_string());
        return Ok(Decision::StillAlive(by));
    }
    Ok(Decision::Recover(Box::new(entry)))
}

/// Renames a directory to the first unused `NAME.lost-N`. If it cannot be renamed, for example because it is
/// a mount point, its contents are moved into the first unused `NAME/lost-N` instead. So are a peer's, whose
/// settings and credentials must stay.
fn move_aside(data: &Path) -> Result<PathBuf, String> {
    let renamed = data.file_name().filter(|_| !data.join(SETTINGS_FILE).exists()).and_then(|file| {
        let aside = first_free(|number| {
            let mut name = file.to_os_string();
            name.push(format!(".lost-{number}"));
            data.with_file_name(name)
        })?;
        std::fs::rename(data, &aside).ok().map(|()| aside)
    });
    match renamed {
        Some(aside) => Ok(aside),
        None => move_contents_aside(data)
            .map_err(|error| format!("cannot move the contents of {} aside: {error}", data.display())),
    }
}

fn move_contents_aside(data: &Path) -> std::io::Result<PathBuf> {
    let aside = first_free(|number| data.join(format!("{LOST_FOLDER_PREFIX}{number}")))
        .ok_or_else(|| std::io::Error::other("too many directories of lost data already exist"))?;
    std::fs::create_dir(&aside)?;
    let mut names = Vec::new();
    for entry in std::fs::read_dir(data)? {
        names.push(entry?.file_name());
    }
    // Move the format file last, so that after an interruption the next start still recognises the rest as
    // corrupt node data.
    names.sort_by_key(|name| name == "format");
    for name in names.iter().filter(|name| is_node_file(&name.to_string_lossy())) {
        std::fs::rename(data.join(name), aside.join(name))?;
    }
    Ok(aside)
}

fn first_free(path: impl Fn(u32) -> PathBuf) -> Option<PathBuf> {
    (1..u32::MAX).map(path).find(|path| !path.exists())
}

#[cfg(test)]
mod tests {
    use starling_core::id::{ClusterId, Incarnation};
    use starling_core::ring::entry::Phase;
    use starling_core::ring::replicas::Replicas;
    use starling_core::time::WallTime;
    use starling_core::wire::client::{Health, MemberView};

    use super::*;

    fn name(number: u64) -> Name {
        Name::new(format!("n{number}")).unwrap()
    }

    fn member(number: u64, incarnation: u64, reachable: bool) -> MemberView {
        let entry = Entry {
            name: name(number),
            incarnation: Incarnation(incarnation),
            phase: Phase { generation: 1, stage: Stage::Active },
            ..starling_protocol::membership::testing::active_entry(NodeId(number))
        };
        MemberView { entry, health: Health::Alive, reachable }
    }

    fn topology(node: u64, members: Vec<MemberView>) -> Topology {
        Topology {
            node: NodeId(node),
            cluster: Some(ClusterId(7)),
            replicas: Replicas::default(),
            members,
            time: WallTime(0),
            knows_time: true,
            version: 1,
        }
    }

    fn of(node: u64, third: MemberView) -> Topology {
        topology(node, vec![member(1, 1, true), member(2, 1, true), third])
    }

    #[test]
    fn lost_member_is_recovered_with_its_newest_entry() {
        let mut forgetful = member(3, 4, false);
        forgetful.entry.amnesia = 9;
        let views = [of(1, forgetful), of(2, member(3, 6, false))];
        let Ok(Decision::Recover(entry)) = decide(&name(3), &views) else {
            panic!("expected n3 to be recovered")
        };
        assert_eq!((entry.id, entry.incarnation, entry.amnesia), (NodeId(3), Incarnation(6), 9));
    }

    #[test]
    fn recovery_is_refused_if_member_is_alive_unknown_or_known_to_too_few() {
        let views = [of(1, member(3, 4, false)), of(2, member(3, 4, true))];
        assert_eq!(decide(&name(3), &views), Ok(Decision::StillAlive("n2".to_owned())));
        let refused = |views: &[Topology], wanted: u64| decide(&name(wanted), views).unwrap_err();
        assert!(refused(&views, 4).contains("the cluster has no member named n4"));
        assert!(refused(&views[..1], 3).contains("2 of the other 2 members"));
        let outsider = of(9, member(3, 4, false));
        assert!(refused(&[views[0].clone(), outsider], 3).contains("but only 1 did"));
        assert!(refused(&[], 3).contains("do not belong to a cluster"));
        let mut twin = member(5, 1, false);
        twin.entry.name = name(3);
        let two = topology(1, vec![member(1, 1, true), member(3, 1, false), twin]);
        assert!(refused(&[two], 3).contains("two members are named n3"));
    }

    #[test]
    fn remaining_data_is_moved_aside_and_not_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        for number in 1..3 {
            std::fs::create_dir(&data).unwrap();
            let aside = move_aside(&data).unwrap();
            assert_eq!(aside, folder.path().join(format!("data.lost-{number}")));
            assert!(aside.exists() && !data.exists());
        }
    }

    #[test]
    fn contents_of_a_mount_point_are_moved_into_it() {
        let data = tempfile::tempdir().unwrap();
        for number in 1..3 {
            for name in ["format", "log", "store-2", "node.pem"] {
                std::fs::write(data.path().join(name), "content").unwrap();
            }
            let aside = move_contents_aside(data.path()).unwrap();
            assert_eq!(aside, data.path().join(format!("lost-{number}")));
            assert!(["format", "log", "store-2"].iter().all(|name| aside.join(name).exists()));
            let left = std::fs::read_dir(data.path()).unwrap().count();
            assert_eq!(left, 1 + number, "files that do not belong to the node must stay");
        }
    }
}
