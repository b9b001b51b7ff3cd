//! Peers and logins keep what the user gave them, and need nothing that has served its purpose.

use std::fs;

use super::machine::Machine;
use super::{assert_says, wait_for_log};
use crate::program::eventually;

#[test]
fn logins_and_peers_keep_host_names_and_forwarded_addresses() {
    let first = Machine::new();
    let port = first.address.rsplit_once(':').unwrap().1;
    let name = format!("localhost:{port}");
    let n1 = first.start(&["--new", "--name", "n1", "--advertise", &format!("{name},{}", first.address)]);
    wait_for_log(&n1, "now use this peer");
    wait_for_log(&n1, "serving");

    let client = first.invite_client(&["shop", "--advertise", "127.0.0.1,127.0.0.9"]);
    client.run("set fruit apple").ok();
    let file = client.place.path("config/client.toml");
    let saved = fs::read_to_string(&file).unwrap();
    assert_says(&saved, &format!(r#"given = ["127.0.0.1:{port}", "127.0.0.9:{port}", "{name}"]"#));
    let without_members =
        saved.lines().map(|line| if line.starts_with("connect") { "connect = []" } else { line });
    fs::write(&file, Vec::from_iter(without_members).join("\n")).unwrap();
    assert_eq!(client.run("get fruit").ok().out, "apple\n");

    let second = Machine::new();
    drop(second.join(&first, "n2"));
    let _n2 = second.start(&[]);
    eventually("n2 has restarted", || second.run("get fruit --via n2").out == "apple\n");
    assert_says(&second.read("peer.toml"), &format!(r#"seeds = ["{name}"]"#));
}

#[test]
fn only_a_peer_that_has_joined_starts_without_its_invitation_file() {
    let ((first, _n1), second) = (Machine::first(), Machine::new());
    let file = second.place.text("invitation");
    let flags = ["--invite-file", &file];
    second.fail_to_start(&flags).failed(1, "cannot read the invitation");
    assert!(second.files().is_empty());

    let invite = first.invite(&[]);
    fs::write(&file, &invite.line).unwrap();
    let n2 = second.start(&flags);
    invite.finish().ok();
    drop(n2);
    fs::write(&file, "mistyped").unwrap();
    second.fail_to_start(&flags).failed(2, "this is not an invitation");
    fs::write(&file, "").unwrap();
    wait_for_log(&second.start(&flags), "now use this peer");
    fs::remove_file(&file).unwrap();
    wait_for_log(&second.start(&flags), "now use this peer");
}
