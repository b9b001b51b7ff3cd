//! The certificate profile in `docs/operations/certificates.md`: its OpenSSL example works, and certificates that deviate from it are
//! rejected.

use std::process::Command;

use super::*;
use crate::lab::poll;
use crate::program::{free_address, is_installed};

const URI: &str = "URI:starling://node/prod/n1";
const DNS: &str = "DNS:node.starling.internal";

/// Runs the documented example followed by `more`, which may call the example's `issue` function.
fn run_example(place: &Place, more: &str) {
    let (_, section) = include_str!("../../../docs/operations/certificates.md")
        .split_once("## Certificate profile")
        .unwrap();
    let example = section.split_once("```sh").unwrap().1.split_once("```").unwrap().0;
    let script = format!("{}{more}", example.replace("192.0.2.1", "127.0.0.1"));
    let ran = Command::new("sh").args(["-ec", &script]).current_dir(place.path("")).output().unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}

#[test]
fn openssl_example_works_and_other_certificates_are_rejected() {
    if !is_installed(&["openssl", "version"], "apt install openssl")
        || !is_installed(&["curl", "--version"], "apt install curl")
    {
        return;
    }
    let place = Place::new();
    run_example(
        &place,
        &format!(
            "issue no-name serverAuth,clientAuth {URI},IP:127.0.0.1
             issue no-server clientAuth {URI},{DNS}
             issue no-client serverAuth {URI},{DNS}
             issue staging serverAuth,clientAuth URI:starling://node/staging/n1,{DNS}"
        ),
    );
    let (address, data, ca) = (free_address().to_string(), place.text("data"), place.text("ca.pem"));
    let files = |name: &str| ["pem", "key"].map(|extension| place.text(&format!("{name}.{extension}")));
    let run_as = |name: &str, arguments: &[&str]| {
        let [cert, key] = files(name);
        place.run(&[arguments, &["--ca", &ca, "--cert", &cert, "--key", &key]].concat())
    };
    let settings = ["--data", &data, "--cluster", "prod", "--name", "n1", "--listen", &address];
    let unusable = [("no-name", DNS), ("no-server", "serverAuth"), ("no-client", "clientAuth")];
    for (name, missing) in unusable {
        run_as(name, &[&["node", "--exit-with-stdin"], &settings[..]].concat()).failed(1, missing);
    }
    assert!(!place.path("data").exists());

    let [cert, key] = files("n1");
    let tls = ["--ca", &ca, "--cert", &cert, "--key", &key, "--https", "127.0.0.1:0"];
    let node = place.node(&[&settings[..], &tls].concat());
    eventually("the node serves", || {
        run_as("app", &["put", "k", "v", "--connect", &address]).code == Some(0)
    });
    let host = poll("the node listens", || {
        Some(node.log().split_once("url=\"https://")?.1.split_once('"')?.0.to_owned())
    });
    let curl_as = |name: &str| {
        let ([cert, key], url) = (files(name), format!("https://{host}/v1/keys/k"));
        let arguments = ["-sS", "--noproxy", "*", "--cacert", &ca, "--cert", &cert, "--key", &key, &url];
        String::from_utf8(Command::new("curl").args(arguments).output().unwrap().stdout).unwrap()
    };
    assert_eq!([curl_as("app"), curl_as("n1")], ["v", "v"]);
    assert!(curl_as("staging").contains("unauthorized"));

    for (name, missing) in unusable {
        for (from, to) in files(name).iter().zip(files("n1")) {
            std::fs::copy(from, to).unwrap();
        }
        // Each command makes a new connection, so the node still presents the previous certificate.
        eventually(missing, || run_as("app", &["status", "--connect", &address]).ok().out.contains(missing));
        assert_eq!(curl_as("app"), "v");
    }
}
