//! `starling init`: generates everything that a production cluster needs.

mod bundles;
mod certificates;
mod gateway;
mod host_list;
mod layout;
mod rehearsal;
mod scripts;
mod settings;
mod summary;

use std::fs::File;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use starling_core::ring::Replicas;
use starling_core::units;
use starling_scenario::command;
use starling_transport::{Identity, Role, Scope};

use self::bundles::{Directory, NOT_INSTALLED, failure};
pub(super) use self::certificates::load_authority;
use self::gateway::GatewayOptions;
use self::host_list::{parse_address, parse_hosts};
use self::layout::{HostSize, Layout};
use self::rehearsal::Rehearsal;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output;

/// Generate a cluster's certificates, settings and systemd units
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Writes a certificate authority (CA), an admin's client configuration, and one bundle per host into DIR. \
It contacts no machine: DIR/install copies the bundles to their hosts over SSH and starts the nodes. Keep \
DIR safe, and run init on it again to add hosts or applications. The CA's key is in no bundle. \
DIR/settings.toml has the settings of all nodes, and every run checks them.

Without zones, each host is a zone, so that no two replicas of a key share a host.

Examples:
  starling init prod 192.0.2.1 192.0.2.2 192.0.2.3
  prod/install
  STARLING_CONFIG_DIR=prod/admin starling status --wait

  # Large machines at three sites
  starling init prod db1=east db2=west db3=north \\
      --nodes-per-host 8 --memory 48GiB

  # Later: add a host, replace a dead one, add an application
  starling init prod 192.0.2.4
  starling init prod --replace 192.0.2.2=192.0.2.5
  starling init prod --app shop

  # Renew all certificates; end an application's access
  starling init prod --renew && prod/install
  starling init prod --revoke shop && prod/install

  # Restart one host at a time; upgrade all hosts at once
  prod/install --restart
  prod/install --upgrade starling_0.8.0_amd64.deb

  # Run the bundles on this machine
  starling init prod --rehearse")]
pub(crate) struct InitArgs {
    /// The cluster's directory
    #[arg(value_name = "DIR", value_parser = local_path())]
    directory: PathBuf,
    /// IP addresses or host names of the machines, each with an optional zone
    #[arg(value_name = "HOST[=ZONE]")]
    hosts: Vec<String>,
    /// Name of a new cluster [default: the name of DIR]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Replicas per key in a new cluster [default: 3]
    #[arg(long, value_name = "N", value_parser = command::replicas)]
    replicas: Option<Replicas>,
    /// Nodes to run on each host; a node keeps about one core busy [default: 1, or as on the previous host]
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u16).range(1..=256))]
    nodes_per_host: Option<u16>,
    /// Memory that each host divides between its nodes, such as 16GiB [default: 1GiB per node, or as on the
    /// previous host]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// UDP and TCP port of a host's first node; further nodes get the next ports [default: 7400, or as on the
    /// previous host]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1_024..))]
    port: Option<u16>,
    /// Write a bundle for a machine that replaces a host; the address may stay the same
    #[arg(long, value_name = "OLD=NEW", value_parser = parse_replacement, conflicts_with = "hosts")]
    replace: Option<(String, String)>,
    /// Take back a mistyped host, which has never run. Name the right one in the same command
    #[arg(long, value_name = "HOST", value_parser = parse_address, conflicts_with_all = ["replace", "renew", "revoke"])]
    remove: Option<String>,
    /// Remove the host although it may have been installed
    #[arg(long, requires = "remove")]
    yes: bool,
    /// Add an application, with a token and a bundle for its Redis gateway
    #[arg(long, value_name = "NAME", value_parser = parse_app_name)]
    app: Option<String>,
    #[command(flatten)]
    gateway: GatewayOptions,
    /// Add a bundle with a systemd timer that takes a backup every night
    #[arg(long, value_name = "NAME", value_parser = parse_app_name, conflicts_with_all = ["app", "renew", "revoke"])]
    backup: Option<String>,
    /// Make the backup job delete old backups, but keep at least the newest N [default: keep all]
    #[arg(long, value_name = "N", requires = "backup", value_parser = super::backup::parse_keep)]
    keep: Option<NonZeroUsize>,
    /// Replace the certificates and keys of all nodes, applications and the admin
    #[arg(long, conflicts_with_all = ["hosts", "replace", "app"])]
    renew: bool,
    /// Revoke an application's token and all its certificates so far. With admin, replace the admin's certificate
    #[arg(long, value_name = "NAME", conflicts_with_all = ["hosts", "replace", "app", "renew"])]
    revoke: Option<String>,
    /// Run the bundles on loopback addresses of this machine: those of the named hosts and applications, or all
    #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',')]
    rehearse: Option<Vec<String>>,
}

