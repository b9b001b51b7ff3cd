//! Copies of a whole cluster's disks that have run elsewhere do not harm the original.

use std::process::Command;

use crate::cluster::Cluster;
use crate::program::{Node, eventually, free_address, signal};

#[test]
fn copies_that_have_run_together_are_refused_by_the_original() {
    let mut cluster = Cluster::found();
    let copies = [(); 3].map(|()| free_address().to_string());
    let price = |cluster: &Cluster, address: &str| {
        cluster.place.run(&["get", "price", "--connect", address]).ok().out
    };
    // Each node coordinates a write, and so learns the runs of the others. One that remembered only the common past
    // would be a true witness against the other side, whose nodes would exit.
    let set_price = |cluster: &Cluster, address: &str, price: &str| {
        for via in ["n1", "n2", "n3"] {
            let set = ["set", "price", price, "--w", "all", "--via", via, "--connect", address];
            eventually(&format!("{via} sets the price to {price}"), || {
                cluster.place.run(&set).code == Some(0)
            });
        }
    };
    let start_copies = |cluster: &Cluster, more_seeds: &[String]| {
        [0, 1, 2].map(|index| {
            let (name, data) = (format!("n{}", index + 1), cluster.place.text(&format!("copy{index}")));
            let mut arguments = vec!["--data", &data, "--name", &name, "--listen", &copies[index]];
            arguments.extend(copies.iter().chain(more_seeds).flat_map(|seed| ["--seed", seed]));
            cluster.place.node(&arguments)
        })
    };
    set_price(&cluster, &cluster.addresses[0], "10");
    cluster.nodes.clear();
    for index in 0..3 {
        let [from, to] =
            [format!("n{}", index + 1), format!("copy{index}")].map(|name| cluster.place.path(&name));
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    }
    // The two run in turn, as they would behind a firewall.
    let staging = start_copies(&cluster, &[]);
    set_price(&cluster, &copies[0], "0");
    for mut node in staging {
        // A clean shutdown saves what each node remembers of the others.
        signal(node.child.id().into(), "-TERM");
        node.child.wait().unwrap();
    }
    cluster.nodes = (0..3).map(|index| cluster.start(index, &[])).collect();
    set_price(&cluster, &cluster.addresses[0], "20");

    let _staging = start_copies(&cluster, &cluster.addresses);
    let has_noticed = |node: &Node| node.log().contains("the cluster has forked");
    eventually("the copies meet the original", || cluster.nodes.iter().any(has_noticed));
    set_price(&cluster, &copies[0], "1");
    assert!(cluster.all(3, "serving", &true.into()));
    assert_eq!(
        [price(&cluster, &cluster.addresses[0]).trim(), price(&cluster, &copies[0]).trim()],
        ["20", "1"]
    );
}
