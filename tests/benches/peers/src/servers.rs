//! Starts and stops a three-node cluster of a store, as processes on loopback.

mod garage;

use std::fmt;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::Error;
use crate::load::Work;
use crate::stores::{Connection, Dataset};
use crate::usage::children;

pub(crate) const NODES: usize = 3;

/// How long a cluster may take to start serving.
const START_LIMIT: Duration = Duration::from_secs(60);

/// A store that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Program {
    Starling,
    Etcd,
    Garage,
    #[value(alias = "redis")]
    Valkey,
    Kvrocks,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Program::Starling => "Starling",
            Program::Etcd => "etcd",
            Program::Garage => "Garage",
            Program::Valkey => "Valkey",
            Program::Kvrocks => "Kvrocks",
        })
    }
}

impl Program {
    /// The name of the store's executable.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Program::Starling => "starling",
            Program::Etcd => "etcd",
            Program::Garage => "garage",
            Program::Valkey => "valkey-server",
            Program::Kvrocks => "kvrocks",
        }
    }

    /// The store's guarantee for a workload, as configured here.
    pub(crate) fn guarantee(self, work: Work) -> &'static str {
        match (self, work) {
            (Program::Starling | Program::Garage, Work::Get) => "reads two copies",
            (Program::Etcd, Work::Get) => "linearizable",
            (Program::Valkey | Program::Kvrocks, Work::Get) => "reads only the primary",
            (_, Work::Transfer) => "two synced copies, strictly serializable",
            (_, Work::Snapshot) => "strictly serializable",
            (Program::Etcd, _) | (_, Work::Cas) => "two synced copies, linearizable",
            (Program::Starling | Program::Garage, _) => "two synced copies, keeps concurrent writes",
            (Program::Valkey | Program::Kvrocks, _) => "two synced copies, a failover can lose writes",
        }
    }

    /// The conditional writes of Valkey and Kvrocks involve no consensus, so they are not comparable.
    /// Garage has none, and cannot
    /// overwrite a key without reading it.
    pub(crate) fn supports(self, work: Work) -> bool {
        match self {
            Program::Starling | Program::Etcd => true,
            Program::Valkey | Program::Kvrocks => !work.needs_consensus(),
            Program::Garage => !work.needs_consensus() && !matches!(work, Work::Put | Work::Half),
        }
    }

    /// The path of the store's executable, or `None` if it is not installed. Starling is built from source.
    pub(crate) fn find(self) -> Result<Option<PathBuf>, Error> {
        if self == Program::Starling {
            let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
            let target = source.join("target");
            let mut build = Command::new("cargo");
            build.args(["build", "--release", "--locked", "--bin", "starling", "--target-dir"]).arg(&target);
            let is_built = build.current_dir(&source).status()?.success();
            return if is_built {
                Ok(Some(target.join("release/starling")))
            } else {
                Err("Starling is not built".into())
            };
        }
        let folders = std::env::var_os("PATH").unwrap_or_default();
        Ok(std::env::split_paths(&folders).map(|folder| folder.join(self.name())).find(|path| path.is_file()))
    }
}

/// How soon etcd replaces a silent leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Elections {
    Default,
    /// So late that saturated cores do not trigger an election.
    Patient,
}

/// Three nodes of a store, killed on drop.
#[derive(Debug)]
pub(crate) struct Cluster {
    program: Program,
    nodes: Vec<Child>,
    /// The client ports.
    ports: [u16; 3],
    _data: TempDir,
}

impl Cluster {
    pub(crate) fn start(program: Program, path: &Path, elections: Elections) -> Result<Cluster, Error> {
        let data = data_folder()?;
        let [a, b, c, d, e, f] = free_ports()?;
        let (ports, peer_ports) = ([a, b, c], [d, e, f]);
        let mut cluster = Cluster { program, nodes: Vec::new(), ports, _data: data };
        for node in 0..NODES {
            let folder = cluster._data.path().join(format!("n{}", node + 1));
            fs::create_dir(&folder)?;
            let mut command = Command::new(path);
            match program {
                Program::Starling => starling(&mut command, node, &ports),
                Program::Etcd => etcd(&mut command, node, &ports, &peer_ports),
                Program::Garage => garage::node(&mut command, &folder, ports[node], peer_ports[node])?,
                Program::Valkey => valkey(&mut command, node, &ports),
                Program::Kvrocks => kvrocks(&mut command, node, &ports),
            }
            if program == Program::Etcd && elections == Elections::Patient {
                command.args(["--election-timeout", "5000"]);
            }
            let log = File::create(folder.join("output"))?;
            command.current_dir(&folder).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            cluster.nodes.push(command.spawn()?);
        }
        if program == Program::Garage {
            garage::form_cluster(path, cluster._data.path())?;
        }
        Ok(cluster)
    }

