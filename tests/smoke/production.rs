//! The three-command setup, rehearsed on this machine.

use std::process::{Child, Stdio};

use crate::program::{Place, eventually, signal};

/// The processes of a rehearsal, which stop when this is dropped.
struct Rehearsal(Child);

impl Drop for Rehearsal {
    fn drop(&mut self) {
        signal(self.0.id().into(), "-TERM");
        self.0.wait().unwrap();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs all of 127.0.0.0/8")]
fn cluster_written_by_init_becomes_healthy_and_serves() {
    let place = Place::new();
    let prod = place.text("prod");
    place.run(&["init", &prod, "192.0.2.1", "192.0.2.2", "192.0.2.3"]).ok();
    let mut rehearse = place.command(&["init", &prod, "--rehearse"]);
    let _rehearsal = Rehearsal(rehearse.stdout(Stdio::null()).spawn().unwrap());
    eventually("the rehearsal starts", || place.path("prod/rehearsal/client.toml").exists());
    let admin = |arguments: &[&str]| {
        let mut command = place.command(arguments);
        let ran = command.env("STARLING_CONFIG_DIR", place.path("prod/rehearsal")).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        String::from_utf8(ran.stdout).unwrap()
    };
    let status = admin(&["status", "--wait", "2m"]);
    assert!(status.contains("3 of 3 nodes up"), "{status}");
    admin(&["set", "fruit", "apple"]);
    assert_eq!(admin(&["get", "fruit"]), "apple\n");
}
