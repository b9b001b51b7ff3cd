use starling_core::access::{AccessList, Grant};

use super::Purpose::{Administration, Data};
use super::edits::LOGIN_FILES;
use super::*;
use crate::authority::Issued;

struct Machine(tempfile::TempDir);

/// A cluster's name, and a number that identifies its first key and its CA.
#[derive(Clone, Copy)]
struct Cluster(&'static str, u8);

const HOME: Cluster = Cluster("home", 1);
const FRIEND: Cluster = Cluster("friend", 2);

impl Cluster {
    fn list(self) -> AccessList {
        AccessList::new(self.0, [Grant::peer(KeyId([self.1; 32]), "first")])
    }

    fn ca(self) -> String {
        format!("CA {}\n", self.1)
    }
}

impl Machine {
    fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        fs::create_dir(machine.path("config")).unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    fn edit<T>(&self, change: impl FnOnce(&mut SavedClusters) -> Result<T, String>) -> Result<T, String> {
        SavedClusters::edit(&self.path("config"), change).map(|(_, result)| result)
    }

    fn saved(&self) -> SavedClusters {
        SavedClusters::load(&self.path("config")).unwrap()
    }

    fn write_client(&self, folder: &str, cluster: Cluster) {
        fs::create_dir_all(self.path(folder)).unwrap();
        fs::write(self.path(folder).join(CA_FILE), cluster.ca()).unwrap();
        ClientFile::new(&[], Some(LOGIN_FILES.map(PathBuf::from))).save(&self.path(folder)).unwrap();
    }

    fn write_peer(&self, folder: &str, cluster: Cluster) {
        self.write_client(folder, cluster);
        fs::write(self.path(folder).join(PEER_FILE), format!("cluster = {:?}", cluster.0)).unwrap();
    }

    /// The files of 0.7.0.
    fn link_peer(&self, folder: &str, cluster: Cluster) {
        self.write_peer(folder, cluster);
        std::os::unix::fs::symlink(self.path(folder), self.path("config/peer")).unwrap();
    }

    fn start_peer(&self, folder: &str, cluster: Cluster) -> String {
        let is_first = !self.path(folder).exists();
        self.write_peer(folder, cluster);
        self.edit(|saved| saved.add_peer(&self.path(folder), Some(&cluster.list()), is_first)).unwrap()
    }

    fn log_in(&self, cluster: Cluster, replaces: bool) -> Result<String, String> {
        let issued = Issued { ca: cluster.ca(), chain: String::new(), key: String::new() };
        self.edit(|saved| saved.add_login(&cluster.list(), &issued, ClientFile::default(), replaces))
    }

    /// The chosen directory, or the error.
    fn uses(&self, name: Option<&str>, purpose: Purpose) -> String {
        match self.saved().choose(name, purpose) {
            Ok(Some(choice)) => choice.folder.strip_prefix(self.path("")).unwrap().display().to_string(),
            Ok(None) => "nothing".to_owned(),
            Err(error) => error,
        }
    }

    fn default(&self) -> String {
        self.uses(None, Data)
    }
}

#[test]
fn first_cluster_stays_the_default_until_the_user_switches() {
    let machine = Machine::new();
    assert_eq!(machine.default(), "nothing");
    machine.start_peer("own", HOME);
    machine.start_peer("shared", FRIEND);
    machine.start_peer("shared", FRIEND);
    assert_eq!(machine.log_in(Cluster("shop", 3), false).unwrap(), "shop");
    assert_eq!([machine.default(), machine.uses(Some("shop"), Data)], ["own", "config/logins/shop"]);
    assert!(machine.edit(|saved| saved.set_default("typo")).unwrap_err().contains("home, friend, shop"));

    machine.edit(|saved| saved.set_default("friend")).unwrap();
    machine.start_peer("own", HOME);
    assert_eq!(machine.default(), "shared");
    assert_eq!(machine.saved().own_peer(), Ok(Some(&*machine.path("shared"))));
    machine.edit(|saved| saved.set_default("shop")).unwrap();
    assert!(machine.saved().own_peer().unwrap_err().contains("several peers"));
}

#[test]
fn clusters_with_one_name_stay_apart() {
    let machine = Machine::new();
    machine.log_in(HOME, false).unwrap();
    assert_eq!(machine.start_peer("other", Cluster("home", 9)), "home-2");
    assert_eq!(machine.log_in(Cluster("HOME", 8), false).unwrap(), "HOME-3");
    assert_eq!(machine.uses(None, Administration), "config");
    assert!(machine.log_in(Cluster("../up", 7), false).unwrap_err().contains("not a valid name"));
}

#[test]
fn administration_uses_the_peer_and_data_the_login_also_with_an_outdated_ca() {
    let machine = Machine::new();
    machine.log_in(HOME, false).unwrap();
    fs::write(machine.path("config/ca.pem"), "before the rotation").unwrap();
    assert_eq!(machine.start_peer("own", HOME), "home");
    assert_eq!([machine.default(), machine.uses(None, Administration)], ["config", "own"]);
    machine.edit(|saved| saved.remove_login(None)).unwrap();
    assert_eq!(machine.default(), "own");
    assert!(!machine.path("config/login.key").exists());
    assert!(machine.edit(|saved| saved.remove_login(None)).unwrap_err().contains("no login"));
}

#[test]
fn no_cluster_takes_the_place_of_a_default_that_is_gone() {
    let machine = Machine::new();
    machine.start_peer("own", HOME);
    machine.log_in(FRIEND, false).unwrap();
    let assert_fails = || {
        let error = machine.default();
        assert!(error.contains("is gone") && error.contains("friend"), "{error}");
    };
    fs::remove_dir_all(machine.path("own")).unwrap();
    assert_fails();
    // A rebuilt disk brings the default back, and another cluster in its directory does not.
    machine.start_peer("own", HOME);
    assert_eq!(machine.default(), "own");
    fs::remove_dir_all(machine.path("own")).unwrap();
    machine.write_peer("own", Cluster("stranger", 5));
    assert_fails();
    machine.start_peer("own", Cluster("home", 6));
    assert_fails();

    machine.edit(|saved| saved.forget("home")).unwrap();
    assert_fails();
    machine.edit(|saved| saved.remove_login(Some("friend"))).unwrap();
    assert_eq!(machine.default(), "nothing");
    machine.log_in(HOME, false).unwrap();
    assert_eq!(machine.default(), "config");
}

#[test]
fn login_replaces_another_only_when_told_to() {
    let machine = Machine::new();
    machine.log_in(HOME, false).unwrap();
    machine.log_in(FRIEND, false).unwrap();
    assert!(machine.log_in(FRIEND, false).unwrap_err().contains("add --replace"));
    machine.log_in(FRIEND, true).unwrap();
    assert!(machine.saved().is_default("home"));

    machine.edit(|saved| saved.set_default("friend")).unwrap();
    machine.log_in(Cluster("shop", 3), true).unwrap();
    assert!(machine.saved().is_default("shop") && machine.saved().names().eq(["home", "shop"]));
    machine.log_in(FRIEND, false).unwrap();
    assert_ne!(machine.default(), machine.uses(Some("friend"), Data));
}

#[test]
fn upgrade_keeps_the_choice_of_0_7_0() {
    let peers = Machine::new();
    peers.write_peer("older", HOME);
    peers.link_peer("newest", FRIEND);
    fs::write(peers.path("config/client.toml"), "# connect = 'db1'").unwrap();
    assert_eq!(peers.default(), "newest");
    peers.start_peer("older", HOME);
    assert_eq!(peers.default(), "newest");

    for (peer, administration) in [(HOME, "own"), (FRIEND, "config")] {
        let machine = Machine::new();
        machine.write_client("config", HOME);
        machine.link_peer("own", peer);
        for _ in 0..2 {
            assert_eq!([machine.default(), machine.uses(None, Administration)], ["config", administration]);
            assert_eq!(machine.saved().own_peer(), Ok(Some(&*machine.path("own"))));
            machine.start_peer("own", peer);
        }
    }

    let client = Machine::new();
    client.write_client("config", HOME);
    client.start_peer("own", HOME);
    assert_eq!([client.default(), client.uses(None, Administration)], ["config", "own"]);

    let unmounted = Machine::new();
    unmounted.link_peer("own", HOME);
    fs::rename(unmounted.path("own"), unmounted.path("away")).unwrap();
    unmounted.log_in(FRIEND, false).unwrap();
    assert!(unmounted.default().contains("is gone"));
    fs::rename(unmounted.path("away"), unmounted.path("own")).unwrap();
    unmounted.start_peer("own", HOME);
    assert_eq!(unmounted.default(), "own");
}

#[test]
fn file_that_the_user_writes_is_the_default_until_the_user_switches() {
    let machine = Machine::new();
    machine.log_in(HOME, false).unwrap();
    machine.start_peer("shared", FRIEND);
    machine.edit(|saved| saved.set_default("friend")).unwrap();
    fs::write(machine.path("config/client.toml"), "connect = 'db1'").unwrap();
    let choice = machine.saved().choose(None, Data).unwrap().unwrap();
    assert_eq!((choice.folder, choice.known), (machine.path("config"), KnownCluster::default()));
    assert!(machine.edit(|saved| saved.remove_login(None)).unwrap_err().contains("did not write"));
    machine.edit(|saved| saved.set_default("friend")).unwrap();
    assert_eq!([machine.default(), machine.uses(Some(FILE_NAME), Data)], ["shared", "config"]);

    fs::write(machine.path("config/clusters.toml"), "default = ").unwrap();
    assert!(SavedClusters::load(&machine.path("config")).unwrap_err().contains("clusters.toml"));
}
