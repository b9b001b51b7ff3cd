//! Runs a cluster's bundles on this machine. Flags override the addresses and paths in their files, and the number
//! of initial members, which the bundles of a cluster that has changed no longer agree on.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use starling_server::config::Settings;
use starling_server::signals::Signals;
use xxhash_rust::xxh3::xxh3_64;

use super::bundles::{Directory, HOST_ETC, client_settings, failure, replace};
use super::gateway::options_in;
use super::host_list::parse_address;
use super::layout::{App, Host, Layout};
use super::settings;
use crate::commands::gateway::startup::is_signalled_within;
use crate::commands::node::SHARED_SETTINGS_VARIABLE;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns};
use crate::private::create_dir;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Rehearsal<'a> {
    directory: &'a Directory,
    layout: &'a Layout,
    /// Holds the data, the logs and `client.toml`.
    folder: PathBuf,
    /// The hosts' loopback addresses follow this one. It depends on the cluster, so that several rehearsals can
    /// run at once, and so that a host keeps its address when it is started again.
    network: u32,
    /// The hosts and applications to run.
    hosts: Vec<&'a Host>,
    apps: Vec<&'a App>,
    /// The nodes that bootstrap the rehearsal's cluster: all that existed when it was first run.
    initial_nodes: Vec<String>,
    processes: Vec<Process>,
}

struct Process {
    name: String,
    log: PathBuf,
    child: Child,
}

impl<'a> Rehearsal<'a> {
    /// Selects the named hosts and applications, or all of them, and writes the rehearsal's own files.
    pub(super) fn prepare(
        directory: &'a Directory,
        layout: &'a Layout,
        names: &[String],
    ) -> Result<Rehearsal<'a>, Failure> {
        let (mut hosts, mut apps) = (Vec::new(), Vec::new());
        for name in names {
            let host = layout
                .active_hosts()
                .find(|host| parse_address(name).is_ok_and(|address| address == host.address));
            match (host, layout.apps.iter().find(|app| app.name == *name)) {
                (Some(host), _) => hosts.push(host),
                (None, Some(app)) => apps.push(app),
                (None, None) => {
                    return Err(Failure::Usage(format!(
                        "{} has no host or application {name}",
                        directory.0.display()
                    )));
                }
            }
        }
        if names.is_empty() {
            hosts.extend(layout.active_hosts());
            apps.extend(directory.apps(layout));
        }
        let (folder, ca) = (directory.0.join("rehearsal"), directory.admin().join("ca.pem"));
        let hash = xxh3_64(&fs::read(&ca).map_err(failure("read", &ca))?);
        // Between 127.16.0.0 and 127.240.0.0.
        let network = Ipv4Addr::new(127, 16, 0, 0).to_bits() + ((hash % (224 << 8)) << 8) as u32;

