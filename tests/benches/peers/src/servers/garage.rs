//! Configures Garage nodes, and forms a cluster with a bucket from them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{NODES, START_LIMIT};
use crate::Error;
use crate::stores::garage::{BUCKET, KEY_ID, REGION, SECRET};

/// K2V items are metadata, which Garage syncs only with `metadata_fsync`.
pub(super) fn node(command: &mut Command, folder: &Path, port: u16, peer_port: u16) -> Result<(), Error> {
    let settings = format!(
        r#"metadata_dir = "meta"
data_dir = "data"
db_engine = "lmdb"
metadata_fsync = true
replication_factor = {NODES}
rpc_bind_addr = "127.0.0.1:{peer_port}"
rpc_public_addr = "127.0.0.1:{peer_port}"
rpc_secret = "{SECRET}"
s3_api = {{ s3_region = "{REGION}" }}
k2v_api = {{ api_bind_addr = "127.0.0.1:{port}" }}
"#
    );
    fs::write(folder.join("garage.toml"), settings)?;
    // By default, every request is logged.
    command.args(["--config", "garage.toml", "server"]).env("RUST_LOG", "warn");
    Ok(())
}

/// `data` contains the directories of the running nodes.
pub(super) fn form_cluster(program: &Path, data: &Path) -> Result<(), Error> {
    let run = |node: usize, words: &str| run_until_it_works(program, &data.join(format!("n{node}")), words);
    for node in 1..=NODES {
        let address = run(node, "node id --quiet")?;
        if node > 1 {
            run(1, &format!("node connect {address}"))?;
        }
        let (id, _) = address.split_once('@').ok_or("garage printed no node id")?;
        run(1, &format!("layout assign --zone local --capacity 10G {id}"))?;
    }
    run(1, "layout apply --version 1")?;
    run(1, &format!("key import --yes {KEY_ID} {SECRET}"))?;
    run(1, &format!("bucket create {BUCKET}"))?;
    run(1, &format!("bucket allow --read --write --key {KEY_ID} {BUCKET}")).map(drop)
}

/// Commands fail while the nodes are still starting.
fn run_until_it_works(program: &Path, folder: &Path, words: &str) -> Result<String, Error> {
    let start = Instant::now();
    loop {
        let mut command = Command::new(program);
        let output = command
            .args(["--config", "garage.toml"])
            .args(words.split_whitespace())
            .current_dir(folder)
            .output()?;
        if output.status.success() {
            return Ok(String::from_utf8(output.stdout)?);
        }
        if start.elapsed() > START_LIMIT {
            return Err(format!("garage {words}: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}
