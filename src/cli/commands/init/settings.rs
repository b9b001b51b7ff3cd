//! The settings that all nodes share: checks them, and copies them into the bundles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use starling_http::tokens::Tokens;
use starling_server::config::{Settings, load_toml};
use starling_transport::address::complete;
use toml::{Table, Value};

use super::bundles::{Directory, HOST_ETC, replace};
use super::layout::{Host, Layout};
use crate::failure::{CommandResult, Failure};
use crate::log::log_filter;

pub(super) const FILE: &str = "settings.toml";

const TEMPLATE: &str = "\
# The settings of all nodes; node.example.toml describes them. After a change, run ./install, or ./install --restart
# for those that need a restart. A node's own file, in hosts/ADDRESS/etc, overrides this one.

#[limits]
#value_bytes_max = 1048576
";

const COPY_HEADER: &str =
    "# `starling init` overwrites this file. Edit settings.toml at the top of the cluster's directory.\n";

/// Settings that a new host is not meant to get from the others.
const NOT_INHERITED: [&str; 4] = ["found", "bootstrap", "replicas", "join"];

/// Checks that the nodes of these hosts would accept their settings.
pub(super) fn check<'a>(directory: &Directory, hosts: impl Iterator<Item = &'a Host>) -> CommandResult {
    let shared_file = directory.0.join(FILE);
    let shared = if shared_file.exists() {
        Settings::load(&shared_file).map_err(Failure::failed)?
    } else {
        Settings::default()
    };
    let shared_names = names_in(&shared_file);
    for host in hosts {
        let mut tcp_addresses = BTreeSet::new();
        for file in node_files(directory, host).filter(|file| file.exists()) {
            let settings = Settings::load(&file).map_err(Failure::failed)?.or(shared.clone());
            check_node(settings, &directory.host(host).join("etc"), &mut tcp_addresses).map_err(|why| {
                Failure::Failed(format!(
                    "invalid settings in {} or {}: {why}",
                    shared_file.display(),
                    file.display()
                ))
            })?;
            for name in names_in(&file).intersection(&shared_names) {
                eprintln!("warning: {} overrides {name} of {FILE}", file.display());
            }
        }
    }
    Ok(())
}

fn check_node(
    mut settings: Settings,
    etc: &Path,
    tcp_addresses: &mut BTreeSet<SocketAddr>,
) -> Result<(), String> {
    // Host names may resolve only on the hosts.
    let Settings { listen, advertise, seeds, http, redis, .. } = &mut settings;
    let listeners =
        [listen, &mut http.listen, &mut http.listen_tls, &mut redis.listen, &mut redis.listen_tls];
    for address in listeners.into_iter().flatten().chain([advertise, seeds].into_iter().flatten().flatten()) {
        let completed = complete(address, 0);
        if let (Err(_), Some((host, port))) = (completed.parse::<SocketAddr>(), completed.rsplit_once(':')) {
            *address = if host == address { "127.0.0.1".to_owned() } else { format!("127.0.0.1:{port}") };
        }
    }
    let config = settings.resolve().map_err(|error| error.to_string())?;
    log_filter(&config.log.level)?;
    let listeners =
        [config.http.listen, config.http.listen_tls, config.redis.listen, config.redis.listen_tls];
    if let Some(address) =
        listeners.into_iter().flatten().find(|address| address.port() != 0 && !tcp_addresses.insert(*address))
    {
        return Err(format!("two listeners on one host have TCP port {}", address.port()));
    }
    let in_bundle = |file: Option<PathBuf>| {
        let file = etc.join(file?.strip_prefix(HOST_ETC).ok()?);
        if !file.exists() {
            eprintln!("warning: {} is missing, so the host must already have it", file.display());
        }
        file.exists().then_some(file)
    };
    in_bundle(config.http.tokens).as_deref().map(Tokens::load).transpose().map(drop)
}

pub(super) fn copy_to_bundles(directory: &Directory, layout: &Layout) -> CommandResult {
    let file = directory.0.join(FILE);
    if !file.exists() {
        replace(&file, TEMPLATE)?;
    }
    let mut table: Table = load_toml(&file).map_err(Failure::failed)?;
    let revoked = revoked(directory, layout)?;
    if !revoked.is_empty() {
        table.insert("revoked".to_owned(), revoked.into());
    }
    let text = format!("{COPY_HEADER}{table}");
    let copies = layout.active_hosts().map(|host| directory.host(host).join("etc").join(FILE));
    copies
        .filter(|copy| !fs::read_to_string(copy).is_ok_and(|old| old == text))
        .try_for_each(|copy| replace(&copy, &text))
}

/// The revocations of `--revoke`, and those in the shared settings.
pub(super) fn revoked(directory: &Directory, layout: &Layout) -> Result<BTreeMap<String, i64>, Failure> {
    let (file, of_init) =
        (directory.0.join(FILE), Settings { revoked: layout.revoked.clone(), ..Settings::default() });
    let shared =
        if file.exists() { Settings::load(&file).map_err(Failure::failed)? } else { Settings::default() };
    Ok(shared.or(of_init).revoked)
}

/// The settings in the nodes' own files.
pub(super) fn own_names<'a>(
    directory: &Directory,
    hosts: impl Iterator<Item = &'a Host>,
) -> BTreeSet<String> {
    hosts.flat_map(|host| node_files(directory, host)).flat_map(|file| names_in(&file)).collect()
}

/// Names the settings that earlier hosts have in their own files, but the new ones do not get.
pub(super) fn warn_of_unshared(directory: &Directory, earlier: &BTreeSet<String>, new_hosts: &[Host]) {
    let given = &own_names(directory, new_hosts.iter()) | &names_in(&directory.0.join(FILE));
    let missing = Vec::from_iter(
        earlier.difference(&given).map(String::as_str).filter(|name| !NOT_INHERITED.contains(name)),
    );
    if !new_hosts.is_empty() && !missing.is_empty() {
        eprintln!(
            "warning: new hosts do not get {}, which other nodes set in their own files; set them in {}",
            missing.join(", "),
            directory.0.join(FILE).display()
        );
    }
}

pub(super) fn node_files(directory: &Directory, host: &Host) -> impl Iterator<Item = PathBuf> {
    host.nodes.iter().map(|node| directory.host(host).join(format!("etc/{node}.toml")))
}

/// Names such as `disk.cache_bytes`; none if the file is missing or invalid.
fn names_in(file: &Path) -> BTreeSet<String> {
    let names = |(name, value): (String, Value)| match value {
        Value::Table(table) => table.keys().map(|inner| format!("{name}.{inner}")).collect(),
        _ => vec![name],
    };
    load_toml::<Table>(file).unwrap_or_default().into_iter().flat_map(names).collect()
}