/// Also accepts `16G` and `16Gi`. For memory, both mean a binary unit.
fn parse_memory(text: &str) -> Result<u64, String> {
    units::size(text)
        .or_else(|error| units::size(&format!("{}iB", text.trim().trim_end_matches('i'))).map_err(|_| error))
}

fn parse_app_name(name: &str) -> Result<String, String> {
    if name == "ca" {
        return Err("the name cannot be ca, because ca.pem is the CA's certificate".to_owned());
    }
    Identity::client(Role::Writer, name).map(|_| name.to_owned()).map_err(|error| error.to_string())
}

fn parse_replacement(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').ok_or("expected two hosts, such as 192.0.2.2=192.0.2.5")?;
    Ok((parse_address(old)?, parse_address(new)?))
}

impl InitArgs {
    pub(crate) fn run(self) -> CommandResult {
        let directory = Directory(self.directory.clone());
        // Serialise runs on an existing directory. On a new one, only one run can create the CA.
        let lock = File::open(&directory.0).ok();
        if let Some(file) = &lock {
            file.lock().map_err(failure("lock", &directory.0))?;
        }
        let mut before = directory.load()?.map_or_else(|| self.new_layout(), Ok)?;
        // Deleting a host's bundle retires the host, and deleting an application's lets it be issued again.
        let is_being_replaced = |address: &String| {
            self.replace.as_ref().is_some_and(|(old, _)| old == address)
                || self.remove.as_ref() == Some(address)
        };
        for host in &mut before.hosts {
            host.is_retired |= !directory.host(host).exists() && !is_being_replaced(&host.address);
        }
        if let Some(name) = self.app.as_ref().or(self.backup.as_ref())
            && directory.apps(&before).all(|app| app.name != *name)
        {
            before.remove_app(name);
        }
        let mut layout = before.clone();
        let replaced = self.extend(&mut layout).map_err(Failure::Usage)?;
        let new_hosts = &layout.hosts[before.hosts.len()..];
        settings::check(
            &directory,
            layout.hosts[..before.hosts.len()].iter().filter(|host| !host.is_retired),
        )?;
        let own_settings = settings::own_names(&directory, before.active_hosts());
        // The new certificate comes first, so that a failure cannot lock the admin out.
        let replaces_admin = self.revoke.is_some() && layout.apps == before.apps;
        if replaces_admin {
            certificates::renew(&directory, &layout, certificates::admin_files(&directory))?;
        }
        if layout != before {
            directory.update(&before, &layout, &self.gateway)?;
        }
        if let Some((name, keep)) = self.backup.as_ref().zip(self.keep) {
            directory.set_backups_kept(name, keep)?;
        }
        if self.remove.is_some() {
            directory.correct_bootstrap(&before, &layout)?;
        }
        if self.renew {
            certificates::renew(&directory, &layout, certificates::all_files(&directory, &layout))?;
        }
        scripts::update(&directory, &layout)?;
        settings::copy_to_bundles(&directory, &layout)?;
        settings::warn_of_unshared(&directory, &own_settings, new_hosts);
        if let Some(names) = &self.rehearse {
            let rehearsal = Rehearsal::prepare(&directory, &layout, names)?;
            drop(lock);
            return rehearsal.run();
        }
        output::line(&format!(
            "{}\n\n{}",
            summary::table(&layout),
            summary::next_steps(&directory, &before, &layout, &replaced, &self)
        ));
        layout
            .warning()
            .into_iter()
            .chain(certificates::warning(&directory, &layout))
            .for_each(|warning| eprintln!("warning: {warning}"));
        Ok(())
    }

