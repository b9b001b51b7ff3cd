//! Adds and removes peers and logins, and switches the default.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use starling_core::access::AccessList;

use super::{CA_FILE, FILE, Purpose, SavedCluster, SavedClusters, TOP, is_running, of_peer, read_ca};
use crate::authority::Issued;
use crate::client_file::{ClientFile, FILE_NAME};
use crate::{Identity, small_file};

pub const LOGIN_KEY_FILE: &str = "login.key";
pub(super) const LOGIN_FILES: [&str; 3] = [CA_FILE, "login.pem", LOGIN_KEY_FILE];

const LOCK_FILE: &str = "clusters.lock";
const HEADER: &str = "# Starling rewrites this file. See `starling cluster --help`.\n";

impl SavedClusters {
    /// Runs `change` under a lock, and saves the result unless it fails. Returns the result too.
    pub fn edit<T>(
        directory: &Path,
        change: impl FnOnce(&mut SavedClusters) -> Result<T, String>,
    ) -> Result<(SavedClusters, T), String> {
        create_private_dir(directory)?;
        let path = directory.join(LOCK_FILE);
        let lock = File::create(&path).and_then(|lock| lock.lock().map(|()| lock));
        let _lock = lock.map_err(|error| format!("cannot lock {}: {error}", path.display()))?;
        let mut saved = SavedClusters::load(directory)?;
        let result = change(&mut saved)?;
        saved.drop_empty();
        let text = toml::to_string(&saved).map_err(|error| format!("cannot write {FILE}: {error}"))?;
        small_file::replace(directory, FILE, &format!("{HEADER}{text}"))?;
        Ok((saved, result))
    }

    /// Records a peer that has written its files, and returns the name of its cluster. `is_first` says whether this is the
    /// directory's first start as a peer.
    pub fn add_peer(
        &mut self,
        data: &Path,
        list: Option<&AccessList>,
        is_first: bool,
    ) -> Result<String, String> {
        let data = data.canonicalize().map_err(|error| format!("cannot find {}: {error}", data.display()))?;
        let cluster = of_peer(&data).name.ok_or_else(|| format!("{} has no peer", data.display()))?;
        let is_only = self.clusters.is_empty();
        let is_here = |other: &PathBuf| other.canonicalize().is_ok_and(|other| other == data);
        for (name, saved) in self.clusters.iter_mut().filter(|(_, saved)| saved.peers.iter().any(is_here)) {
            let is_same = match saved.first_key {
                Some(_) => list.is_some_and(|list| saved.has_list(list)),
                None => !is_first && saved.may_be_named(Some(&cluster)),
            };
            if is_same {
                saved.identify(&cluster, list);
                return Ok(name.clone());
            }
            // The directory was emptied, and now belongs to another cluster.
            saved.peers.retain(|other| !is_here(other));
        }
        self.drop_empty();
        let known = list.and_then(|list| self.find(list, &read_ca(&data)?));
        let name = known.unwrap_or_else(|| self.unused_name(&cluster));
        let saved = self.clusters.entry(name.clone()).or_default();
        saved.identify(&cluster, list);
        saved.peers.push(data);
        if is_only {
            self.default = Some(name.clone());
        }
        Ok(name)
    }

    /// Stops recognising the cluster of this peer by its access list, which the peer has replaced.
    pub fn forget_list(&mut self, data: &Path) {
        let is_here = |other: &PathBuf| other.canonicalize().ok() == data.canonicalize().ok();
        for saved in self.clusters.values_mut().filter(|saved| saved.peers.iter().any(is_here)) {
            saved.first_key = None;
        }
    }

    /// Writes the files of a login to the cluster with this access list, and returns the cluster's name. The paths in
    /// `addresses` are ignored.
    ///
    /// A cluster has one login, so an earlier one is an error unless `replaces` is set. If there is no earlier one,
    /// `replaces` puts this login in the place of the default cluster's, and makes it the default.
    pub fn add_login(
        &mut self,
        list: &AccessList,
        issued: &Issued,
        addresses: ClientFile,
        replaces: bool,
    ) -> Result<String, String> {
        // The inviter chose the name, which becomes part of a path and of commands to paste.
        Identity::node(&list.cluster, "any").map_err(|error| error.to_string())?;
        let known = self.find(list, &issued.ca);
        let mut place = known.as_ref().and_then(|name| self.clusters.get(name)?.login.clone());
        if let (Some(name), false) = (&known, replaces)
            && self.login(name).is_some_and(|folder| folder.join(FILE_NAME).exists())
        {
            return Err(format!("this machine is already logged in to cluster {name}: add --replace"));
        }
        let mut becomes_default = self.clusters.is_empty();
        if replaces && place.is_none() {
            place = self.default.as_ref().and_then(|name| self.clusters.get_mut(name)?.login.take());
            becomes_default |= place.is_some();
            self.drop_empty();
        }
        let name = known.unwrap_or_else(|| self.unused_name(&list.cluster));
        let place =
            place.unwrap_or_else(|| if becomes_default { TOP.into() } else { self.unused_folder(&name) });

        let folder = self.directory.join(&place);
        create_private_dir(&folder)?;
        for (file, text) in LOGIN_FILES.into_iter().zip([&issued.ca, &issued.chain, &issued.key]) {
            small_file::replace(&folder, file, text)?;
        }
        let [ca, cert, key] = LOGIN_FILES.map(|file| Some(file.into()));
        ClientFile { ca, cert, key, ..addresses }.save(&folder)?;
        let saved = self.clusters.entry(name.clone()).or_default();
        saved.identify(&list.cluster, Some(list));
        saved.login = Some(place);
        if becomes_default {
            self.default = Some(name.clone());
        }
        Ok(name)
    }

