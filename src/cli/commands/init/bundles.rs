//! Writes a cluster's directory.
//!
//! ```text
//! cluster.toml      the layout
//! settings.toml     the settings of all nodes
//! authority/        the CA and its key, which is in no bundle
//! admin/            client.toml and an admin's certificate
//! install           installs bundles over SSH
//! hosts/ADDRESS/    a bundle: install, the unit, and etc/ for /etc/starling
//! apps/NAME/        a bundle: install, the unit, the token, and etc/ for /etc/starling-gateway/NAME
//! */*/machines      where `install` has put a bundle
//! rollout/          the progress of an unfinished rolling restart
//! retired/          the bundles of replaced hosts
//! revoked/NAME/     the bundle of a revoked application, without its credentials
//! ```

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use starling_bulk::files;
use starling_http::tokens::{self, Grant};
use starling_server::config::load_toml;
use starling_transport::authority::{Authority, AuthorityError};
use starling_transport::{Role as Access, Scope};
use toml::Value;

use super::certificates::authority;
use super::gateway::GatewayOptions;
use super::layout::{ADMIN, App, Host, Layout, Role, with_port};
use super::settings::node_files;
use crate::commands::token;
use crate::failure::{CommandResult, Failure};
use crate::private::create_dir;

/// Where a host's bundle installs its `etc`.
pub(super) const HOST_ETC: &str = "/etc/starling";

/// An empty file in a new bundle, which the `install` script deletes once it has reached the host.
pub(super) const NOT_INSTALLED: &str = "not-installed";

pub(super) const LAYOUT_FILE: &str = "cluster.toml";
pub(super) const PRIVATE: u32 = 0o600;
pub(super) const EXECUTABLE: u32 = 0o700;

