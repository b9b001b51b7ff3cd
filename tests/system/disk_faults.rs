//! A real node on a disk that is full or slow, fails a sync, or corrupts data.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::power_cuts::old_directory;
use crate::program::{Node, Place, Ran, eventually, free_address, is_available, is_installed, signal};

/// A single node running under `tests/support/faulty_disk.c`. It flushes each record to its store
/// immediately.
struct FaultyNode {
    place: Place,
    library: String,
    address: String,
    /// The end of the path of the file that fails.
    bad_file: &'static str,
    /// The offset in that file of a byte that cannot be read.
    bad_offset: Option<u64>,
    node: Option<Node>,
}

impl FaultyNode {
    fn new(settings: &str) -> FaultyNode {
        let mut node = FaultyNode::unstarted(settings);
        node.start(&[]);
        node
    }

    fn unstarted(settings: &str) -> FaultyNode {
        let place = Place::new();
        let library = place.preload_library("faulty_disk");
        let address = free_address().to_string();
        let node = FaultyNode { place, library, address, bad_file: "/db", bad_offset: None, node: None };
        node.configure(settings);
        node
    }

    fn configure(&self, settings: &str) {
        self.place.write("node.toml", format!("[disk]\nmemtable_bytes = 1\n{settings}\n").as_bytes());
    }

    fn start(&mut self, flags: &[&str]) {
        self.spawn(flags);
        self.await_log("serving");
    }

    fn spawn(&mut self, flags: &[&str]) {
        let (data, config) = (self.place.text("data"), self.place.text("node.toml"));
        let mut command = self.place.command(&["node", "--name", "n1", "--data", &data, "--config", &config]);
        command
            .args(["--listen", &self.address])
            .args(flags)
            .env("LD_PRELOAD", &self.library)
            .env("BAD_FILE", self.bad_file)
            .envs(self.bad_offset.map(|offset| ("BAD_PLACE", offset.to_string())));
        command
            .env("FAILED_SYNC_TRIGGER", self.place.path("fail"))
            .env("SLOW_READS_FILE", self.place.path("slow"))
            .env("FREE_BYTES_FILE", self.place.path("free"))
            .env("FREE_INODES_FILE", self.place.path("inodes"));
        self.node = Some(Node::spawn(command));
    }

    fn stop(&mut self) {
        let mut node = self.node.take().unwrap();
        signal(node.child.id().into(), "-TERM");
        assert!(node.child.wait().unwrap().success(), "{}", node.log());
    }

    #[track_caller]
    fn await_log(&self, text: &str) {
        eventually(text, || self.node.as_ref().unwrap().log().contains(text));
    }

    /// Waits until the node has exited with an error that contains `text`.
    #[track_caller]
    fn await_failure(&mut self, text: &str) {
        self.await_log(text);
        let node = self.node.as_mut().unwrap();
        eventually("the node exits", || node.child.try_wait().unwrap().is_some());
        assert_eq!(node.child.wait().unwrap().code(), Some(1), "{}", node.log());
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        self.place.run(&[arguments, &["--connect", &self.address]].concat())
    }

