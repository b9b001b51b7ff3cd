//! `install --upgrade` on a cluster that the last release has set up. The scripts and the nodes are real. `ssh` and
//! `systemctl` are the stand-ins in this folder; `tests/long/package.sh` uses the real ones.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::program::{Place, Ran, eventually, is_in_own_network, runs, signal};
use crate::{new_binary, old_binary};

const HOSTS: [&str; 3] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];

/// The machine of the gateway and the backup job.
const APP: &str = "192.0.2.4";

/// The operator's machine, with the other machines in `machines`.
struct Fleet(Place);

impl Fleet {
    fn of_old_release() -> Fleet {
        let (fleet, scripts) =
            (Fleet(Place::new()), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/long/upgrade"));
        fleet
            .shell(&format!(
                r#"mkdir bin && cp '{scripts}/ssh' bin && ip address add 192.0.2.0/24 dev lo
            for machine in {} {APP}; do (
                mkdir -p machines/$machine && cd machines/$machine
                mkdir -p etc/systemd/system usr/local/bin var/lib/starling-backup
                cp '{scripts}/systemctl' usr/local/bin
                printf '#!/bin/sh\ntail -n 15 "$MACHINE/$5.log"\n' >usr/local/bin/journalctl
                chmod +x usr/local/bin/journalctl
                # The user namespace has only root.
                for user in root starling starling-gateway starling-backup; do
                    echo "$user:x:0:0::/:/bin/sh" >>etc/passwd && echo "$user:x:0:" >>etc/group
                done
            ) done"#,
                HOSTS.join(" ")
            ))
            .ok();
        fleet.use_binary(&old_binary());
        fleet
            .shell(&format!(
                "starling init prod {} --app shop && starling init prod --backup nightly
            prod/install {0} shop={APP} nightly={APP}
            starling status --wait 2m
            starling put shop/fruit apple --w all",
                HOSTS.join(" ")
            ))
            .ok();
        fleet.use_binary(&new_binary());
        fleet.shell("starling init prod").ok();
        fleet.take_events();
        fleet
    }

    fn use_binary(&self, binary: &Path) {
        let _ = fs::remove_file(self.0.path("bin/starling"));
        symlink(binary, self.0.path("bin/starling")).unwrap();
    }

    fn shell(&self, script: &str) -> Ran {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.0.path(""));
        command.env("PATH", format!("{}:{}", self.0.text("bin"), std::env::var("PATH").unwrap()));
        command
            .env("MACHINES", self.0.path("machines"))
            .env("STARLING_CONFIG_DIR", self.0.path("prod/admin"));
        Place::run_command(command, "")
    }

    fn upgrade(&self, options: &str) -> Ran {
        let ran = self.shell(&format!("WAIT=2m prod/install --upgrade bin/starling {options}"));
        println!("{}{}", ran.out, ran.err);
        ran
    }

    /// The starts and stops since the last call, sorted.
    fn take_events(&self) -> Vec<String> {
        let out = self.shell("touch machines/events && sort machines/events && rm machines/events").ok().out;
        out.lines().map(|line| line.replace("starling", "").replace(".service", "")).collect()
    }

    fn machines_with_the_new_binary(&self) -> Vec<&str> {
        let is_new = |machine: &&str| {
            self.shell(&format!("cmp -s bin/starling machines/{machine}/usr/local/bin/starling")).code
                == Some(0)
        };
        HOSTS.into_iter().chain([APP]).filter(is_new).collect()
    }

    fn running_services(&self, pattern: &str) -> Vec<u64> {
        let pids = self.shell(&format!("cat machines/*/{pattern}.pid")).out;
        pids.lines().map(|pid| pid.parse().unwrap()).filter(|pid| runs(*pid)).collect()
    }

    fn kill(&self, pattern: &str) {
        self.running_services(pattern).into_iter().for_each(|pid| signal(pid, "-KILL"));
        eventually("the services exit", || self.running_services(pattern).is_empty());
    }

    #[track_caller]
    fn assert_untouched(&self) {
        assert_eq!((self.machines_with_the_new_binary(), self.take_events()), (vec![], vec![]));
    }

