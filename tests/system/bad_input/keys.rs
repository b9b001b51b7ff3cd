//! Private keys that are reformatted or passed as the wrong argument. They are accepted when unambiguous, and
//! never appear in messages.

use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::program::free_address;

/// No substring of a key that is this long may appear in a message.
const SHOWN_CHARS_MAX: usize = 8;

/// Fails if the output contains part of the key.
#[track_caller]
fn assert_hidden(ran: &Ran, key: &str, case: &str) {
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let said = format!("{}{}", ran.out, ran.err).replace(['\n', ' '], "");
    let shown = (0..=body.len() - SHOWN_CHARS_MAX).map(|at| &body[at..at + SHOWN_CHARS_MAX]);
    let shown: Vec<&str> = shown.filter(|part| said.contains(part)).collect();
    assert!(shown.is_empty(), "{case}: a part of the key is in {ran:#?}");
}

#[test]
fn credential_files_without_line_breaks_are_accepted() {
    let place = Place::new();
    let authority = Authority::create("prod").unwrap();
    let node = authority.issue_node("prod", "n1").unwrap();
    let client = authority.issue_client("me", Role::Admin).unwrap();
    let address = free_address().to_string();
    let flat = |text: &str| text.replace('\n', "").into_bytes();
    let escaped = |text: &str| format!("\u{feff}\"{}\"\r\n", text.replace('\n', "\\n")).into_bytes();
    let node_files = [
        place.write("node-ca.pem", &escaped(&node.ca)),
        place.write("n1.pem", &flat(&node.chain)),
        place.write("n1.key", &flat(&node.key)),
    ];
    let client_files = [
        place.write("client-ca.pem", &flat(&client.ca)),
        place.write("me.pem", &escaped(&client.chain)),
        place.write("me.key", &escaped(&client.key)),
    ];
    let flags = |files: &[String; 3]| {
        ["--ca", &files[0], "--cert", &files[1], "--key", &files[2]].map(str::to_owned).to_vec()
    };
    let data = place.text("data");
    let own = ["--data", &data, "--name", "n1", "--cluster", "prod", "--listen", &address];
    let mut arguments = own.map(str::to_owned).to_vec();
    arguments.extend(flags(&node_files));
    let _node = place.node(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let mut put = ["put", "k", "v", "--connect", &address].map(str::to_owned).to_vec();
    put.extend(flags(&client_files));
    let put: Vec<&str> = put.iter().map(String::as_str).collect();
    eventually("the node serves the client", || place.run(&put).code == Some(0));
}

#[test]
fn node_warns_only_of_keys_that_others_can_read() {
    let place = Place::public();
    let issued = Authority::create("prod").unwrap().issue_node("prod", "n1").unwrap();
    let paths = issued.save(&place.path("certs"), "n1").unwrap();
    let set = |path: &std::path::Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    let [ca, cert, key] = [&paths.ca, &paths.certificate, &paths.key].map(|path| path.to_str().unwrap());
    let (data, address) = (place.text("data"), free_address().to_string());
    let own = ["--data", &data, "--name", "n1", "--cluster", "prod", "--listen", &address];
    let warns = |dir, file| {
        set(place.path("certs").parent().unwrap(), 0o755);
        set(&place.path("certs"), dir);
        set(&paths.key, file);
        let node = place.node(&[&own[..], &["--ca", ca, "--cert", cert, "--key", key]].concat());
        wait_for_log(&node, "starting");
        node.log().contains("other users can read the private key")
    };
    assert!(warns(0o755, 0o644));
    assert!(!warns(0o700, 0o644));
    // The modes that systemd's LoadCredential uses: the group bits are the mask of an ACL that grants access
    // to the unit's user.
    assert!(!cfg!(target_os = "linux") || !warns(0o550, 0o440));
}

#[test]
fn no_message_contains_a_private_key() {
    let place = Place::new();
    let authority = Authority::create("prod").unwrap();
    let node = authority.issue_node("prod", "n1").unwrap();
    let key = node.key.as_str();
    let (ca, cert) =
        (place.write("ca.pem", node.ca.as_bytes()), place.write("n1.pem", node.chain.as_bytes()));
    let start = |ca: &str, cert: &str, key: &str| {
        let data = place.text("data");
        let own = ["node", "--data", &data, "--name", "n1", "--cluster", "prod"];
        let files = [format!("--ca={ca}"), format!("--cert={cert}"), format!("--key={key}")];
        place.run(&[&own[..], &files.each_ref().map(String::as_str)].concat())
    };
    let flat = key.replace('\n', "");
    for (corruption, text) in [
        ("cut off", flat[..flat.len() / 2].to_owned()),
        ("no end", key.replace("-----END PRIVATE KEY-----", "")),
        ("another end", key.replace("END PRIVATE", "END PUBLIC")),
        ("no dashes", flat.replace("KEY-----", "KEY")),
        ("a foreign character", flat.replace("MIG", "M!G")),
        ("no beginning", key.replace("-----BEGIN PRIVATE KEY-----", "")),
        ("a header", key.replace("KEY-----\nMIG", "KEY-----\nMIG: ")),
        ("another kind", key.replace("PRIVATE KEY", "RSA PRIVATE KEY")),
    ] {
        let file = place.write("damaged.key", text.as_bytes());
        let ran = start(&ca, &cert, &file).failed(1, "damaged.key");
        assert_hidden(&ran, key, corruption);
        let stored = place.path("authority");
        let _ = std::fs::create_dir(&stored);
        std::fs::write(stored.join("ca.pem"), &node.ca).unwrap();
        std::fs::write(stored.join("ca.key"), &text).unwrap();
        let stored = stored.to_str().unwrap();
        let ran =
            place.run(&["cert", "node", "--authority", stored, "--name", "n2", "--out", &place.text("out")]);
        assert_hidden(&ran.failed(1, "ca.key"), key, corruption);
    }
    // Pass the key's text where a file name is expected, and the key file where another file is expected.
    let file = place.write("n1.key", flat.as_bytes());
    for (case, ran) in [
        ("--key KEY", start(&ca, &cert, key)),
        ("--ca KEY", start(&flat, &cert, &file)),
        ("--cert FILE", start(&ca, &file, &file)),
        ("--ca FILE", start(&file, &cert, &file)),
        ("--config FILE", place.run(&["node", "--config", &file])),
        ("--config=KEY", place.run(&["node", &format!("--config={flat}")])),
        ("--config KEY", place.run(&["node", "--config", key])),
        ("--lab=KEY", place.run(&["get", "k", &format!("--lab={key}")])),
        ("--connect=KEY", place.run(&["get", "k", &format!("--connect={flat}")])),
        ("an argument", place.run(&["node", key])),
    ] {
        assert!(matches!(ran.code, Some(1 | 2)) && !ran.err.is_empty(), "{case}: {ran:#?}");
        assert_hidden(&ran, key, case);
    }
    assert!(!place.path("data").exists());
}
