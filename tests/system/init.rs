//! `starling init`, and rehearsals of its bundles.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use starling::client::{Client, ConnectOptions, Credentials};

use crate::cluster::{Writers, all_are_there};
use crate::lab::{count, poll};
use crate::program::{PATIENCE, Place, Ran, children, eventually, runs, signal, wait};

const HOSTS: &str = "192.0.2.1 192.0.2.2 192.0.2.3";

/// A cluster's directory, `prod`.
struct Directory(Place);

/// The processes of a rehearsal, which stop when this is dropped.
struct Rehearsal(std::process::Child);

impl Directory {
    fn init(&self, line: &str) -> Ran {
        let directory = self.0.text("prod");
        self.0.run(&Vec::from_iter(["init", &directory].into_iter().chain(line.split_whitespace())))
    }

    fn rehearse(&self, name: &str) -> Rehearsal {
        let mut command = self.0.command(&["init", &self.0.text("prod"), "--rehearse", name]);
        Rehearsal(command.stdout(Stdio::null()).spawn().unwrap())
    }

    /// Runs a command as the admin of the rehearsal.
    fn admin(&self, line: &str) -> Ran {
        eventually("the rehearsal starts", || self.0.path("prod/rehearsal/client.toml").exists());
        let mut command = self.0.command(&Vec::from_iter(line.split(' ')));
        let ran = command.env("STARLING_CONFIG_DIR", self.0.path("prod/rehearsal")).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ran { code: ran.status.code(), out: text(ran.stdout), err: text(ran.stderr) }
    }

    /// The address of each host's first node.
    fn seeds(&self) -> Vec<SocketAddr> {
        let settings: toml::Table = self.read("rehearsal/client.toml").parse().unwrap();
        settings["connect"]
            .as_array()
            .unwrap()
            .iter()
            .map(|seed| seed.as_str().unwrap().parse().unwrap())
            .collect()
    }

    fn credentials(&self, folder: &str, name: &str) -> Credentials {
        let [ca, cert, key] = ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")]
            .map(|file| self.read(&format!("{folder}/{file}")));
        Credentials::from_pem(&ca, &cert, &key).unwrap()
    }

    fn client(&self) -> Client {
        wait(Client::connect(ConnectOptions::new(self.seeds(), self.credentials("admin", "admin")))).unwrap()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.path("prod").join(file)).unwrap()
    }

    fn files(&self) -> BTreeMap<PathBuf, String> {
        fn visit(path: &Path, files: &mut BTreeMap<PathBuf, String>) {
            match fs::read_dir(path) {
                Ok(entries) => entries.for_each(|entry| visit(&entry.unwrap().path(), files)),
                Err(_) => files.extend(fs::read_to_string(path).map(|text| (path.to_owned(), text))),
            }
        }
        let mut files = BTreeMap::new();
        visit(&self.0.path("prod"), &mut files);
        files
    }
}