    fn shell(&self, lines: impl Iterator<Item = String>) -> Ran {
        self.place.run_with(&["shell", "--connect", &self.address], &lines.collect::<String>())
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn failed_sync_of_sleds_file_stops_the_node() {
    let mut target = FaultyNode::new("checkpoint_interval_ms = 100");
    target.run(&["put", "before", "1"]).ok();
    target.place.write("fail", b"");
    target.run(&["put", "after", "2", "--deadline", "1s"]);
    target.await_failure("Input/output error");
    target.start(&[]);
    target.await_log("the disk failed during the last run");
    assert_eq!(target.run(&["get", "before"]).ok().out.trim(), "1");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn node_keeps_an_inode_reserve_and_recovers_when_inodes_are_freed() {
    let mut target = FaultyNode::new("");
    let value = target.place.write("value", &[b'v'; 40_000]);
    target.place.write("inodes", b"500");
    target.run(&["put", "large", "--file", &value]).ok();
    target.stop();
    target.place.write("inodes", b"10");
    target.start(&[]);
    assert_eq!(target.run(&["get", "large"]).ok().out.trim().len(), 40_000);
    // On a busy machine, the deadline may pass before the node responds.
    eventually("the write is refused", || {
        let refused = target.run(&["put", "small", "v", "--deadline", "1s"]);
        assert_ne!(refused.code, Some(0), "{refused:?}");
        refused.err.contains("only 10 free inodes")
    });
    assert!(target.run(&["status"]).out.contains("no free inodes"));
    target.place.write("inodes", b"5000");
    target.await_log("accepting writes");
    target.run(&["put", "small", "v"]).ok();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn full_node_accepts_deletes_of_every_kind_of_key() {
    let target = FaultyNode::new("");
    let writes =
        ["put plain v\n", "increment counter\n", "put register v if-absent\n", "put conditional v\n"];
    target.shell(writes.into_iter().map(str::to_owned)).ok();
    target.configure("free_space_floor_bytes = 1000000000000000000");
    target.await_log("the node is full");
    for write in [&["put", "plain", "w"][..], &["increment", "counter"], &["put", "new", "v", "--if-absent"]]
    {
        // On a busy machine, the deadline may pass before the node responds.
        eventually("the write is refused", || {
            let refused = target.run(&[write, &["--deadline", "300ms", "--json"]].concat());
            assert_ne!(refused.json()["outcome"], "committed", "{refused:?}");
            refused.json()["outcome"] == "not_applied"
        });
    }
    for key in ["plain", "counter", "register"] {
        target.run(&["delete", key]).ok();
    }
    target.run(&["delete", "conditional", "--if-value", "v"]).ok();
    assert_eq!(target.run(&["list", "--count"]).ok().out.trim(), "0");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn corrupt_value_does_not_stop_the_node_and_the_loss_can_be_accepted_later() {
    let mut target = FaultyNode::new("warm_up_max_ms = 0");
    let value = |number: usize| format!("value-{number:03}-").repeat(100);
    target.shell((0..40).map(|number| format!("put key-{number} {}\n", value(number)))).ok();
    target.stop();
    let path = target.place.path("data/store/values/0000000001");
    let mut bytes = fs::read(&path).unwrap();
    for at in Vec::from_iter(memchr::memmem::find_iter(&bytes, &value(7))) {
        bytes[at] ^= 1;
    }
    fs::write(&path, bytes).unwrap();

    target.start(&[]);
    target.await_log("--accept-loss");
    assert_ne!(target.run(&["get", "key-7", "--deadline", "300ms"]).code, Some(0));
    target.run(&["put", "another", "v"]).ok();
    target.stop();
    target.start(&["--accept-loss"]);
    let mut keys = Vec::new();
    eventually("the keys can be listed", || {
        keys = target.run(&["list", "key-"]).out.lines().map(str::to_owned).collect();
        !keys.is_empty()
    });
    assert!(keys.len() == 39 && !keys.contains(&"key-7".to_owned()), "{keys:?}");
    let values = target.shell(keys.iter().map(|key| format!("get {key}\n"))).ok().out;
    assert!(keys.iter().all(|key| values.contains(&value(key[4..].parse().unwrap()))));
    target.run(&["put", "key-7", "again"]).ok();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn migration_starts_only_if_there_is_enough_space() {
    let mut target = FaultyNode::unstarted("free_space_floor_bytes = 0");
    let format = target.place.path("data/format");
    old_directory::unpack(old_directory::FORMAT_8, &target.place.path("data"));
    target.place.write("free", b"3000000");
    target.spawn(&["--recover"]);
    target.await_failure("needs 6 MiB of free disk space, but only 2 MiB");
    assert!(fs::read_to_string(&format).unwrap().starts_with("starling-data 8 "));

    target.place.write("free", b"7000000");
    target.start(&[]);
    assert!(fs::read_to_string(&format).unwrap().starts_with("starling-data 15 "));
    assert_eq!(target.run(&["list", "--count", "--deadline", "30s"]).ok().out.trim(), "800");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn migration_loses_nothing_to_a_failed_sync() {
    for (bad_file, message) in
        [("/store-2/values/0000000001", "The data is intact"), ("/store-2/db", "The data was not changed")]
    {
        let mut target = FaultyNode { bad_file, ..FaultyNode::unstarted("") };
        old_directory::unpack(old_directory::FORMAT_8, &target.place.path("data"));
        target.place.write("fail", b"");
        target.spawn(&[]);
        target.await_failure(message);
        target.start(&[]);
        assert_eq!(target.run(&["list", "--count", "--deadline", "30s"]).ok().out.trim(), "800");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn failed_compaction_of_sleds_file_does_not_stop_the_node() {
    let settings = "compact_floor_bytes = 0\ncheckpoint_interval_ms = 100";
    let mut target = FaultyNode { bad_file: "/store-2/db", ..FaultyNode::unstarted(settings) };
    target.place.write("fail", b"");
    target.start(&[]);
    target.await_log("cannot compact sled's file");
    target.run(&["put", "key", "value"]).ok();
    assert!(!target.place.path("data/store-2").exists());
    target.stop();
    target.start(&[]);
    assert_eq!(target.run(&["get", "key"]).ok().out.trim(), "value");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn unreadable_value_stops_the_node_until_the_disk_recovers() {
    let mut target = FaultyNode::new("warm_up_max_ms = 0");
    target.run(&["put", "key", "value"]).ok();
    target.stop();
    (target.bad_file, target.bad_offset) = ("/values/0000000001", Some(0));
    target.spawn(&[]);
    target.await_failure("Input/output error");
    // The second failure comes at startup, where `--recover` can act on it.
    target.spawn(&[]);
    target.await_failure("The data was not changed");
    target.bad_offset = None;
    target.start(&[]);
    assert_eq!(target.run(&["get", "key"]).ok().out.trim(), "value");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has sync_file_range")]
fn data_directory_refuses_to_open_in_a_shared_library() {
    let library = Path::new(env!("CARGO_BIN_EXE_starling")).with_file_name("examples/libshared_library.so");
    if is_available(library.exists(), "a shared library", "cargo build --example shared_library")
        && is_installed(&["python3", "-c", "import ctypes"], "apt install python3")
    {
        let place = Place::new();
        let script = "import ctypes, sys; ctypes.CDLL(sys.argv[1]).open_data_directory()";
        let ran = Command::new("python3")
            .args(["-c", script])
            .arg(library)
            .current_dir(place.path(""))
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&ran.stdout).contains("from a shared library"), "{ran:?}");
        assert!(!place.path("data").exists());
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn hung_read_does_not_delay_requests_for_cached_keys() {
    let mut target = FaultyNode::new("cache_bytes = 1048576");
    // The record cache cannot hold this value.
    let value = target.place.write("value", &vec![b'v'; 1_000_000]);
    target.run(&["put", "cold", "--file", &value]).ok();
    assert_eq!(target.run(&["get", "cold"]).ok().out.trim().len(), 1_000_000);
    target.stop();
    target.start(&[]);
    target.await_log("verified the store");
    target.run(&["put", "cached", "1"]).ok();
    assert_eq!(target.run(&["get", "cached"]).ok().out.trim(), "1");

    target.place.write("slow", b"3000000000");
    let refused = target.run(&["get", "cold", "--deadline", "1s"]);
    assert_ne!(refused.code, Some(0));
    eventually("the waiting requests are shed", || {
        target.run(&["get", "cold", "--deadline", "3s"]).err.contains("too slow")
    });
    target.run(&["put", "cached", "2"]).ok();
    assert_eq!(target.run(&["get", "cached", "--json"]).ok().json()["values"], serde_json::json!(["1", "2"]));
}
