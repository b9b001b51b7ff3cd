//! The systemd units in `deploy`.

use std::fs;
use std::process::Command;

use crate::program::is_installed;

#[test]
fn systemd_units_are_valid() {
    if !is_installed(&["systemd-analyze", "--version"], "apt install systemd") {
        return;
    }
    for name in ["starling", "starling-gateway", "starling-backup"] {
        let unit =
            fs::read_to_string(format!("{}/deploy/{name}@.service", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert!(unit.contains("ExecStart=starling "), "{unit}");
        // `systemd-analyze` requires the binary to exist, so point the unit at the test build.
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join(format!("{name}@test.service"));
        fs::write(
            &copy,
            unit.replace("ExecStart=starling", concat!("ExecStart=", env!("CARGO_BIN_EXE_starling"))),
        )
        .unwrap();
        let ran = Command::new("systemd-analyze").arg("verify").arg("--man=no").arg(&copy).output().unwrap();
        let said = String::from_utf8_lossy(&ran.stderr);
        // Ignore messages about the machine's other units.
        let ours: Vec<&str> = said.lines().filter(|line| line.contains("starling")).collect();
        assert!(ran.status.success() && ours.is_empty(), "{said}");
    }
}
