//! Machines for tests: network namespaces on one bridge, each with its own host name and home directory. Nothing in
//! them can reach the real network.

use std::io::Read;
use std::process::{Command, Stdio};

use crate::program::{Node, Place, Process, Ran, is_installed};

pub(super) const NFT: &str = "/usr/sbin/nft";

/// The namespace of the bridge, inside a user namespace that owns all hosts.
pub(super) struct Network(Process);

pub(super) struct Host {
    namespaces: Process,
    pub(super) home: Place,
}

/// Runs a script, and keeps its namespaces until the process is dropped or the test dies.
fn hold(mut command: Command, script: &str) -> Process {
    command
        .args(["sh", "-ec", &format!("{script}; echo; exec cat")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut process = Process(command.spawn().unwrap());
    process.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect(script);
    process
}

fn enter(holder: &Process) -> Command {
    let mut command = Command::new("nsenter");
    command.args([
        "--target",
        &holder.0.id().to_string(),
        "--user",
        "--net",
        "--uts",
        "--preserve-credentials",
    ]);
    command
}

fn shell(holder: &Process, script: &str) {
    assert!(enter(holder).args(["sh", "-ec", script]).status().unwrap().success(), "{script}");
}

impl Network {
    /// `None` if this machine does not allow namespaces.
    pub(super) fn new() -> Option<Network> {
        let probe =
            ["unshare", "--map-root-user", "--net", "--uts", "sh", "-c", "ip link && nsenter --version"];
        is_installed(&probe, "apt install iproute2, and allow user namespaces").then(|| {
            let mut command = Command::new(probe[0]);
            command.args(&probe[1..4]);
            Network(hold(command, "ip link add switch type bridge; ip link set switch up"))
        })
    }

    /// Adds `hostN` at 192.0.2.N. Like a machine with Docker, it has a bridge whose address all hosts share.
    pub(super) fn host(&self, number: u8) -> Host {
        let mut command = enter(&self.0);
        command.args(["unshare", "--net", "--uts"]);
        let script = format!(
            "hostname host{number}; ip link set lo up; ip link add docker0 type veth peer name container
             ip address add 172.17.0.1/16 dev docker0; ip link set docker0 up; ip link set container up"
        );
        let host = Host { namespaces: hold(command, &script), home: Place::new() };
        let (pid, port) = (host.namespaces.0.id(), format!("port{number}"));
        shell(
            &self.0,
            &format!(
                "ip link add {port} type veth peer name eth0 netns {pid}; ip link set {port} master switch up"
            ),
        );
        shell(&host.namespaces, "ip link set eth0 up");
        host.move_to(number);
        host
    }

    /// Adds a router at 192.0.2.N, and `hostN` behind it. All homes have the same private addresses. The router drops
    /// unsolicited packets, and with `random_ports` it picks another port for each destination.
    pub(super) fn home(&self, number: u8, random_ports: bool) -> (Host, Host) {
        let (router, mut command) = (self.host(number), enter(&self.0));
        command.args(["unshare", "--net", "--uts"]);
        let namespaces = hold(command, &format!("hostname host{number}; ip link set lo up"));
        let (pid, mode) = (namespaces.0.id(), if random_ports { "fully-random" } else { "" });
        let script = format!(
            "ip link add inside type veth peer name eth0 netns {pid}; ip address add 192.168.0.1/24 dev inside
             ip link set inside up; echo 1 > /proc/sys/net/ipv4/ip_forward; {NFT} 'add table ip home
             add chain ip home out {{ type nat hook postrouting priority 100; }}; add rule ip home out oifname eth0 masquerade {mode}
             add chain ip home in {{ type filter hook input priority 0; }}; add rule ip home in iifname eth0 ct state new drop'"
        );
        shell(&router.namespaces, &script);
        shell(
            &namespaces,
            "ip address add 192.168.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 192.168.0.1",
        );
        (Host { namespaces, home: Place::new() }, router)
    }
}

impl Host {
    /// Replaces the host's address with 192.0.2.N.
    pub(super) fn move_to(&self, number: u8) {
        shell(
            &self.namespaces,
            &format!("ip -4 address flush dev eth0; ip address add 192.0.2.{number}/24 dev eth0"),
        );
    }

    pub(super) fn go_offline(&self) {
        shell(&self.namespaces, "ip -4 address flush dev eth0");
    }

    /// A command line that runs `starling`, as the host's user would run it.
    pub(super) fn command(&self, line: &str) -> Command {
        super::with_line(self.program(env!("CARGO_BIN_EXE_starling")), line)
    }

    pub(super) fn program(&self, program: &str) -> Command {
        let mut command = enter(&self.namespaces);
        command.arg(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.home.path(""));
        command.current_dir(self.home.path(""));
        command
    }

    pub(super) fn run(&self, line: &str) -> Ran {
        Place::run_command(self.command(line), "")
    }

    pub(super) fn start(&self, line: &str) -> Node {
        Node::spawn(self.command(line))
    }
}
