//! A lab with three sites.

use starling::client::Level;

use crate::cluster::{all_are_there, write_keys};
use crate::lab::TestLab;
use crate::program::eventually;

#[test]
fn status_follows_the_loss_of_a_zone() {
    let lab = TestLab::start_with(3, &["--zones", "east,west,north"]);
    let reports = |text: &str| eventually(text, || lab.run(&["status"]).out.contains(text));
    lab.command("rtt 20ms EAST <> west").ok();
    reports("zones: survives the loss of any 1 of east, north, west");

    lab.command("partition north").ok();
    reports("zones: north is down; losing east or west would leave 100 % of the slots without a quorum");
    lab.command("set cart milk via=n1").ok();
    let cluster = lab.run(&["status", "--json"]).json_lines().pop().unwrap();
    assert_eq!(cluster["zone_failures_tolerated"], 0);
    assert_eq!(cluster["zones"][0]["slots_without_quorum_if_lost"], 16_384);

    lab.command("heal").ok();
    lab.command("add zone=west").ok();
    let status = lab.command("status").ok().out;
    assert!(status.contains("west (n2, n4)") && status.contains("east <> west 20 ms"), "{status}");
}

/// Follows "A site with most of the members" in `docs/operations/sites.md`.
#[test]
fn site_with_half_of_the_members_is_removed_without_losing_a_committed_write() {
    let lab = TestLab::start_with(4, &["--zones", "east,west,north"]);
    let reports = |text: &str| eventually(text, || lab.run(&["status"]).out.contains(text));
    reports("zones: warning: east has 2 of the 4 members");
    // These writes reach only east and west.
    lab.command("kill n3").ok();
    let keys = write_keys(&lab.client(), 100, Level::Majority);
    lab.command("kill n1,n4").ok();
    lab.command("restart n3").ok();
    eventually("the refusal names the way out", || {
        let advice = "--data-lost`, which in this case keeps every write that a majority acknowledged";
        lab.run(&["members", "remove", "n1", "n4"]).err.contains(advice)
    });
    let removed = lab.run(&["members", "remove", "n1", "n4", "--data-lost", "--yes"]).ok();
    assert!(!removed.err.contains("lose their latest writes"), "{}", removed.err);
    reports("replicas: 2 of 3 per key");
    all_are_there(&lab.client(), &keys);
}