        create_dir(&folder)?;
        let list = folder.join("initial-nodes");
        if !list.exists() {
            replace(
                &list,
                &Vec::from_iter(layout.active_hosts().map(|host| host.nodes.join(" "))).join(" "),
            )?;
        }
        let initial_nodes = fs::read_to_string(&list)
            .map_err(failure("read", &list))?
            .split(' ')
            .map(str::to_owned)
            .collect();
        let rehearsal = Rehearsal {
            directory,
            layout,
            folder,
            network,
            hosts,
            apps,
            initial_nodes,
            processes: Vec::new(),
        };
        let settings = client_settings(&rehearsal.seeds(), Path::new("../admin"), "admin");
        replace(&rehearsal.folder.join("client.toml"), &settings)?;
        Ok(rehearsal)
    }

    /// Runs until a signal arrives or all processes have exited.
    pub(super) fn run(mut self) -> CommandResult {
        let signals = Signals::listen(&[SIGINT, SIGTERM, SIGHUP]).map_err(Failure::failed)?;
        let mut table = Columns::new(&["bundle", "process", "address", ">pid"]);
        for host in self.hosts.clone() {
            for (name, port) in host.ports() {
                let address = format!("{}:{port}", self.loopback(host));
                let pid = self.spawn(name, self.node(host, name, &address)?)?;
                table.row([host.address.clone(), name.to_owned(), address, pid.to_string()]);
            }
        }
        for app in self.apps.clone().into_iter().filter(|app| !app.is_backup) {
            let port = 6_379 + self.layout.apps.iter().position(|other| other == app).unwrap_or(0);
            let address = format!(
                "{}:{port}",
                self.layout.active_hosts().next().map_or(Ipv4Addr::LOCALHOST, |host| self.loopback(host))
            );
            let pid = self.spawn(&format!("gateway-{}", app.name), self.gateway(app, &address)?)?;
            table.row([app.name.clone(), "gateway".to_owned(), address, pid.to_string()]);
        }
        let folder = shell_words::quote(&self.folder.display().to_string()).into_owned();
        output::line(&format!(
            "{}\n\nData and logs are in {folder}. Ctrl-C stops the processes. In another terminal, run:\n  \
             STARLING_CONFIG_DIR={folder} starling status --wait",
            table.text()
        ));
        self.supervise(signals)
    }

    fn loopback(&self, host: &Host) -> Ipv4Addr {
        let index = self.layout.hosts.iter().position(|other| other == host).unwrap_or(0);
        Ipv4Addr::from_bits(self.network + 1 + index as u32)
    }

    fn seeds(&self) -> Vec<String> {
        self.layout
            .seed_hosts()
            .iter()
            .map(|host| format!("{}:{}", self.loopback(host), host.first_port()))
            .collect()
    }

    fn node(&self, host: &Host, name: &str, address: &str) -> Result<Command, Failure> {
        let etc = self.directory.host(host).join("etc");
        let file = etc.join(format!("{name}.toml"));
        let shared = etc.join(settings::FILE);
        let Settings { ca, cert, key, http, redis, .. } = Settings::load(&file)
            .and_then(|own| Ok(own.or(Settings::load(&shared)?)))
            .map_err(Failure::failed)?;
        let mut command = starling_lab::program::command().map_err(Failure::failed)?;
        command.args([
            "node",
            "--exit-with-stdin",
            "--listen",
            address,
            "--advertise",
            address,
            "--seed",
            &self.seeds().join(","),
        ]);
        if self.initial_nodes.iter().any(|node| node == name) {
            let (size, replicas) = (self.initial_nodes.len(), self.layout.replicas.get());
            command.args(["--found", &size.to_string(), "--replicas", &replicas.to_string()]);
        }
        command.env(SHARED_SETTINGS_VARIABLE, shared);
        command.arg("--config").arg(file).arg("--data").arg(self.folder.join(name));
        for (flag, path) in [("--ca", ca), ("--cert", cert), ("--key", key), ("--tokens", http.tokens)] {
            if let Some(path) = path {
                command
                    .arg(flag)
                    .arg(path.strip_prefix(HOST_ETC).map_or(path.clone(), |inside| etc.join(inside)));
            }
        }
        let listeners = [
            ("--http", http.listen),
            ("--https", http.listen_tls),
            ("--metrics", http.listen_metrics),
            ("--redis", redis.listen),
            ("--rediss", redis.listen_tls),
        ];
        for (flag, listen) in listeners {
            if let Some((_, port)) = listen.as_deref().and_then(|listen| listen.rsplit_once(':')) {
                command.args([flag, &format!("{}:{port}", self.loopback(host))]);
            }
        }
        Ok(command)
    }

    fn gateway(&self, app: &App, address: &str) -> Result<Command, Failure> {
        let etc = self.directory.app(app).join("etc");
        let mut command = starling_lab::program::command().map_err(Failure::failed)?;
        command.args([
            "gateway",
            "--wait",
            "--redis",
            address,
            "--connect",
            &self.seeds().join(","),
            &format!("--prefix={}", app.prefix),
        ]);
        let (cert, key) = (format!("{}.pem", app.name), format!("{}.key", app.name));
        for (flag, file) in [("--ca", "ca.pem"), ("--cert", &cert), ("--key", &key), ("--tokens", "tokens")] {
            command.arg(flag).arg(etc.join(file));
        }
        let file = etc.join("gateway.env");
        let environment = fs::read_to_string(&file).map_err(failure("read", &file))?;
        command.args(options_in(&environment).filter(|option| option.starts_with("--allow-")));
        Ok(command)
    }

    fn spawn(&mut self, name: &str, mut command: Command) -> Result<u32, Failure> {
        let log = self.folder.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log).map_err(failure("create", &log))?;
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(file)
            .spawn()
            .map_err(Failure::failed)?;
        let pid = child.id();
        self.processes.push(Process { name: name.to_owned(), log, child });
        Ok(pid)
    }

    /// Reports the processes that exit. They are not restarted, so that the operator can rehearse failures.
    fn supervise(&mut self, mut signals: Signals) -> CommandResult {
        while !self.processes.is_empty() {
            if is_signalled_within(&mut signals, POLL_INTERVAL) {
                return Ok(());
            }
            self.processes.retain_mut(|Process { name, log, child }| {
                let Ok(Some(status)) = child.try_wait() else { return true };
                eprintln!("starling: {name} has exited ({status}); see {}", log.display());
                false
            });
        }
        Err(Failure::failed("all processes have exited"))
    }
}

impl Drop for Rehearsal<'_> {
    fn drop(&mut self) {
        for process in &self.processes {
            let _ = kill(Pid::from_raw(process.child.id() as i32), Signal::SIGTERM);
        }
        for process in &mut self.processes {
            let _ = process.child.wait();
        }
    }
}