/// A cluster's directory.
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    pub(super) fn host(&self, host: &Host) -> PathBuf {
        self.0.join("hosts").join(&host.address)
    }

    pub(super) fn app(&self, app: &App) -> PathBuf {
        self.0.join("apps").join(&app.name)
    }

    /// Where a revoked application's settings and machines wait for new credentials.
    fn revoked_app(&self, app: &App) -> PathBuf {
        self.0.join("revoked").join(&app.name)
    }

    /// The applications whose bundles have not been deleted.
    pub(super) fn apps<'a>(&self, layout: &'a Layout) -> impl Iterator<Item = &'a App> {
        layout.apps.iter().filter(|app| self.app(app).exists())
    }

    pub(super) fn admin(&self) -> PathBuf {
        self.0.join("admin")
    }

    /// Reads the layout; `None` if the directory is missing or empty.
    pub(super) fn load(&self) -> Result<Option<Layout>, Failure> {
        let file = self.0.join(LAYOUT_FILE);
        match fs::read_dir(&self.0).map(|mut entries| entries.next().is_none()) {
            Ok(true) => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Failure::Failed(format!("cannot read {}: {error}", self.0.display()))),
            Ok(false) if !file.exists() => {
                return Err(Failure::Usage(format!(
                    "{} is not empty, and has no {LAYOUT_FILE}; choose a new directory",
                    self.0.display()
                )));
            }
            Ok(false) => {}
        }
        load_toml(&file).map(Some).map_err(Failure::failed)
    }

    /// Applies the differences between `before` and `layout`.
    pub(super) fn update(&self, before: &Layout, layout: &Layout, gateway: &GatewayOptions) -> CommandResult {
        if before.hosts.is_empty() {
            self.create(layout)?;
        }
        // Everything that can be checked is checked before the first change.
        authority(self, layout)?;
        let (hosts, apps) =
            (&layout.hosts[before.hosts.len()..], layout.apps.get(before.apps.len()..).unwrap_or_default());
        let replaced = Vec::from_iter(
            before.hosts.iter().zip(&layout.hosts).filter(|(old, new)| old != new).map(|(old, _)| old),
        );
        let is_replaced = |bundle: &PathBuf| replaced.iter().any(|old| self.host(old) == *bundle);
        let mut bundles =
            hosts.iter().map(|host| self.host(host)).chain(apps.iter().map(|app| self.app(app)));
        if let Some(bundle) = bundles.find(|bundle| bundle.exists() && !is_replaced(bundle)) {
            return Err(Failure::Failed(format!(
                "{} exists, but is not in {LAYOUT_FILE}; if an interrupted run left it behind, delete it",
                bundle.display()
            )));
        }
        let tokens = match before
            .active_hosts()
            .map(|host| self.host(host).join("etc/tokens"))
            .find(|file| file.exists())
        {
            Some(file) => fs::read_to_string(&file).map_err(failure("read", &file))?,
            None => String::new(),
        };
        for old in replaced.into_iter().filter(|old| self.host(old).exists()) {
            let retired = self.0.join("retired").join(format!("{}-{}", old.address, old.nodes.join("-")));
            create_dir(files::folder_of(&retired))?;
            fs::rename(self.host(old), &retired).map_err(failure("create", &retired))?;
        }
        before
            .apps
            .iter()
            .filter(|app| !layout.apps.contains(app))
            .try_for_each(|app| self.remove_app(layout, app))?;
        hosts.iter().try_for_each(|host| self.write_host(layout, host, &tokens))?;
        apps.iter().try_for_each(|app| self.write_app(layout, app, gateway))?;

        let seeds = layout.seeds();
        replace(&self.admin().join("client.toml"), &client_settings(&seeds, Path::new(""), ADMIN))?;
        for app in self.apps(layout) {
            replace(
                &self.app(app).join("etc/client.toml"),
                &client_settings(&seeds, Path::new(""), &app.name),
            )?;
        }
        let text = toml::to_string(layout).map_err(Failure::failed)?;
        replace(
            &self.0.join(LAYOUT_FILE),
            &format!("# `starling init` maintains this file. Nodes do not read it.\n{text}"),
        )
    }

    /// Removes a mistyped host from the seeds and the initial members of the others, except from edited lines.
    pub(super) fn correct_bootstrap(&self, before: &Layout, layout: &Layout) -> CommandResult {
        let lines = |layout: &Layout| {
            [
                format!("\nseeds = {}\n", Value::from(layout.seeds())),
                format!("\nfound = {}\n", layout.initial_nodes()),
            ]
        };
        let ([old_seeds, old_size], [seeds, size]) = (lines(before), lines(layout));
        for file in layout.active_hosts().flat_map(|host| node_files(self, host)) {
            let text = fs::read_to_string(&file).map_err(failure("read", &file))?;
            replace(&file, &text.replace(&old_seeds, &seeds).replace(&old_size, &size))?;
        }
        Ok(())
    }

    pub(super) fn set_backups_kept(&self, job: &str, keep: NonZeroUsize) -> CommandResult {
        let text = format!(
            "# `starling init --backup {job} --keep N` rewrites this file.\nSTARLING_BACKUP_KEEP={keep}\n"
        );
        replace(&self.0.join("apps").join(job).join("etc/backup.env"), &text)
    }

    fn create(&self, layout: &Layout) -> CommandResult {
        create_dir(&self.0)?;
        let authority = Authority::create(&layout.cluster).map_err(Failure::failed)?;
        authority.save(&self.0.join("authority")).map_err(Failure::failed)?;
        authority
            .issue_client(ADMIN, Access::Admin)
            .and_then(|issued| issued.save(&self.admin(), ADMIN))
            .map_err(Failure::failed)?;
        Ok(())
    }

    fn write_host(&self, layout: &Layout, host: &Host, tokens: &str) -> CommandResult {
        let bundle = self.host(host);
        let (authority, etc) =
            (authority(self, layout)?.issuing_for_hosts(vec![host.address.clone()]), bundle.join("etc"));
        for (name, port) in host.ports() {
            let issued = authority.issue_node(&layout.cluster, name);
            issued.and_then(|issued| issued.save(&etc, name)).map_err(Failure::failed)?;
            write_new(&etc.join(format!("{name}.toml")), &node_settings(layout, host, name, port), PRIVATE)?;
        }
        write_new(&bundle.join(NOT_INSTALLED), "", PRIVATE)?;
        write_new(&etc.join("tokens"), tokens, PRIVATE)
    }

    /// Deletes the application's credentials, also from every host's bundle, and sets its bundle aside.
    fn remove_app(&self, layout: &Layout, app: &App) -> CommandResult {
        for file in layout.active_hosts().map(|host| self.host(host).join("etc/tokens")) {
            token::remove_if_present(&file, &app.name).map_err(Failure::Failed)?;
        }
        let (bundle, revoked) = (self.app(app), self.revoked_app(app));
        if !bundle.exists() {
            return Ok(());
        }
        let [certificate, key] = ["pem", "key"].map(|extension| format!("etc/{}.{extension}", app.name));
        // The CA may have been replaced by the time the application returns.
        for file in ["token", "etc/tokens", "etc/ca.pem", &certificate, &key].map(|file| bundle.join(file)) {
            if file.exists() {
                fs::remove_file(&file).map_err(failure("delete", &file))?;
            }
        }
        if revoked.exists() {
            fs::remove_dir_all(&revoked).map_err(failure("delete", &revoked))?;
        }
        create_dir(files::folder_of(&revoked))?;
        fs::rename(bundle, &revoked).map_err(failure("create", &revoked))
    }

    /// Writes the gateway's bundle, and adds the application's token to every host's.
    fn write_app(
        &self,
        layout: &Layout,
        app @ App { name, prefix, .. }: &App,
        gateway: &GatewayOptions,
    ) -> CommandResult {
        let (bundle, etc) = (self.app(app), self.app(app).join("etc"));
        let (revoked, environment) = (self.revoked_app(app), etc.join("gateway.env"));
        // A backup job must not inherit from an application of the same name, or the other way round.
        if revoked.exists() && revoked.join("etc/gateway.env").exists() != app.is_backup {
            fs::rename(revoked, &bundle).map_err(failure("create", &bundle))?;
        }
        if app.is_backup {
            let issued = authority(self, layout)?.issue_client(name, Access::Reader);
            return issued.and_then(|issued| issued.save(&etc, name)).map(drop).map_err(Failure::failed);
        }
        let scope = Scope::of_prefixes([prefix.clone()]).map_err(Failure::failed)?;
        let issue = |authority: Authority| -> Result<_, AuthorityError> {
            authority.issue_scoped_client(name, Access::Writer, &scope)?.save(&etc, name)
        };
        issue(authority(self, layout)?).map_err(Failure::failed)?;
        let (token, line) =
            tokens::generate(name, &Grant::new(Access::Writer, scope, None)).map_err(Failure::failed)?;
        write_new(&bundle.join("token"), &format!("{token}\n"), PRIVATE)?;
        write_new(&etc.join("tokens"), &line, PRIVATE)?;
        if !environment.exists() {
            write_new(&environment, &GatewayOptions::default_environment(prefix), PRIVATE)?;
        }
        let text = fs::read_to_string(&environment).map_err(failure("read", &environment))?;
        replace(&environment, &gateway.apply_to(&text))?;
        for file in layout.active_hosts().map(|host| self.host(host).join("etc/tokens")) {
            token::set(&file, name, &line).map_err(Failure::Failed)?;
        }
        Ok(())
    }
}

