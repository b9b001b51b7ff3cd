//! No value of a numeric setting crashes a node.

use starling::server::config::{ServerConfig, Settings};

use crate::program::{Place, eventually, free_address, signal};

const EXTREMES: [u64; 4] = [0, 1, i64::MAX as u64, u64::MAX];

fn resolve(text: &str) -> Option<ServerConfig> {
    toml::from_str::<Settings>(&format!("data = 'd'\n{text}")).ok()?.resolve().ok()
}

/// One line for each numeric setting, which gives it this value.
fn lines(value: u64) -> Vec<String> {
    let config = resolve("").unwrap();
    let all = config.live_settings().into_iter().chain(config.start_settings());
    let numeric = all.filter(|(_, default)| default.parse::<u64>().is_ok());
    let lines = Vec::from_iter(numeric.map(|(name, _)| format!("{name} = {value}\n")));
    assert!(lines.len() > 35);
    lines
}

/// Has one node of two reload each file, and then start with it. Requests may fail.
fn assert_survives(files: impl Iterator<Item = String>) {
    let (place, addresses) = (Place::new(), [(); 2].map(|()| free_address().to_string()));
    let start = |index: usize| {
        let name = format!("n{}", index + 1);
        let (data, config) = (place.text(&name), place.text(&format!("{name}.toml")));
        let (own, other) = (&addresses[index], &addresses[1 - index]);
        let node = place.node(&[
            "--name", &name, "--data", &data, "--config", &config, "--listen", own, "--seed", other,
            "--found", "2",
        ]);
        eventually("the node starts", || {
            assert!(!node.log().contains("panicked"), "{}", node.log());
            node.log().contains("starting")
        });
        node
    };
    let run = |line: &str, input: &str| {
        place.run_with(&Vec::from_iter(line.split(' ').chain(["--connect", &addresses[0]])), input)
    };
    let send_requests = || {
        run("shell --via n1 --deadline 300ms", "set k v\nget k\nincrement n 1 atomic\ndelete k\nlist\n");
        run("status", "")
    };
    for file in ["n1.toml", "n2.toml"] {
        place.write(file, b"");
    }
    let (mut node, peer) = (start(0), start(1));
    run("status --wait 1m", "").ok();
    for file in files {
        println!("{file}");
        place.write("n1.toml", file.as_bytes());
        signal(node.child.id().into(), "-HUP");
        for restarts in [true, false] {
            let status = send_requests();
            assert!(
                node.child.try_wait().unwrap().is_none() && !node.log().contains("panicked"),
                "{}",
                node.log()
            );
            assert_eq!(status.code, Some(0), "{status:?}\n{}", node.log());
            if restarts {
                drop(node);
                node = start(0);
            }
        }
    }
    assert!(!peer.log().contains("panicked"), "{}", peer.log());
}

#[test]
fn node_survives_all_extremes_at_once() {
    let add = |file: String, line: &String| {
        Some(file.clone() + line).filter(|file| resolve(file).is_some()).unwrap_or(file)
    };
    // A second pass adds the values that are only valid together with a later one.
    let file = |lines: Vec<String>| lines.iter().chain(&lines).fold(String::new(), add);
    assert_survives(EXTREMES.map(lines).into_iter().map(file));
}

#[test]
#[ignore = "runs in .ci/full"]
fn node_survives_each_extreme_alone() {
    assert_survives(EXTREMES.into_iter().flat_map(lines).filter(|line| resolve(line).is_some()));
}
