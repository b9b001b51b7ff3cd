//! `starling service`, with a `systemctl` that only records its arguments.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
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

#[track_caller]
fn verify(machine: &Machine, unit: &str) {
    let file = machine.place.write("starling-peer.service", unit.as_bytes());
    let verified = Command::new("systemd-analyze").args(["verify", "--man=no", &file]).output().unwrap();
    let said = String::from_utf8_lossy(&verified.stderr);
    assert!(verified.status.success() && !said.contains("starling"), "{said}\n{unit}");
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
    verify(&machine, &unit);

    service(&machine, "uninstall").ok();
    assert!(!file.exists() && fs::exists(format!("{data}/format")).unwrap());
    let calls = fs::read_to_string(machine.place.path("calls")).unwrap();
    assert_says(&calls, "systemctl --user enable --now starling-peer.service");
    assert_says(&calls, "systemctl --user disable --now starling-peer.service");
}

#[test]
fn service_has_the_settings_and_the_owner_of_the_peer_and_names_a_link_to_the_binary() {
    if !is_installed(&["systemd-analyze", "--version"], "apt install systemd") {
        return;
    }
    let machine = Machine::new();
    let config = machine.place.write("settings.toml", b"zone = 'attic'");
    let mut command = machine.node(&["--new", "--config", "settings.toml", "--log-format", "json"]);
    command.current_dir(machine.place.path(""));
    let peer = crate::program::Node::spawn(command);
    wait_for_log(&peer, "now use this peer");
    crate::program::eventually("the peer has a cluster", || machine.read("peer.toml").contains("cluster_id"));
    drop(peer);

    let install = |program: &str, search: &str| {
        let mut command = machine.place.command_of(program.as_ref(), &["service", "install", "--dry-run"]);
        command.args(["--data", &machine.place.text("data")]);
        command
            .env("PATH", machine.place.path(search))
            .env("STARLING_CONFIG_DIR", machine.place.path("other"));
        Place::run_command(command, "")
    };
    for folder in ["bin", "o'brien"] {
        fs::create_dir(machine.place.path(folder)).unwrap();
        symlink(env!("CARGO_BIN_EXE_starling"), machine.place.path(folder).join("starling")).unwrap();
    }
    let (link, indirect) = (machine.place.text("bin/starling"), machine.place.text("data/../bin/starling"));
    let unit = install("starling", "bin").ok().out;
    assert_says(&unit, &format!("ExecStart=\"{link}\" node"));
    assert_says(&unit, &format!(" --config \"{config}\" --log-format \"json\"\n"));
    assert_says(&unit, &format!("STARLING_CONFIG_DIR={}\"", machine.place.text("config")));
    assert_says(&unit, &format!("WorkingDirectory=-{}\n", machine.place.text("")));
    assert!(!unit.contains("User="), "{unit}");
    verify(&machine, &unit);
    assert_eq!(install(&indirect, "nowhere").ok().out, unit);
    assert_eq!(install(env!("CARGO_BIN_EXE_starling"), "bin").ok().out, unit);
    verify(&machine, &install("starling", "o'brien").ok().out);

    // Only root can give a directory away.
    if chown(machine.place.path("data"), Some(12_345), Some(12_346)).is_ok() {
        let unit = install("starling", "bin").ok().out;
        assert_says(&unit, "User=12345\nGroup=12346\n");
        verify(&machine, &unit);
    }
    fs::remove_file(config).unwrap();
    install("starling", "bin").failed(1, "which is not a file now");
}
