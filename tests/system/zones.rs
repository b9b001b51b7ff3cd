//! A lab with three sites.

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
