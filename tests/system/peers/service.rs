//! `starling service`, with a `systemctl` that only records its arguments.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::machine::Machine;
use super::{assert_says, wait_for_log};
use crate::program::{Place, Ran, is_installed};

/// Root would get a system unit, so the command runs as another user in a namespace.
const AS_USER: [&str; 3] = ["unshare", "--map-user=1000", "--map-group=1000"];

fn service(machine: &Machine, line: &str) -> Ran {
    let mut command = machine.place.command_of(AS_USER[0].as_ref(), &AS_USER[1..]);
    command.args([env!("CARGO_BIN_EXE_starling"), "service"]).args(line.split(' '));
    let path = format!("{}:{}", machine.place.text("bin"), std::env::var("PATH").unwrap());
    command.env("PATH", path).env("XDG_CONFIG_HOME", machine.place.path("home"));
    Place::run_command(command, "")
}

#[test]
fn service_restarts_a_peer_that_has_joined() {
    if !is_installed(&[&AS_USER[..], &["systemd-analyze", "--version"]].concat(), "apt install systemd") {
        return;
    }
    let machine = Machine::new();
    fs::create_dir(machine.place.path("bin")).unwrap();
    for (name, code) in [("systemctl", 0), ("loginctl", 1)] {
        let script =
            format!("#!/bin/sh\necho {name} \"$@\" >> '{}'\nexit {code}\n", machine.place.text("calls"));
        fs::set_permissions(
            machine.place.write(&format!("bin/{name}"), script.as_bytes()),
            PermissionsExt::from_mode(0o755),
        )
        .unwrap();
    }
    service(&machine, "install").failed(1, "there is no peer that has joined");

    let data = machine.place.text("100% my \"$peer\"");
    let peer = machine.place.node(&["--new", "--data", &data, "--listen", &machine.address]);
    wait_for_log(&peer, "now use this peer");
    wait_for_log(&peer, "serving");
    service(&machine, "install").failed(1, "stop it first");
    drop(peer);
    assert!(!machine.place.path("calls").exists());

    assert_says(&service(&machine, "install").ok().err, "loginctl enable-linger");
    let file = machine.place.path("home/systemd/user/starling-peer.service");
    let unit = fs::read_to_string(&file).unwrap();
    assert_eq!(service(&machine, "install --dry-run").ok().out, unit);
    assert_says(&unit, "/100%% my \\\"$$peer\\\"\"\n");
    assert!(unit.contains("RestartPreventExitStatus=3") && !unit.contains("--new"), "{unit}");
    let verified = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&file).output().unwrap();
    let said = String::from_utf8_lossy(&verified.stderr);
    assert!(verified.status.success() && !said.contains("starling"), "{said}");

    service(&machine, "uninstall").ok();
    assert!(!file.exists() && fs::exists(format!("{data}/format")).unwrap());
    let calls = fs::read_to_string(machine.place.path("calls")).unwrap();
    assert_says(&calls, "systemctl --user enable --now starling-peer.service");
    assert_says(&calls, "systemctl --user disable --now starling-peer.service");
}
