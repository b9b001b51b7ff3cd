//! Starts and stops a three-node cluster of a store, as processes on loopback.

use std::fmt;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::Error;
use crate::stores::Connection;

/// How long a cluster may take to start serving.
const START_LIMIT: Duration = Duration::from_secs(60);

/// A store that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Program {
    Starling,
    Etcd,
    Redis,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Program::Starling => "Starling",
            Program::Etcd => "etcd",
            Program::Redis => "Redis",
        })
    }
}

impl Program {
    /// The name of the store's executable.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Program::Starling => "starling",
            Program::Etcd => "etcd",
            Program::Redis => "redis-server",
        }
    }

    /// The path of the store's executable, or `None` if it is not installed. Starling is built from source.
    pub(crate) fn find(self) -> Result<Option<PathBuf>, Error> {
        if self == Program::Starling {
            let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
            let target = source.join("target");
            let mut build = Command::new("cargo");
            build
                .args(["build", "--profile", "lto", "--locked", "--bin", "starling", "--target-dir"])
                .arg(&target);
            let is_built = build.current_dir(&source).status()?.success();
            return if is_built {
                Ok(Some(target.join("lto/starling")))
            } else {
                Err("Starling is not built".into())
            };
        }
        let folders = std::env::var_os("PATH").unwrap_or_default();
        Ok(std::env::split_paths(&folders).map(|folder| folder.join(self.name())).find(|path| path.is_file()))
    }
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
    pub(crate) async fn start(program: Program, path: &Path) -> Result<Cluster, Error> {
        let data = data_folder()?;
        let [a, b, c, d, e, f] = free_ports()?;
        let (ports, peer_ports) = ([a, b, c], [d, e, f]);
        let mut cluster = Cluster { program, nodes: Vec::new(), ports, _data: data };
        for node in 0..3 {
            let folder = cluster._data.path().join(format!("n{}", node + 1));
            fs::create_dir(&folder)?;
            let mut command = Command::new(path);
            match program {
                Program::Starling => starling(&mut command, node, &ports),
                Program::Etcd => etcd(&mut command, node, &ports, &peer_ports),
                Program::Redis => redis(&mut command, node, &ports),
            }
            let log = File::create(folder.join("output"))?;
            command.current_dir(&folder).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            cluster.nodes.push(command.spawn()?);
        }
        let begun = Instant::now();
        while let Err(error) = cluster.write_once().await {
            if begun.elapsed() > START_LIMIT {
                return Err(format!("{program} does not serve: {error}").into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(cluster)
    }

    async fn write_once(&self) -> Result<(), Error> {
        Connection::open(self.program, self.ports, 0).await?.prove_ready().await
    }

    /// One connection per worker. As in a real application, workers share connections where they can.
    pub(crate) async fn connect(&self, workers: u32) -> Result<Vec<Connection>, Error> {
        // A Starling client connects to every node, whereas an etcd channel connects to just one.
        let clients = if self.program == Program::Starling { 1 } else { 3 };
        let mut connections: Vec<Connection> = Vec::new();
        for worker in 0..workers as usize {
            let shared = worker.checked_sub(clients).and_then(|earlier| connections[earlier].share());
            connections.push(match shared {
                Some(shared) => shared,
                None => Connection::open(self.program, self.ports, worker).await?,
            });
        }
        Ok(connections)
    }

    /// The user and system CPU time of all nodes since they started. Includes child processes, because Redis
    /// forks to rewrite its log.
    pub(crate) fn cpu_time(&self) -> Result<Duration, Error> {
        let mut ticks = 0;
        for node in self.nodes.iter().map(Child::id) {
            ticks += cpu_ticks(&node.to_string())?;
            let children =
                fs::read_to_string(format!("/proc/{node}/task/{node}/children")).unwrap_or_default();
            // A child may have just exited.
            ticks += children.split_whitespace().filter_map(|child| cpu_ticks(child).ok()).sum::<u64>();
        }
        Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
    }
}

/// The CPU time of a process and its exited children: fields 14 to 17 in `proc_pid_stat(5)`.
fn cpu_ticks(pid: &str) -> Result<u64, Error> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The second field, a name in parentheses, may contain spaces.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    Ok(fields.skip(11).take(4).map(str::parse::<u64>).sum::<Result<u64, _>>()?)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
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
    for flag in ["--listen-client-urls", "--advertise-client-urls"] {
        command.arg(flag).arg(url(ports[node]));
    }
    for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
        command.arg(flag).arg(url(peer_ports[node]));
    }
}

/// The first node is the primary and the others are its replicas. All sync their log before responding.
fn redis(command: &mut Command, node: usize, ports: &[u16; 3]) {
    command.args([
        "--save",
        "",
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--repl-diskless-sync-delay",
        "0",
    ]);
    command.args(["--bind", "127.0.0.1", "--port"]).arg(ports[node].to_string());
    if node > 0 {
        command.arg("--replicaof").arg("127.0.0.1").arg(ports[0].to_string());
    }
}

fn free_ports() -> Result<[u16; 6], Error> {
    let listeners: Vec<_> = (0..6).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let ports: Vec<u16> =
        listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect::<std::io::Result<_>>()?;
    ports.try_into().map_err(|_| "six ports were asked for".into())
}