    /// Deletes the login of the named cluster, or else of the default. Returns the cluster's name.
    pub fn remove_login(&mut self, name: Option<&str>) -> Result<String, String> {
        let choice = self.choose(name, Purpose::Data)?.ok_or("this machine has no login")?;
        let (name, folder) = (choice.name, choice.folder);
        if choice.is_peer {
            return Err(format!("this machine has no login to cluster {name}; see `starling cluster list`"));
        }
        if !ClientFile::load(&folder).is_ok_and(|file| file.key == Some(LOGIN_KEY_FILE.into())) {
            let file = folder.join(FILE_NAME);
            return Err(format!("`starling login` did not write {}, so delete it yourself", file.display()));
        }
        // While `client.toml` exists, the command can be repeated.
        for path in LOGIN_FILES.into_iter().rev().chain([FILE_NAME]).map(|file| folder.join(file)) {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                return Err(format!("cannot delete {}: {error}", path.display()));
            }
        }
        if folder != self.directory {
            let _ = fs::remove_dir(folder);
        }
        self.clusters.entry(name.clone()).or_default().login = None;
        Ok(name)
    }

    pub fn set_default(&mut self, name: &str) -> Result<(), String> {
        self.choose(Some(name), Purpose::Data)?;
        self.default = Some(name.to_owned());
        Ok(())
    }

    /// Forgets a cluster's stopped peers, and its login if the files are missing. Deletes nothing, and returns the
    /// directories.
    pub fn forget(&mut self, name: &str) -> Result<Vec<PathBuf>, String> {
        let missing_login = self.login(name).filter(|folder| !folder.join(FILE_NAME).exists());
        let Some(saved) = self.clusters.get_mut(name) else {
            return self.choose(Some(name), Purpose::Data).map(|_| Vec::new());
        };
        saved.login.take_if(|_| missing_login.is_some());
        let forgotten =
            Vec::from_iter(saved.peers.extract_if(.., |data| !is_running(data)).chain(missing_login));
        match (&forgotten[..], &saved.peers[..]) {
            ([], []) => Err(format!(
                "cluster {name} has no peer on this machine; `starling logout {name}` removes a login"
            )),
            ([], _) => Err(format!("this machine's peer of cluster {name} is running: stop it first")),
            _ => Ok(forgotten),
        }
    }

    /// The cluster that has this access list. Only its CA identifies one that 0.7.0 saved.
    fn find(&self, list: &AccessList, ca: &str) -> Option<String> {
        let by_key =
            self.clusters.iter().find(|(_, saved)| saved.has_list(list)).map(|(name, _)| name.clone());
        by_key.or_else(|| self.with_ca(ca).filter(|name| self.clusters[name].first_key.is_none()))
    }

    /// A replaced login leaves its directory to the new one, so a name may be free while its directory is not.
    fn unused_folder(&self, name: &str) -> PathBuf {
        let folder = Path::new("logins").join(name);
        let numbered = (2_u32..).map(|number| folder.with_file_name(format!("{name}-{number}")));
        let is_free =
            |folder: &PathBuf| self.clusters.values().all(|saved| saved.login.as_ref() != Some(folder));
        [folder.clone()].into_iter().chain(numbered).find(is_free).unwrap_or_default()
    }
}

impl SavedCluster {
    fn has_list(&self, list: &AccessList) -> bool {
        self.may_be_named(Some(&list.cluster)) && self.first_key.is_some_and(|key| list.grant(key).is_some())
    }

    fn identify(&mut self, name: &str, list: Option<&AccessList>) {
        let first =
            list.and_then(|list| list.grants.iter().find(|grant| grant.is_peer() && grant.issuer.is_none()));
        self.first_key = self.first_key.or(first.map(|grant| grant.id));
        self.name = Some(name.to_owned());
    }
}

fn create_private_dir(path: &Path) -> Result<(), String> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path).map_err(|error| format!("cannot create {}: {error}", path.display()))
}