impl Drop for Rehearsal {
    fn drop(&mut self) {
        if self.0.try_wait().unwrap().is_none() {
            signal(self.0.id().into(), "-TERM");
            self.0.wait().unwrap();
        }
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_loses_nothing_when_a_host_of_two_nodes_dies_and_is_replaced() {
    let prod = Directory(Place::new());
    prod.init(&format!("{HOSTS} --nodes-per-host 2 --memory 2GiB")).ok();
    let mut hosts = vec![prod.rehearse("192.0.2.1")];
    eventually("status says why it waits", || {
        prod.admin("status --wait 1s").err.contains("2 of 6 nodes are present")
    });
    hosts.extend(["192.0.2.2", "192.0.2.3"].map(|host| prod.rehearse(host)));
    let status = prod.admin("status --wait 2m").ok().out;
    assert!(status.contains("survives the loss of any 1 of host1, host2, host3"), "{status}");
    let [first, second, _] = prod.seeds()[..] else { panic!("there are three hosts") };
    assert!(
        prod.admin("members set --replicas 5 --dry-run").ok().out.contains("two replicas on the same host")
    );
    prod.admin("members ok-to-stop n1 n2 n3").failed(1, "of the keys would lose their quorum");
    prod.admin(&format!("members ok-to-stop --host {} --wait 2m", second.ip())).ok();

    let client = prod.client();
    let writers = Writers::start(&client);
    let replicated = || count(&client, "n1", "keys").unwrap_or(0);
    eventually("the writers have started", || replicated() > 50);
    let nodes = children(hosts[1].0.id());
    assert_eq!(nodes.len(), 2);
    nodes.iter().for_each(|pid| signal(*pid, "-KILL"));
    eventually("the host is down", || !nodes.iter().any(|pid| runs(*pid)));
    let before = replicated();
    eventually("the writes continue", || replicated() > before + 50);
    let (written, failed) = writers.stop();
    assert!(failed.is_empty(), "{failed:?}");
    all_are_there(&client, &written);
    prod.admin(&format!("members ok-to-stop --host {}", first.ip())).failed(1, "n3 is not responding");

    let steps = prod.init("--replace 192.0.2.2=192.0.2.4").ok().out;
    let replace = steps.lines().find_map(|line| line.split_once(" starling ")).unwrap().1;
    assert_eq!(replace, "members replace n3=n7 n4=n8");
    let _replacement = prod.rehearse("192.0.2.4");
    eventually("the new nodes are known", || prod.admin(&format!("{replace} --dry-run")).code == Some(0));
    prod.admin(replace).ok();
    assert!(prod.admin("status --wait 2m").ok().out.contains("6 of 6 nodes up"));
    all_are_there(&client, &written);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs all of 127.0.0.0/8")]
fn application_gets_a_gateway_and_a_token_for_its_prefix() {
    let prod = Directory(Place::new());
    assert!(prod.init("db0.example").ok().err.contains("1 of 3 replicas"));
    // A first rehearsal must also work after the initial hosts are gone.
    fs::remove_dir_all(prod.0.path("prod/hosts/db0.example")).unwrap();
    prod.init("--replace db0.example=db1.example").ok();
    let _host = prod.rehearse("db1.example");
    prod.admin("status --wait 2m").ok();
    prod.init("--app shop").ok();
    let _gateway = prod.rehearse("shop");
    let mut redis = poll("the gateway listens", || TcpStream::connect((prod.seeds()[0].ip(), 6_379)).ok());
    redis.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(redis, "GET cart\r\nAUTH {}\r\nSET cart milk\r\nQUIT\r\n", prod.read("apps/shop/token").trim())
        .unwrap();
    let mut replies = String::new();
    redis.read_to_string(&mut replies).unwrap();
    assert!(replies.starts_with("-NOAUTH") && replies.ends_with("+OK\r\n+OK\r\n+OK\r\n"), "{replies}");
    assert_eq!(prod.admin("get shop/cart").ok().out, "milk\n");
    assert_eq!(prod.read("hosts/db1.example/etc/tokens"), prod.read("apps/shop/etc/tokens"));
}

#[test]
fn later_runs_keep_every_key_and_no_bundle_has_the_key_of_the_ca() {
    let prod = Directory(Place::new());
    prod.init(HOSTS).ok();
    prod.init("--app shop").ok();
    let mut keys = prod.files();
    keys.retain(|path, _| path.extension().is_some_and(|extension| extension == "key"));
    assert_eq!(keys.len(), 6);
    for line in [HOSTS, "192.0.2.4", "--replace 192.0.2.4=192.0.2.4", "--app shop", "--app blog"] {
        prod.init(line).ok();
    }
    let files = prod.files();
    assert!(keys.iter().all(|(path, key)| files[path] == *key));
    let ca_key = prod.read("authority/ca.key");
    assert_eq!(files.values().filter(|text| text.contains(&ca_key)).count(), 1);
    let added = prod.read("hosts/192.0.2.4/etc/n5.toml");
    assert!(added.contains("zone = \"host4\"") && !added.contains("found"), "{added}");
    assert_eq!(prod.read("hosts/192.0.2.4/etc/tokens"), prod.read("hosts/192.0.2.1/etc/tokens"));
}

#[test]
fn refused_runs_change_nothing() {
    let prod = Directory(Place::new());
    prod.init("a b").failed(2, "add a third host");
    prod.init("a b --replicas 3 --nodes-per-host 2").failed(2, "at least 3 hosts");
    prod.init("--app shop").failed(2, "has no cluster yet");
    assert!(!prod.0.path("prod").exists());
    prod.init(HOSTS).ok();
    let files = prod.files();
    for (line, why) in [
        ("192.0.2.4 --app shop/x", "not a valid name"),
        ("192.0.2.4 --memory 100M", "too little"),
        ("192.0.2.1 --nodes-per-host 2", "never rewrites"),
        ("--replace 192.0.2.9=192.0.2.4", "has no host 192.0.2.9"),
        ("--replicas 5", "members set --replicas"),
        ("--rehearse 192.0.2.9", "has no host or application"),
    ] {
        prod.init(line).failed(2, why);
        assert!(prod.files() == files, "{line}");
    }
}

#[test]
fn shared_settings_are_checked_and_reach_new_hosts() {
    let prod = Directory(Place::new());
    prod.init(HOSTS).ok();
    for (text, why) in [
        ("limits.value_max = 1", "unknown field"),
        ("hints.replay_batch = 0", "at least 1"),
        ("log.level = '=='", "=="),
    ] {
        prod.0.write("prod/settings.toml", text.as_bytes());
        let files = prod.files();
        prod.init("192.0.2.4").failed(1, why);
        assert!(prod.files() == files, "{text}");
    }
    prod.0.write("prod/settings.toml", b"limits.siblings_max = 9");
    assert_eq!(prod.init("192.0.2.4").ok().err, "");
    assert!(prod.read("hosts/192.0.2.4/etc/settings.toml").contains("siblings_max = 9"));
}

#[test]
fn outdated_scripts_are_updated_unless_they_have_been_edited() {
    let prod = Directory(Place::new());
    prod.init(&format!("{HOSTS} --app shop")).ok();
    let new = prod.files();
    for file in new.keys().filter(|file| file.ends_with("install") || file.ends_with("starling@.service")) {
        // The checksum is that of the first line.
        fs::write(file, "# Outdated\n# Generated by starling init: 682d897f870c0515\n").unwrap();
    }
    let edits = [
        ("hosts/192.0.2.1/starling@.service", "# Edited\n"),
        ("hosts/192.0.2.1/etc/n1.toml", "[hints]\nbytes_max = 0\n"),
    ];
    for (file, line) in edits {
        prod.0.write(&format!("prod/{file}"), (prod.read(file) + line).as_bytes());
    }
    let warnings = prod.init("192.0.2.4").ok().err;
    assert!(
        warnings.matches("has been edited").count() == 1 && warnings.contains("do not get hints.bytes_max,"),
        "{warnings}"
    );
    assert!(edits.iter().all(|(file, line)| prod.read(file).ends_with(line)));
    let updated = prod.files();
    assert!(
        new.iter().filter(|(file, _)| file.ends_with("install")).all(|(file, text)| updated[file] == *text)
    );
}

#[test]
fn mistyped_host_is_taken_back() {
    let prod = Directory(Place::new());
    prod.init("192.0.2.1, 192.0.2.2, 192.0.2.33, 192.0.2.44").ok();
    fs::remove_file(prod.0.path("prod/hosts/192.0.2.44/not-installed")).unwrap();
    prod.init("--remove 192.0.2.44").failed(2, "may have been installed");
    prod.init("--remove 192.0.2.44 --yes").ok();
    prod.init("--remove 192.0.2.33 192.0.2.3").ok();
    for file in ["192.0.2.1/etc/n1.toml", "192.0.2.3/etc/n5.toml"] {
        let settings = prod.read(&format!("hosts/{file}"));
        assert!(settings.contains("\"192.0.2.2:7400\", \"192.0.2.3:7400\"]\nfound = 3\n"), "{settings}");
    }
    assert_eq!(fs::read_dir(prod.0.path("prod/hosts")).unwrap().count(), 3);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs all of 127.0.0.0/8")]
fn revocation_ends_open_connections_and_covers_certificates_from_before_a_renewal() {
    let prod = Directory(Place::new());
    prod.init("db1.example --app shop").ok();
    let _host = prod.rehearse("db1.example");
    prod.admin("status --wait 2m").ok();
    let credentials = || prod.credentials("apps/shop/etc", "shop");
    let connect = |credentials: &Credentials| {
        wait(Client::connect(ConnectOptions::new(prod.seeds(), credentials.clone())))
    };
    let (old, files) = (credentials(), prod.files());
    prod.init("--renew").ok();
    assert_eq!(
        prod.files()
            .iter()
            .filter(|(file, text)| files.get(*file) != Some(text) && file.extension() == Some("key".as_ref()))
            .count(),
        3
    );
    let renewed = credentials();
    assert_eq!((renewed.identity(), renewed.scope()), (old.identity(), old.scope()));
    let client = connect(&renewed).unwrap();
    wait(client.put_blind("shop/cart", "milk")).unwrap();

    prod.init("--revoke shop").ok();
    assert_eq!(prod.read("hosts/db1.example/etc/tokens"), "");
    prod.init("--app shop").ok();
    eventually("the open connection fails", || wait(client.get("shop/cart")).is_err());
    for revoked in [old, renewed] {
        let error = connect(&revoked).err().unwrap().to_string();
        assert!(error.contains("revoked"), "{error}");
    }
    assert_eq!(wait(connect(&credentials()).unwrap().get("shop/cart")).unwrap().values(), ["milk"]);
}

#[test]
fn application_gets_only_new_credentials_after_a_revocation() {
    let prod = Directory(Place::new());
    prod.init(&format!(
        "{HOSTS} --app shop --prefix store: --redis-port 6390 --pipelines concurrent --allow-non-atomic"
    ))
    .ok();
    prod.0.write("prod/apps/shop/machines", b"app1\n");
    let before = prod.files();
    prod.init("--revoke shop").ok();
    let secrets = ["token", "etc/shop.key"].map(|file| &before[&prod.0.path("prod/apps/shop").join(file)]);
    assert!(!prod.files().values().any(|text| secrets.contains(&text)));
    prod.init("--app shop").ok();
    let after = prod.files();
    let changed = before
        .iter()
        .filter(|(file, text)| after[*file] != **text && file.starts_with(prod.0.path("prod/apps")));
    let changed = Vec::from_iter(changed.map(|(file, _)| file.file_name().unwrap()));
    assert_eq!(changed, ["shop.key", "shop.pem", "tokens", "token"]);
    assert_eq!(prod.credentials("apps/shop/etc", "shop").scope().to_string(), "store:");

    prod.init("--revoke shop").ok();
    prod.init("--app shop --redis-port 6391 --metrics 127.0.0.1:7481").ok();
    prod.init("--allow-non-atomic").failed(2, "--app");
    prod.init("--app shop --allow-full-flush").failed(2, "already exists");
    assert!(
        prod.read("apps/shop/etc/gateway.env")
            .contains("'store:'\nREDIS=127.0.0.1:6391\nPIPELINES=concurrent\nOPTIONS='--allow-non-atomic --metrics=127.0.0.1:7481'")
    );
    fs::remove_dir_all(prod.0.path("prod/apps/shop")).unwrap();
    assert!(prod.init("--app shop").ok().out.contains("keys under store:"));
    prod.init("--revoke shop").ok();
    prod.init("--app shop --prefix other/").ok();
    assert!(prod.read("apps/shop/etc/gateway.env").contains("PREFIX='other/'"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs all of 127.0.0.0/8")]
fn revoked_admin_is_replaced_and_recent_certificates_are_covered() {
    let prod = Directory(Place::new());
    prod.init("db1.example").ok();
    let _host = prod.rehearse("db1.example");
    prod.admin("status --wait 2m").ok();
    let works = |credentials: &Credentials| {
        wait(Client::connect(ConnectOptions::new(prod.seeds(), credentials.clone()))).is_ok()
    };
    // The second round's certificate is dated seconds ago, not a day.
    for round in ["first", "second"] {
        let lost = prod.credentials("admin", "admin");
        assert!(works(&lost));
        prod.init("--revoke admin").ok();
        eventually("the lost certificate fails", || !works(&lost));
        let flags =
            ["--authority", &prod.0.text("prod/authority"), "--out", &prod.0.text(&format!("prod/{round}"))];
        prod.0.run(&[&["cert", "client", "--name", "admin", "--role", "admin"], &flags[..]].concat()).ok();
        assert!(works(&prod.credentials("admin", "admin")) && works(&prod.credentials(round, "admin")));
    }
    prod.0.write("prod/settings.toml", b"revoked.'starling://client/admin/admin' = 4102444800");
    assert!(prod.init("--renew").ok().err.contains("admin.pem is revoked"));
}

#[test]
fn backup_job_keeps_its_retention_and_the_package_agrees_with_the_bundles() {
    let prod = Directory(Place::new());
    prod.init(&format!("{HOSTS} --backup nightly --keep 30")).ok();
    prod.init("--backup nightly --keep 7").ok();
    prod.init("--revoke nightly").ok();
    prod.init("--backup nightly").ok();
    assert!(prod.read("apps/nightly/etc/backup.env").ends_with("\nSTARLING_BACKUP_KEEP=7\n"));
    let exemption = include_str!("../../deploy/debian/needrestart.conf").trim_end();
    assert!(prod.read("hosts/192.0.2.1/install").contains(&format!("echo '{exemption}' >")));
}
