//! Prints the summary of `init`: the hosts, and the commands to run next.

use std::path::PathBuf;

use super::InitArgs;
use super::bundles::Directory;
use super::layout::{App, Layout, Role};
use crate::output::Columns;

pub(super) fn table(layout: &Layout) -> String {
    let mut columns = Columns::new(&["host", "zone", "nodes", "ports", "cache per node"]);
    for host in layout.active_hosts() {
        let (first, last) = (host.first_port(), host.ports().last().map_or(0, |(_, port)| port));
        columns.row([
            host.address.clone(),
            host.zone.to_string(),
            host.nodes.join(", "),
            if first == last { first.to_string() } else { format!("{first}-{last}") },
            host.cache_bytes().map_or("default".to_owned(), |bytes| format!("{} MiB", bytes >> 20)),
        ]);
    }
    columns.text()
}

/// Describes the new files, and lists the commands to run next.
pub(super) fn next_steps(
    directory: &Directory,
    before: &Layout,
    layout: &Layout,
    replaced: &[(String, String)],
    args: &InitArgs,
) -> String {
    let quoted = |path: PathBuf| shell_words::quote(&path.display().to_string()).into_owned();
    let install = quoted(directory.0.join("install"));
    let admin = format!("STARLING_CONFIG_DIR={} starling", quoted(directory.admin()));
    let (hosts, apps) =
        (&layout.hosts[before.hosts.len()..], layout.apps.get(before.apps.len()..).unwrap_or_default());
    let install_app = |app: &App| format!("  {install} {}=MACHINE    # the machine that runs it", app.name);
    if let Some(app) = before.apps.iter().find(|app| !layout.apps.contains(app)) {
        return format!(
            "The data and settings stay, and --{} {} issues new credentials. The old ones work until you run:\n  {install}",
            if app.is_backup { "backup" } else { "app" },
            app.name
        );
    }
    if layout.revoked != before.revoked {
        let folder = quoted(directory.admin());
        return format!("{folder} has a new certificate. The old ones work until you run:\n  {install}");
    }
    if args.renew {
        let unplaced = directory.apps(layout).filter(|app| !directory.app(app).join("machines").exists());
        let more = String::from_iter(unplaced.map(|app| format!("\n{}", install_app(app))));
        return format!("All certificates were renewed. No restart is needed. Next, run:\n  {install}{more}");
    }
    if layout == before {
        return match args.keep {
            Some(keep) => format!("The job will keep {keep} backups. Next, run:\n  {install}"),
            None => "Nothing was added.".to_owned(),
        };
    }
    let mut lines = Vec::new();
    let has_new_size = !before.hosts.is_empty() && layout.initial_nodes() != before.initial_nodes();
    if has_new_size {
        lines.push("The number of initial members has changed. After the install, run `systemctl restart 'starling@*'` on hosts that were already running.".to_owned());
    }
    if before.hosts.is_empty() {
        lines.push(format!("Keep {} safe: it holds the CA's key.", quoted(directory.0.clone())));
    }
    for app in apps.iter().filter(|app| !app.is_backup) {
        let token = quoted(directory.app(app).join("token"));
        lines.push(format!(
            "{} may use the keys under {}. Its HTTP token and Redis password is in {token}.",
            app.name, app.prefix
        ));
    }
    if !replaced.is_empty() {
        lines.push("A replacement needs a cluster that has started before. Otherwise, start over in a new directory.".to_owned());
    }
    lines.push("Next, run:".to_owned());
    // A new token has to reach all hosts.
    let only = hosts.iter().filter(|host| host.role != Role::Initial && apps.is_empty());
    lines.push(format!("  {install}{}", String::from_iter(only.map(|host| format!(" {}", host.address)))));
    lines.extend(apps.iter().map(install_app));
    if !replaced.is_empty() {
        let pairs = Vec::from_iter(replaced.iter().map(|(old, new)| format!("{old}={new}")));
        lines.push(format!("  {admin} members replace {}", pairs.join(" ")));
    }
    let added =
        Vec::from_iter(hosts.iter().filter(|host| host.role == Role::Added).map(|host| host.nodes.join(" ")));
    if !added.is_empty() {
        lines.push(format!("  {admin} members add {}", added.join(" ")));
    }
    if !hosts.is_empty() {
        lines.push(format!("  {admin} status --wait"));
    }
    lines.join("\n")
}
