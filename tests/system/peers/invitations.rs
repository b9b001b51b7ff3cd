//! Invitations that go wrong, and those for existing members.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use starling::transport::authority::cluster_ca::generate_key;
use starling::transport::invitation::{Application, Invitation};

use super::machine::Machine;
use super::{Invite, assert_says, wait_for_log};
use crate::program::{Node, eventually, wait};

#[test]
fn bad_invitations_are_explained_and_write_nothing() {
    let ((first, _n1), newcomer) = (Machine::first(), Machine::new());
    let expiring = first.invite(&["--ttl", "1s"]);
    let text = expiring.text();
    expiring.finish().failed(1, "expired unused");
    newcomer.fail_to_start(&["--invite", &text]).failed(1, "An invitation expires when");

    let file = newcomer.place.write("invitation", text.as_bytes());
    for (flags, code, reason) in [
        (&["--invite", &text[..60]][..], 2, "truncated"),
        (&["--invite", "hello"], 2, "not an invitation"),
        (&["--invite", &file], 2, "use --invite-file"),
        (&["--invite", &text, "--found", "3"], 1, "cannot be combined"),
        (&["--invite", &text, "--weight", "0"], 1, "weight"),
        (&["--invite-file", &text], 1, "belongs in a variable"),
        (&["--join", &text], 2, "belongs in a variable"),
        (&["--seed", &text], 1, "belongs in a variable"),
        (&[&text], 2, "belongs in a variable"),
        (&["--join", "db1"], 2, "--seed HOST"),
    ] {
        let ran = newcomer.fail_to_start(flags).failed(code, reason);
        assert!(!ran.err.contains(&text[10..30]), "{ran:?}");
    }

    // Another invitation now has the port of the expired one.
    let port = text.parse::<Invitation>().unwrap().addresses().next().unwrap().port().to_string();
    let _later = Invite::start(first.place.command(&["invite", "--port", &port]));
    newcomer.fail_to_start(&["--invite-file", &file]).failed(1, "its key does not match this invitation");
    assert_eq!(newcomer.files(), [""; 0]);
}

#[test]
fn refusals_leave_the_invitation_unused() {
    let ((first, _n1), (foreign, other_node), newcomer) =
        (Machine::first(), Machine::first(), Machine::new());
    let invite = first.invite(&[]);
    let text = invite.text();
    foreign.fail_to_start(&["--invite", &text]).failed(1, "in use by another process");
    drop(other_node);
    let before = foreign.files();
    foreign.fail_to_start(&["--invite", &text]).failed(1, "but the node is set up for");
    assert_eq!(foreign.files(), before);
    newcomer.fail_to_start(&["--invite", &text, "--name", "n1"]).failed(1, "starling invite --name n1");
    newcomer.fail_to_start(&["--invite", &text, "--cluster", "prod"]).failed(1, "is for cluster starling");
    newcomer.run(&format!("login {text}")).failed(1, "the invitation is for a peer");
    assert_eq!(newcomer.files(), [""; 0]);

    let mut command = newcomer.node(&["--name", "n2"]);
    command.env("STARLING_INVITE", &invite.line);
    let _n2 = Node::spawn(command);
    let invited = invite.finish().ok();
    assert!(invited.out.starts_with("n2 has joined\n"), "{invited:?}");
    assert_says(&invited.err, "the name n1 is taken");
    assert_eq!(
        fs::metadata(newcomer.place.path("data/peer.key")).unwrap().permissions().mode() & 0o777,
        0o600
    );
    // Each cluster has its own CA, and knows nothing of the other's keys.
    let _other_node = foreign.start(&[]);
    foreign.run(&format!("get fruit --connect {}", first.address)).failed(1, "untrusted CA");
    let [ca, cert, key] = [(&first, "ca.pem"), (&foreign, "peer.pem"), (&foreign, "peer.key")]
        .map(|(machine, file)| machine.file(file));
    foreign
        .run(&format!("get fruit --connect {} --ca {ca} --cert {cert} --key {key}", first.address))
        .failed(1, "not in the cluster's access list");
}

