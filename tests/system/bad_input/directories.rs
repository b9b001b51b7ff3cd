//! If a stopped node's data directory is corrupted, startup fails with a message that says how to recover.

use std::fs;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::*;

/// The flag that every such message must name.
const RECOVERY_FLAG: &str = "--recover";

/// The name of the corrupted part, its file, how to corrupt it, and words that the message must contain
/// besides the flag.
type Case = (&'static str, fn(&TestNode) -> PathBuf, fn(&mut Vec<u8>), &'static str);

fn segment(target: &TestNode) -> PathBuf {
    let files = fs::read_dir(target.place.path("data/log")).unwrap().map(|file| file.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "seg")).min().unwrap()
}

#[test]
fn start_fails_on_a_corrupt_directory_without_changing_it() {
    let cases: [Case; 6] = [
        ("the head of the first group", segment, |bytes| bytes[9] ^= 1, "the log"),
        ("a length in it", segment, |bytes| bytes[33] ^= 0x40, "the log"),
        ("its body", segment, |bytes| bytes[70] ^= 2, "the log"),
        ("its checksum", segment, |bytes| bytes[50] ^= 0x80, "the log"),
        (
            "the name of the log",
            |target| target.place.path("data/format"),
            |bytes| bytes[20] = if bytes[20] == b'0' { b'1' } else { b'0' },
            "format is corrupt",
        ),
        (
            "the name of the store",
            |target| target.place.path("data/current"),
            |bytes| *bytes = b"store-7 0123\n".to_vec(),
            "current is corrupt",
        ),
    ];
    let mut target = TestNode::start();
    for (what, file, corrupt, words) in cases {
        target.node.child.kill().unwrap();
        target.node.child.wait().unwrap();
        let file = file(&target);
        let good = fs::read(&file).ok();
        let mut bytes = good.clone().unwrap_or_default();
        corrupt(&mut bytes);
        fs::write(&file, &bytes).unwrap();
        let (data, address) = (target.place.text("data"), target.address.clone());
        let node = ["node", "--data", &data, "--name", "n1", "--listen", &address];
        let ran = target.place.run(&node).failed(1, words);
        assert!(ran.err.contains(RECOVERY_FLAG), "{what}: {}", ran.err);
        assert_eq!(fs::read(&file).unwrap(), bytes, "{what} must be preserved for inspection");
        match good {
            Some(good) => fs::write(&file, good).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }
        (target.node, target.address) = target.place.lone_node();
        target.assert_unharmed();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn unreadable_sector_fails_one_start_and_loses_nothing() {
    let mut target = TestNode::start();
    let keys: String = (0..500).map(|number| format!("put key-{number} {number:0500}\n")).collect();
    target.place.run_with(&["shell", "--connect", &target.address], &keys).ok();
    kill(Pid::from_raw(target.node.child.id() as i32), Signal::SIGTERM).unwrap();
    target.node.child.wait().unwrap();
    let library = target.place.preload_library("faulty_disk");
    let (data, address) = (target.place.text("data"), target.address.clone());
    let store = target.place.path("data/store/db");
    let good = fs::read(&store).unwrap();
    let used = good.iter().rposition(|byte| *byte != 0).unwrap();
    let segment = segment(&target);
    let segment = segment.to_str().unwrap().rsplit_once("data").unwrap().1;
    let places = [
        ("/store/db", 0),
        ("/store/db", 5_000),
        ("/store/db", used / 2),
        ("/store/db", used),
        (segment, 100),
    ];
    for (file, at) in places {
        let mut node = target.place.command(&["node", "--data", &data, "--name", "n1", "--listen", &address]);
        node.env("LD_PRELOAD", &library).env("BAD_FILE", file).env("BAD_PLACE", at.to_string());
        let output = node.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{file} {at}: {said}");
        for words in ["Input/output error", "The data was not changed", RECOVERY_FLAG] {
            assert!(said.contains(words), "{file} {at}: {said}");
        }
        assert!(fs::read(&store).unwrap() == good, "{file} {at}: the store was changed");
    }
    (target.node, target.address) = target.place.lone_node();
    target.assert_unharmed();
    let gets: String = (0..500).map(|number| format!("get key-{number}\n")).collect();
    let ran = target.place.run_with(&["shell", "--connect", &target.address], &gets).ok();
    for number in 0..500 {
        assert!(ran.out.contains(&format!("key-{number}: {number:0500}")), "key-{number}");
    }
}
