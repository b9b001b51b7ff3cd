//! Renews the certificates in a cluster's directory, and dates new ones after its revocations.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use starling_bulk::files::folder_of;
use starling_transport::{Authority, Credentials};

use super::bundles::{Directory, LAYOUT_FILE, failure, replace};
use super::layout::{ADMIN, Layout};
use super::settings;
use crate::failure::{CommandResult, Failure};

/// The paths of a CA, a certificate and its key.
type Files = [PathBuf; 3];

pub(super) fn unix_time() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs() as i64)
}

pub(super) fn authority(directory: &Directory, layout: &Layout) -> Result<Authority, Failure> {
    let authority = Authority::load(&directory.0.join("authority")).map_err(Failure::failed)?;
    after_revocations(authority, directory, layout)
}

/// Loads any CA. If it is in a cluster's directory, the revocations there apply.
pub(crate) fn load_authority(path: &Path) -> Result<Authority, Failure> {
    let authority = Authority::load(path).map_err(Failure::failed)?;
    let directory = Directory(folder_of(&fs::canonicalize(path).map_err(failure("find", path))?).to_owned());
    match directory.0.join(LAYOUT_FILE).exists().then(|| directory.load()) {
        Some(Ok(Some(layout))) => after_revocations(authority, &directory, &layout),
        _ => Ok(authority),
    }
}

fn after_revocations(
    authority: Authority,
    directory: &Directory,
    layout: &Layout,
) -> Result<Authority, Failure> {
    let revoked = settings::revoked(directory, layout)?;
    // Certificates are dated in seconds.
    if revoked.values().any(|until| *until == unix_time()) {
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(authority.issuing_after(revoked))
}

fn files(folder: PathBuf, name: &str) -> Files {
    ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|file| folder.join(file))
}

pub(super) fn admin_files(directory: &Directory) -> Vec<Files> {
    vec![files(directory.admin(), ADMIN)]
}

/// The files of the admin, each node and each application.
pub(super) fn all_files(directory: &Directory, layout: &Layout) -> Vec<Files> {
    let mut all = admin_files(directory);
    for host in layout.active_hosts() {
        all.extend(host.nodes.iter().map(|node| files(directory.host(host).join("etc"), node)));
    }
    all.extend(directory.apps(layout).map(|app| files(directory.app(app).join("etc"), &app.name)));
    all
}

/// Changes no file unless all certificates can be renewed.
pub(super) fn renew(directory: &Directory, layout: &Layout, files: Vec<Files>) -> CommandResult {
    let (authority, mut renewed) = (authority(directory, layout)?, Vec::new());
    let read = |file: &Path| fs::read_to_string(file).map_err(failure("read", file));
    for [ca, certificate, key] in files {
        let failed = |why| {
            Failure::Failed(format!("nothing was renewed, because of {}: {why}", certificate.display()))
        };
        let issued = authority.renew(read(&certificate)?.as_bytes()).map_err(failed)?;
        Credentials::from_pem(&read(&ca)?, &issued.chain, &issued.key)
            .map_err(|_| failed(format!("{} does not contain the CA in authority/", ca.display())))?;
        renewed.extend([(key, issued.key), (certificate, issued.chain)]);
    }
    renewed.iter().try_for_each(|(file, text)| replace(file, text))
}

/// Describes the first certificate that is unusable or about to expire.
pub(super) fn warning(directory: &Directory, layout: &Layout) -> Option<String> {
    let revoked = settings::revoked(directory, layout).ok()?;
    all_files(directory, layout).iter().find_map(|[ca, certificate, key]| {
        let lifetime = match Credentials::load(ca, certificate, key) {
            Ok(credentials) if credentials.is_revoked_by(&revoked) => {
                let remedy = "once the time in [revoked] has passed, run init with --renew";
                return Some(format!("{} is revoked; {remedy}", certificate.display()));
            }
            Ok(credentials) => credentials.lifetime(),
            Err(error) => return Some(error.to_string()),
        };
        let remedy = if lifetime.ends_with_authority() { "replace its CA" } else { "run init with --renew" };
        lifetime
            .is_ending()
            .then(|| format!("{} expires at {}; {remedy}", certificate.display(), lifetime.end()))
    })
}