fn node_settings(layout: &Layout, host: &Host, name: &str, port: u16) -> String {
    let address = with_port(&host.address, port);
    // A name may resolve to a NAT's address, or to another address later.
    let listen =
        if host.address.parse::<IpAddr>().is_ok() { address.clone() } else { with_port("0.0.0.0", port) };
    let entry = match host.role {
        Role::Initial => {
            format!("found = {}\nreplicas = {}\n", layout.initial_nodes(), layout.replicas.get())
        }
        Role::Added => String::new(),
        Role::Replacement => "join = \"manual\"\n".to_owned(),
    };
    let disk =
        host.cache_bytes().map(|bytes| format!("\n[disk]\ncache_bytes = {bytes}\n")).unwrap_or_default();
    format!(
        r#"# This node's own settings, which override settings.toml. Edit this file in the bundle, and install the bundle again.
name = "{name}"
cluster = "{cluster}"
zone = {zone}
data = "/var/lib/starling/{name}"
listen = "{listen}"
advertise = ["{address}"]
seeds = {seeds}
{entry}ca = "{HOST_ETC}/ca.pem"
cert = "{HOST_ETC}/{name}.pem"
key = "{HOST_ETC}/{name}.key"

[http]
listen_tls = "{listen}"
tokens = "{HOST_ETC}/tokens"
{disk}"#,
        cluster = layout.cluster,
        zone = Value::from(host.zone.as_str()),
        seeds = Value::from(layout.seeds()),
    )
}

/// A `client.toml` for the certificate `name`. Its files are in `folder`, which may be relative.
pub(super) fn client_settings(seeds: &[String], folder: &Path, name: &str) -> String {
    let file = |name: &str| Value::from(folder.join(name).display().to_string());
    format!(
        "# `starling init` rewrites this file.\nconnect = {}\nca = {}\ncert = {}\nkey = {}\n",
        Value::from(seeds.to_vec()),
        file("ca.pem"),
        file(&format!("{name}.pem")),
        file(&format!("{name}.key")),
    )
}

pub(super) fn replace(path: &Path, text: &str) -> CommandResult {
    files::replace(path, text).map_err(failure("write", path))
}

pub(super) fn write_new(path: &Path, text: &str, mode: u32) -> CommandResult {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
        .map_err(failure("create", path))
}

pub(super) fn failure(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::Failed(format!("cannot {verb} {}: {error}", path.display()))
}