    /// Waits until the cluster serves requests.
    pub(crate) async fn connect(&self, data: Dataset) -> Result<Connection, Error> {
        let start = Instant::now();
        loop {
            match Connection::open(self.program, self.ports, data).await {
                Ok(connection) => return Ok(connection),
                Err(error) if start.elapsed() > START_LIMIT => {
                    return Err(format!("not serving after {START_LIMIT:?}: {error}").into());
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// The nodes' client ports.
    pub(crate) fn ports(&self) -> [u16; 3] {
        self.ports
    }

    pub(crate) fn kill(&mut self, node: usize) -> Result<(), Error> {
        Ok(self.nodes[node].kill()?)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::id).collect()
    }
}

/// The first line of the executable's `--version`.
pub(crate) fn version(path: &Path) -> Result<String, Error> {
    let output = Command::new(path).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().into())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // An orphaned log rewrite would compete with the next store.
            for child in children(node.id()).into_iter().filter_map(|pid| Pid::from_raw(pid as i32)) {
                let _ = kill_process(child, Signal::KILL);
            }
            // It may already have exited.
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

/// Creates a directory under `target`. The system's temporary directory may be in memory, where syncs are
/// free.
pub(crate) fn data_folder() -> Result<TempDir, Error> {
    let below = Path::new(env!("CARGO_MANIFEST_DIR")).join("target");
    fs::create_dir_all(&below)?;
    Ok(tempfile::tempdir_in(below)?)
}

fn starling(command: &mut Command, node: usize, ports: &[u16; 3]) {
    command.args(["node", "--data", "data", "--found", "3", "--name"]).arg(format!("n{}", node + 1));
    command.arg("--listen").arg(format!("127.0.0.1:{}", ports[node]));
    for port in ports.iter().filter(|port| **port != ports[node]) {
        command.arg("--seed").arg(format!("127.0.0.1:{port}"));
    }
}

fn etcd(command: &mut Command, node: usize, ports: &[u16; 3], peer_ports: &[u16; 3]) {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let members: Vec<_> =
        peer_ports.iter().zip(1..).map(|(port, number)| format!("n{number}={}", url(*port))).collect();
    command
        .args(["--data-dir", "data", "--initial-cluster-state", "new", "--initial-cluster"])
        .arg(members.join(","));
    command.arg("--name").arg(format!("n{}", node + 1));
    // The largest recommended quota, and the compaction interval that Kubernetes uses.
    command.arg("--quota-backend-bytes").arg((8_u64 << 30).to_string());
    command.args(["--auto-compaction-mode", "periodic", "--auto-compaction-retention", "5m"]);
    // Drop the preload's large entries from the in-memory Raft log early.
    command.args(["--snapshot-count", "10000"]);
    for flag in ["--listen-client-urls", "--advertise-client-urls"] {
        command.arg(flag).arg(url(ports[node]));
    }
    for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
        command.arg(flag).arg(url(peer_ports[node]));
    }
}

/// The first node is the primary and the others are its replicas. Each syncs its log on every write.
fn valkey(command: &mut Command, node: usize, ports: &[u16; 3]) {
    command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
    // By default Valkey would rewrite a small log every few seconds, and try to compress the random values.
    command.args(["--auto-aof-rewrite-min-size", "1gb", "--rdbcompression", "no"]);
    // Attach the replicas at once, and never disconnect one that lags.
    command.args(["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"]);
    command.args(["--bind", "127.0.0.1", "--port"]).arg(ports[node].to_string());
    if node > 0 {
        command.arg("--replicaof").arg("127.0.0.1").arg(ports[0].to_string());
    }
}

/// Like [`valkey`]. A replica syncs the writes that it has received together.
fn kvrocks(command: &mut Command, node: usize, ports: &[u16; 3]) {
    command.args(["--dir", ".", "--rocksdb.write_options.sync", "yes", "--replication-group-sync", "yes"]);
    command
        .args(["--rocksdb.compression", "no", "--bind", "127.0.0.1", "--port"])
        .arg(ports[node].to_string());
    if node > 0 {
        command.arg("--slaveof").arg(format!("127.0.0.1 {}", ports[0]));
    }
}

fn free_ports() -> Result<[u16; 6], Error> {
    let listeners: Vec<_> = (0..6).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let ports: Vec<u16> =
        listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect::<std::io::Result<_>>()?;
    ports.try_into().map_err(|_| "six ports were asked for".into())
}