    #[track_caller]
    fn assert_upgraded(&self) {
        assert_eq!(self.machines_with_the_new_binary().len(), 4);
        assert_eq!(self.shell("starling get shop/fruit --r all").ok().out, "apple\n");
        assert!(!self.0.path("prod/rollout").exists());
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.kill("*");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs namespaces")]
fn upgrade_backs_up_and_then_restarts_everything() {
    if !is_in_own_network() {
        return;
    }
    let fleet = Fleet::of_old_release();
    assert!(fleet.upgrade("").ok().out.ends_with("verdict: healthy - 3 of 3 nodes up\n"));
    let events = "start -backup@nightly, start -backup@nightly.timer, start -gateway@shop, start @n1, start @n2, \
                  start @n3, stop -gateway@shop, stop @n1, stop @n2, stop @n3";
    assert_eq!(fleet.take_events().join(", "), events);
    fleet.assert_upgraded();
    let restore = format!("starling restore machines/{APP}/var/lib/starling-backup/nightly --dry-run --json");
    assert_eq!(fleet.shell(&restore).ok().json()["equal"], 1);

    // A second run has nothing to restart but the timer.
    fleet.upgrade("").ok();
    assert_eq!(fleet.take_events(), ["start -backup@nightly.timer"]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs namespaces")]
fn failed_check_changes_nothing() {
    if !is_in_own_network() {
        return;
    }
    let fleet = Fleet::of_old_release();
    fleet.upgrade("192.0.2.1").failed(1, "the hosts must be upgraded together");
    fleet.shell("touch machines/192.0.2.3/unreachable").ok();
    fleet.upgrade("").failed(1, "nothing was installed or stopped, because the checks failed on: 192.0.2.3");
    fleet.shell("rm machines/192.0.2.3/unreachable && head -c 100 bin/starling >truncated").ok();
    fleet.shell("prod/install --upgrade truncated").failed(1, "does not run on this machine");
    fleet.assert_untouched();

    fleet.shell(&format!("touch machines/{APP}/broken")).ok();
    fleet.upgrade("").failed(1, "the backup on 192.0.2.4 failed");
    assert_eq!(fleet.take_events(), ["start -backup@nightly"]);
    fleet.shell(&format!("rm machines/{APP}/broken")).ok();
    fleet.kill("starling@n2.service");
    fleet.shell("WAIT=3s prod/install --upgrade bin/starling").failed(1, "the health check failed");
    fleet.assert_untouched();

    // This is how an operator upgrades after copying the data directories.
    fleet.kill("starling@*");
    fleet.upgrade("").failed(1, "starling@n1.service is not running");
    fleet.upgrade("--skip-checks").ok();
    fleet.assert_upgraded();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs namespaces")]
fn failed_hosts_are_named_and_the_next_run_finishes_the_upgrade() {
    if !is_in_own_network() {
        return;
    }
    let fleet = Fleet::of_old_release();
    // The installation fails on the second host, after the checks.
    fleet.shell("mv machines/192.0.2.2/etc/sysctl.d saved && touch machines/192.0.2.2/etc/sysctl.d").ok();
    fleet.upgrade("").failed(1, "cannot install hosts/192.0.2.2=192.0.2.2. Nothing was stopped");
    assert_eq!(fleet.take_events(), ["start -backup@nightly"]);

    // The health check works although the first host has the new binary. Then the second host's node does not start.
    fleet.shell("rm machines/192.0.2.2/etc/sysctl.d && touch machines/192.0.2.2/broken").ok();
    let failure = fleet.upgrade("").failed(1, "the upgrade is incomplete");
    for line in ["192.0.2.1: upgraded", "192.0.2.2: FAILED", "192.0.2.3: upgraded"] {
        assert!(failure.err.contains(line), "{failure:#?}");
    }
    assert!(failure.out.contains("this machine is broken"), "{failure:#?}");
    eventually("the other hosts serve", || fleet.shell("starling get shop/fruit").out == "apple\n");
    fleet.take_events();

    fleet.shell("mv machines/192.0.2.2/broken machines/192.0.2.2/unreachable").ok();
    fleet.upgrade("").failed(1, "192.0.2.2: FAILED");
    fleet.shell("rm machines/192.0.2.2/unreachable").ok();
    fleet.upgrade("").ok();
    assert_eq!(
        fleet.take_events(),
        ["start -backup@nightly.timer", "start -backup@nightly.timer", "start @n2"]
    );
    fleet.assert_upgraded();
}