    fn new_layout(&self) -> Result<Layout, Failure> {
        let directory = self.directory.display();
        let hosts = parse_hosts(&self.hosts).map_err(Failure::Usage)?;
        if hosts.is_empty() {
            return Err(Failure::Usage(format!(
                "{directory} has no cluster yet; name its hosts after the directory, such as `starling init prod 192.0.2.1 192.0.2.2 192.0.2.3`"
            )));
        }
        // Without this check, a forgotten directory would silently take the first host out of the cluster.
        if directory
            .to_string()
            .split(['=', ','])
            .next()
            .is_some_and(|text| text.parse::<std::net::IpAddr>().is_ok())
        {
            return Err(Failure::Usage(format!(
                "the first argument is the cluster's directory, but {directory} looks like a host"
            )));
        }
        if hosts.len() == 2 && self.replicas.is_none() {
            return Err(Failure::Usage(format!(
                "a cluster of two hosts stops if either fails, and {directory} is its directory, not a host; add a third host, or pass --replicas to go ahead"
            )));
        }
        let absolute = std::path::absolute(&self.directory).map_err(failure("find", &self.directory))?;
        let name = self
            .cluster
            .clone()
            .unwrap_or_else(|| absolute.file_name().unwrap_or_default().display().to_string());
        Identity::node(&name, "n1")
            .map_err(|error| Failure::Usage(format!("{error}; name the cluster with --cluster")))?;
        Ok(Layout::new(name, self.replicas.unwrap_or_default()))
    }

    /// Applies the arguments to the layout. Returns each replaced node with its replacement.
    fn extend(&self, layout: &mut Layout) -> Result<Vec<(String, String)>, String> {
        if self.cluster.as_ref().is_some_and(|name| *name != layout.cluster) {
            return Err(format!("the cluster is named {}, and cannot be renamed", layout.cluster));
        }
        if self.replicas.is_some_and(|replicas| replicas != layout.replicas) {
            return Err(
                "--replicas applies only to a new cluster; use `starling members set --replicas`".to_owned()
            );
        }
        let size = HostSize { nodes: self.nodes_per_host, memory: self.memory, port: self.port };
        if size != HostSize::default() && self.hosts.is_empty() && self.replace.is_none() {
            return Err(
                "--nodes-per-host, --memory and --port apply only to new hosts; a gateway has --redis-port"
                    .to_owned(),
            );
        }
        let known = layout.hosts.len();
        layout.add_hosts(&parse_hosts(&self.hosts)?, size)?;
        if let Some(address) = &self.remove {
            layout.remove_host(address, known)?;
            if !self.yes && !self.directory.join("hosts").join(address).join(NOT_INSTALLED).exists() {
                return Err(format!(
                    "{address} may have been installed. If its nodes are members, run `starling members leave` for them, and \
                     then delete its bundle. If they never were, add --yes"
                ));
            }
        }
        let replaced =
            self.replace.as_ref().map(|(old, new)| layout.replace_host(old, new, size)).transpose()?;
        layout.check_separation()?;
        if let Some(name) = &self.app {
            Scope::of_prefixes(self.gateway.prefix.clone().or_else(|| Some(name.clone())))
                .map_err(|error| format!("--prefix: {error}"))?;
            if self.gateway.changes_gateway() && layout.apps.iter().any(|app| app.name == *name) {
                return Err(format!(
                    "{name} already exists; edit apps/{name}/etc/gateway.env to change its gateway"
                ));
            }
            layout.add_app(name, self.gateway.prefix.as_deref())?;
        }
        if let Some(name) = &self.backup {
            layout.add_backup(name)?;
        }
        if let Some(name) = &self.revoke {
            layout.revoke(name, certificates::unix_time())?;
        }
        Ok(replaced.unwrap_or_default())
    }
}
