//! Renews the certificates in a cluster's directory.

use std::fs;
use std::path::{Path, PathBuf};

use starling_transport::Credentials;

use super::bundles::{Directory, failure, replace};
use super::layout::Layout;
use crate::failure::{CommandResult, Failure};

/// The CA, certificate and key files of the admin, each node and each application.
fn all_files(directory: &Directory, layout: &Layout) -> Vec<[PathBuf; 3]> {
    let files = |folder: PathBuf, name: &str| {
        ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|file| folder.join(file))
    };
    let mut all = vec![files(directory.admin(), "admin")];
    for host in layout.active_hosts() {
        all.extend(host.nodes.iter().map(|node| files(directory.host(host).join("etc"), node)));
    }
    all.extend(directory.apps(layout).map(|app| files(directory.app(app).join("etc"), &app.name)));
    all
}

/// Changes no file unless all certificates can be renewed.
pub(super) fn renew(directory: &Directory, layout: &Layout) -> CommandResult {
    let (authority, mut renewed) = (directory.authority()?, Vec::new());
    let read = |file: &Path| fs::read_to_string(file).map_err(failure("read", file));
    for [ca, certificate, key] in all_files(directory, layout) {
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
    all_files(directory, layout).iter().find_map(|[ca, certificate, key]| {
        let lifetime = match Credentials::load(ca, certificate, key) {
            Ok(credentials) => credentials.lifetime(),
            Err(error) => return Some(error.to_string()),
        };
        let remedy = if lifetime.ends_with_authority() { "replace its CA" } else { "run init with --renew" };
        lifetime
            .is_ending()
            .then(|| format!("{} expires at {}; {remedy}", certificate.display(), lifetime.end()))
    })
}
