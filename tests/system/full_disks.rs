//! Reads and cleanup in a cluster whose disks are full. A huge floor stands in for a small disk.

use crate::cluster::Cluster;
use crate::program::{Ran, eventually};

/// Three nodes, each with a settings file.
fn start() -> Cluster {
    let mut cluster = Cluster::found();
    for index in 0..3 {
        cluster.nodes.remove(index);
        let config = cluster.place.write(&format!("{index}.toml"), b"");
        let node = cluster.start(index, &["--config", &config]);
        cluster.nodes.insert(index, node);
    }
    eventually("all nodes serve", || cluster.all(3, "serving", &true.into()));
    cluster
}

fn fill(cluster: &Cluster, index: usize) {
    cluster.place.write(&format!("{index}.toml"), b"disk.free_space_floor_bytes = 1000000000000000");
    eventually("the node is full", || cluster.nodes[index].log().contains("the node is full"));
}

fn run(cluster: &Cluster, line: &str) -> Ran {
    cluster.place.run(&Vec::from_iter(line.split(' ').chain(["--connect", &cluster.addresses[0]])))
}

#[test]
fn read_writes_back_to_a_full_disk_while_a_node_is_down() {
    let mut cluster = start();
    fill(&cluster, 1);
    run(&cluster, "put cart milk --via n1 --deadline 30s").ok();
    cluster.nodes.pop();
    assert_eq!(run(&cluster, "get cart --via n2 --deadline 30s").ok().out, "milk\n");
    run(&cluster, "delete cart --deadline 30s").ok();
}

#[test]
fn refused_writes_do_not_block_the_cleanup_of_two_full_disks() {
    let cluster = start();
    run(&cluster, "put cache/old v --w all --deadline 30s").ok();
    (0..2).for_each(|index| fill(&cluster, index));
    for write in ["put cache/plain v", "put cache/register v --if-absent"] {
        assert_eq!(run(&cluster, &format!("{write} --via n3 --deadline 1s")).code, Some(1));
    }
    for via in ["n1", "n3"] {
        run(&cluster, &format!("list cache/ --values --via {via} --deadline 30s")).ok();
    }
    run(&cluster, &format!("backup {} --via n3", cluster.place.text("backups"))).ok();
    run(&cluster, "delete --prefix cache/ --yes --via n3 --deadline 30s").ok();
    assert_eq!(run(&cluster, "list cache/ --count --deadline 30s").ok().out.trim(), "0");
}