#[test]
fn newcomer_that_lost_the_reply_resumes_and_no_other_key_can_use_its_invitation() {
    let ((first, _n1), newcomer, latecomer) = (Machine::first(), Machine::new(), Machine::new());
    let invite = first.invite(&[]);
    let (text, key) = (invite.text(), generate_key().unwrap());
    let application = Application { default_name: "early".into(), ..Application::default() };
    let invitation: Invitation = text.parse().unwrap();
    wait(wait(invitation.connect()).unwrap().apply(&key, application)).unwrap();
    // This is what a crash leaves while the welcome is being saved.
    fs::create_dir(newcomer.place.path("data")).unwrap();
    newcomer.place.write(&format!("data/invitation-{}.key", invitation.id()), key.as_bytes());
    newcomer.place.write("data/.peer.pem.new", b"-----BEGIN CERT");

    latecomer.fail_to_start(&["--invite", &text]).failed(1, "early has already used this invitation");
    assert_eq!(latecomer.files(), [""; 0]);
    newcomer.fail_to_start(&[]).failed(1, "the invitation again to resume");
    let _node = newcomer.start(&["--invite", &text]);
    assert!(invite.finish().ok().out.starts_with("early has joined"));
    assert!(!newcomer.files().iter().any(|name| name.ends_with(".new")));
}

#[test]
fn newcomer_that_is_killed_at_any_step_joins_once() {
    let ((first, _n1), newcomer) = (Machine::first(), Machine::new());
    let invite = first.invite(&[]);
    let flags = ["--invite", &invite.text()];
    for file in ["lock", "access.toml", "peer.key", "peer.pem", "ca.pem", "peer.toml", "format", "cluster"] {
        let _killed = newcomer.start(&flags);
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        // The steps are too close together for `eventually`.
        while !newcomer.place.path("data").join(file).exists() {
            assert!(std::time::Instant::now() < deadline, "{file}: {}", _killed.log());
            std::thread::yield_now();
        }
    }
    let node = newcomer.start(&flags);
    wait_for_log(&node, "serving");
    invite.finish().ok();
    eventually("both nodes are known", || first.member_ids().len() == 2);
    newcomer.place.run(&["set", "fruit", "apple"]).ok();
}

#[test]
fn member_gets_a_new_key_and_is_rebuilt_and_recovered_under_its_name() {
    let ((first, _n1), second, third) = (Machine::first(), Machine::new(), Machine::new());
    let ((n2, _), (_n3, _)) = (second.join(&first, "n2"), third.join(&first, "n3"));
    first.wait_for_three();
    second.place.run(&["set", "fruit", "apple", "--w", "all"]).ok();
    let ids = first.member_ids();
    let is_whole_again = || {
        second.wait_for_three();
        assert_eq!(first.member_ids(), ids);
        assert_eq!(second.place.run(&["get", "fruit", "--r", "one", "--via", "n2"]).ok().out, "apple\n");
    };

    drop(n2);
    let (key, without_consent) = (second.read("peer.key"), first.invite(&[]));
    second.fail_to_start(&["--invite", &without_consent.text()]).failed(1, "the name n2 is taken");
    let for_another = first.invite(&["--name", "n3"]);
    second
        .fail_to_start(&["--invite", &for_another.text()])
        .failed(1, "is for n3, but the node's name is n2");
    assert_eq!(second.read("peer.key"), key);
    let (n2, invited) = second.join(&first, "n2");
    assert_says(&invited.err, "Stop n2 if it is running");
    assert_ne!(second.read("peer.key"), key);
    assert!(!n2.log().contains("previous identity") && !second.read("peer.toml").contains("recover"));
    is_whole_again();
    eventually("the old key is revoked", || first.run("access list").ok().out.matches("n2 ").count() == 1);

    drop(n2);
    fs::remove_dir_all(second.place.path("data")).unwrap();
    let (n2, _) = second.join(&first, "n2");
    assert_says(&n2.log(), "previous identity");
    is_whole_again();

    drop(n2);
    let key = second.read("peer.key");
    second.place.write("data/format", b"starling-data 13 00 00\n");
    second.fail_to_start(&[]).failed(1, "--recover");
    let n2 = second.start(&["--recover"]);
    wait_for_log(&n2, "serving");
    is_whole_again();
    assert!(second.place.path("data/lost-1/log").exists());
    assert_eq!(second.read("peer.key"), key);
}
