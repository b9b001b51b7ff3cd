//! Reloading settings and certificates on running nodes.

use std::time::Duration;

use super::Writer;
use crate::deployment::Cluster;
use crate::lab::poll;
use crate::program::{Node, PATIENCE, eventually, signal, wait};

/// Waits until `status` prints as many `settings:` lines as there are `parts`, and its output contains each
/// part.
#[track_caller]
fn status_says(cluster: &Cluster, parts: &[&str]) {
    eventually(&format!("status says {parts:?}"), || {
        let out = cluster.run("status").out;
        out.matches("serving").count() == cluster.nodes.len()
            && out.matches("\nsettings: ").count() == parts.len()
            && parts.iter().all(|part| out.contains(part))
    });
}

#[test]
fn reload_applies_valid_files_and_ignores_invalid_files() {
    let cluster = Cluster::start(2, "");
    let put = || cluster.run("put k 12345 --via n1 --deadline 2s");
    cluster.write("n1.toml", "limits.value_bytes_max = 4\ndisk.cache_bytes = 99999999");
    let in_force =
        ["limits.value_bytes_max is 1048576 on n2; 4 on n1", "n1 needs a restart for disk.cache_bytes"];
    status_says(&cluster, &in_force);
    put().failed(1, "5 bytes");

    // A certificate is renewed although the configuration is broken.
    cluster.write("n1.toml", "limits.value_byts_max = 9");
    cluster.issue_for(8, "old", "n1");
    signal(cluster.nodes[0].child.id().into(), "-HUP");
    status_says(&cluster, &[in_force[0], in_force[1], "value_byts_max"]);
    for check in ["status --wait 1s", "members ok-to-stop n1"] {
        eventually(check, || cluster.run(check).err.contains("n1 would fail to restart"));
    }
    eventually("status warns that the certificate expires soon", || {
        cluster.run("status").out.contains("certificates: days left: 7 on n1")
    });
    put().failed(1, "5 bytes");

    cluster.write("n1.toml", "disk.free_space_floor_bytes = 999999999999999999\nlog.level = 'error'");
    eventually("the new free-space floor is applied", || {
        cluster.run("status").out.contains("refuses writes")
    });
    cluster.write("n1.toml", "");
    std::fs::copy(cluster.place.path("n2.pem"), cluster.place.path("n1.pem")).unwrap();
    status_says(&cluster, &["does not match the certificate"]);
    eventually("the node accepts writes again", || put().code == Some(0));
    assert!(
        !cluster.nodes[0].log().contains(&format!("{}\"", 1_u64 << 50)),
        "the setting must not be logged while log.level is 'error'"
    );
}

/// Follows the rotation procedure in `docs/operations/certificates.md`.
#[test]
#[ignore = "runs in .ci/full"]
fn ca_rotation_causes_no_failed_writes() {
    let cluster = Cluster::start(3, "");
    let (client, forgotten) = (cluster.client(), cluster.client());
    let old_context = wait(forgotten.put_blind("old", "v")).unwrap().context;
    let (nodes, native) = ([0, 1, 2].map(|node| cluster.http(node)), client.clone());
    let writer = Writer::start(move |number| {
        // One node signs the context and another verifies it.
        let [from, to] = [number, number + 1].map(|node| &nodes[node as usize % 3]);
        let read = from.get("/v1/keys/k?deadline=60s");
        let context = [("Starling-Context", read.header("starling-context"))];
        to.send("PUT /v1/keys/k?deadline=60s", &context, number.to_string()).is(200, "");
        wait(native.increment("n", 1).deadline(PATIENCE)).unwrap();
    });
    cluster.local("cert authority --dir @new");
    type Change<'a> = &'a dyn Fn(&str);
    let rounds: [(Change<'_>, &str); 3] = [
        (&|name| cluster.trust(&["old", "new"], name), "ca is"),
        (&|name| cluster.issue("new", name), "cert.issuer is"),
        (&|name| cluster.trust(&["new"], name), "ca is"),
    ];
    for (change, differing) in rounds {
        for name in ["n1", "n2", "n3", "ops"] {
            change(name);
            match name {
                "n1" | "n2" => status_says(&cluster, &[differing]),
                _ => status_says(&cluster, &[]),
            }
            client.use_credentials(&cluster.credentials()).unwrap();
            writer.goes_on();
        }
    }
    let last = writer.stop().to_string();
    for key in ["k", "n"] {
        assert_eq!(wait(client.get(key)).unwrap().values(), [last.as_str()]);
    }
    wait(client.put_with(&old_context, "w")).unwrap();
    assert!(wait(forgotten.get("old").deadline(Duration::from_secs(1))).is_err());
}

#[test]
fn leased_job_survives_a_new_ca_only_if_its_files_are_replaced() {
    let cluster = Cluster::start(1, "");
    for file in ["ca", "pem", "key"] {
        std::fs::copy(
            cluster.place.path(&format!("ops.{file}")),
            cluster.place.path(&format!("stale.{file}")),
        )
        .unwrap();
    }
    let [mut updated, mut stale] = ["ops", "stale"].map(|name| {
        let line = format!(
            "lease {name} --ttl 15s --connect {} --ca @{name}.ca --cert @{name}.pem --key @{name}.key -- sleep 600",
            cluster.addresses[0]
        );
        let job = Node::spawn(cluster.with_words(&line, |words| cluster.place.command(words)));
        eventually("the lease is held", || cluster.run(&format!("get {name}")).code == Some(0));
        job
    });
    cluster.local("cert authority --dir @new");
    let rounds: [&dyn Fn(&str); 3] =
        [&|name| cluster.trust(&["old", "new"], name), &|name| cluster.issue("new", name), &|name| {
            cluster.trust(&["new"], name)
        }];
    let context = || {
        poll("the lease is read", || Some(cluster.run("get ops --json")).filter(|ran| ran.code == Some(0)))
            .out
    };
    let await_renewal = || {
        let before = context();
        eventually("the lease is renewed", || context() != before);
    };
    for round in rounds {
        ["n1", "ops"].into_iter().for_each(round);
        await_renewal();
    }
    eventually("the job with the old files is stopped", || stale.child.try_wait().unwrap().is_some());
    assert!(
        stale.log().contains("so the job was stopped") && stale.log().contains("cannot be trusted"),
        "{}",
        stale.log()
    );
    await_renewal();
    assert!(updated.child.try_wait().unwrap().is_none(), "{}", updated.log());
}
